"""Decides when the lease holder compares the definitions again.

Comparing a large cluster takes seconds. So it is done less often there, and only if the broker's checksum of its
definitions, or what the members announce, has changed.
"""

import math
from collections.abc import Callable

ROWS_MAX = 5000  # the most rows that are compared at every interval
INTERVALS_MAX = 4  # the longest pause after a comparison


class ComparisonSchedule:
    """Runs comparisons at least `interval_seconds` apart."""

    def __init__(self, interval_seconds: float, monotonic: Callable[[], float]) -> None:
        self._interval_seconds = interval_seconds
        self._monotonic = monotonic
        self._due_at = -math.inf
        self._row_count = 0
        self._compared_state: object = None

    def reset(self) -> None:
        """Make the next call of `run` compare."""
        self._due_at = -math.inf
        self._compared_state = None

    def run(self, read_state: Callable[[], object], compare: Callable[[], int]) -> None:
        """Call `compare`, which returns the broker's number of rows, if that is due. After an error, it stays due.

        `read_state` returns a value that changes whenever a comparison could have another result.
        """
        if self._monotonic() < self._due_at:
            return
        state = read_state() if self._row_count > ROWS_MAX else None
        intervals = 1.0
        if state is None or state != self._compared_state:
            self._row_count = compare()
            intervals = min(max(1.0, self._row_count / ROWS_MAX), INTERVALS_MAX)
        self._compared_state = state
        self._due_at = self._monotonic() + intervals * self._interval_seconds
