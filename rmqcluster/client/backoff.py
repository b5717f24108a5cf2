"""Decides when a message whose handler has failed is retried, and when it is given up."""

import math
from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass

from rmqcluster.errors import ConfigurationError

DOUBLINGS_MAX = 100  # A float would overflow after about a thousand doublings.
REMEMBERED = 100_000  # the number of messages for which `Failures` keeps a count


@dataclass(frozen=True, slots=True)
class Backoff:
    """The schedule by which `Consumer.run` retries a message whose handler has failed.

    The delay starts at `first_seconds`, and doubles up to `max_seconds`. A message that still fails after `retries`
    retries is dead-lettered; with `retries=None` it is retried for ever. The default delays add up to 2.5 minutes.
    """

    retries: int | None = 10
    first_seconds: float = 0.5
    max_seconds: float = 30.0

    def __post_init__(self) -> None:
        if self.retries is not None and not self.retries >= 0:
            raise ConfigurationError(f"{self.retries} retries are not possible; give 0 or more, or None for no limit")
        if not 0 < self.first_seconds <= self.max_seconds < math.inf:
            raise ConfigurationError(
                f"a back-off from {self.first_seconds} s to {self.max_seconds} s is not possible; "
                "give a positive first_seconds, and a finite max_seconds that is not below it"
            )

    def delay(self, failures: int) -> float:
        """Return the seconds to wait before retrying a message that has failed `failures` times."""
        return min(self.max_seconds, math.ldexp(self.first_seconds, min(failures - 1, DOUBLINGS_MAX)))

    def is_exhausted(self, failures: int) -> bool:
        """Tell whether a message that has failed `failures` times has no retry left."""
        return self.retries is not None and failures > self.retries


class Failures:
    """Counts how often each recent message has failed in this consumer.

    The broker's delivery count cannot be used for that, because it includes deliveries that no handler has seen.
    """

    def __init__(self) -> None:
        self._counts: OrderedDict[Hashable, int] = OrderedDict()

    def add(self, message: Hashable, attempts_max: float) -> int:
        """Count one more failure of `message`, and return the new count.

        `attempts_max` is how often this message can have been tried at most. The count is capped at that, so that a
        message that was published again does not inherit the failures of the earlier one.
        """
        count = self._counts[message] = int(min(self._counts.pop(message, 0) + 1, attempts_max))
        if len(self._counts) > REMEMBERED:
            self._counts.popitem(last=False)
        return count

    def forget(self, message: Hashable) -> None:
        self._counts.pop(message, None)
