"""Shares the time that a supervisor has for its shutdown among the steps of that shutdown."""

from collections.abc import Callable

RESERVE_SECONDS = 0.8  # kept back for the HTTP server, the log and the interpreter to shut down
SHARE_SECONDS_MIN = 0.05


class StopBudget:
    """The deadline for a requested stop. It interrupts nothing: each step asks `share` how long it may wait."""

    def __init__(self, seconds: float, monotonic: Callable[[], float]) -> None:
        self._seconds = seconds
        self._monotonic = monotonic
        self._ends_at: float | None = None

    @property
    def has_begun(self) -> bool:
        return self._ends_at is not None

    def begin(self) -> None:
        """Start the countdown, unless it is running already."""
        if self._ends_at is None:
            self._ends_at = self._monotonic() + self._seconds

    def share(self, seconds: float) -> float:
        """Return how long a step that would like `seconds` may take.

        Before a stop was requested, it gets all of them. Afterwards it gets at most what remains before the reserve,
        but never less than SHARE_SECONDS_MIN.
        """
        if self._ends_at is None:
            return seconds
        seconds_left = self._ends_at - RESERVE_SECONDS - self._monotonic()
        return max(SHARE_SECONDS_MIN, min(seconds, seconds_left))
