"""When a message whose handler failed is retried, and when it is given up."""

import math
from collections import OrderedDict
from collections.abc import Hashable
from dataclasses import dataclass

from rmqcluster.errors import ConfigurationError

DOUBLINGS_MAX = 100  # a float overflows after about a thousand
REMEMBERED = 100_000


@dataclass(frozen=True, slots=True)
class Backoff:
    """The delay starts at `first_seconds` and doubles up to `max_seconds`. The defaults add up to 2.5 minutes.

    A message that still fails after so many `retries` is dead-lettered; with None it is retried for ever.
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
        """Seconds until the next attempt."""
        return min(self.max_seconds, math.ldexp(self.first_seconds, min(failures - 1, DOUBLINGS_MAX)))

    def is_exhausted(self, failures: int) -> bool:
        return self.retries is not None and failures > self.retries


class Failures:
    """How often each recent message failed here. The broker's count also includes deliveries that nobody touched."""

    def __init__(self) -> None:
        self._counts: OrderedDict[Hashable, int] = OrderedDict()

    def add(self, message: Hashable, attempts_max: float) -> int:
        """The new count. It never exceeds `attempts_max`, so a message that is published again starts afresh."""
        count = self._counts[message] = int(min(self._counts.pop(message, 0) + 1, attempts_max))
        if len(self._counts) > REMEMBERED:
            self._counts.popitem(last=False)
        return count

    def forget(self, message: Hashable) -> None:
        self._counts.pop(message, None)
