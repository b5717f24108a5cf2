"""How the time for one stop is divided."""

from collections.abc import Callable

RESERVE_SECONDS = 0.8  # of a stop: for the HTTP server, the log and the interpreter to shut down
SHARE_SECONDS_MIN = 0.05


class StopBudget:
    """The time that one stop may take, whatever hangs."""

    def __init__(self, seconds: float, monotonic: Callable[[], float]) -> None:
        self._seconds, self._monotonic = seconds, monotonic
        self._ends_at: float | None = None

    @property
    def has_begun(self) -> bool:
        return self._ends_at is not None

    def begin(self) -> None:
        if self._ends_at is None:
            self._ends_at = self._monotonic() + self._seconds

    def share(self, seconds: float) -> float:
        """At most so long, leaving time for the later steps; unlimited by the budget when no stop was requested."""
        if self._ends_at is None:
            return seconds
        left = self._ends_at - RESERVE_SECONDS - self._monotonic()
        return max(SHARE_SECONDS_MIN, min(seconds, left))
