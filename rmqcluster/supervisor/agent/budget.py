"""Shares the time that a supervisor has for its shutdown among the steps of that shutdown."""

from collections.abc import Callable

from rmqcluster.cluster.rules.leaving import STOP_SECONDS_MAX

RESERVE_SECONDS = 0.8  # kept back for the HTTP server, the log and the interpreter to shut down
SHARE_SECONDS_MIN = 0.05


class StopBudget:
    """The deadline for a requested stop. It interrupts nothing: each step asks `share` how long it may wait.

    The countdown starts again at `progressed_at()`, the time at which the broker's shutdown last made progress.
    """

    def __init__(
        self, seconds: float, monotonic: Callable[[], float], progressed_at: Callable[[], float] = lambda: 0.0
    ) -> None:
        self._progressed_at = progressed_at
        self._seconds = seconds
        self._monotonic = monotonic
        self._began_at: float | None = None

    @property
    def has_begun(self) -> bool:
        return self._began_at is not None

    def begin(self) -> None:
        """Start the countdown, unless it is running already."""
        if self._began_at is None:
            self._began_at = self._monotonic()

    def share(self, seconds: float) -> float:
        """Return how long a step that would like `seconds` may take.

        Before a stop was requested, it gets all of them. Afterwards it gets at most what remains before the reserve,
        but never less than SHARE_SECONDS_MIN.
        """
        if self._began_at is None:
            return seconds
        renewed_at = max(self._began_at, self._progressed_at())
        ends_at = min(renewed_at + self._seconds, self._began_at + STOP_SECONDS_MAX)
        seconds_left = ends_at - RESERVE_SECONDS - self._monotonic()
        return max(SHARE_SECONDS_MIN, min(seconds, seconds_left))
