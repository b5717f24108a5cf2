"""Tells a slow shutdown from a stuck one by the broker's work.

Its output would not do: a broker logs nothing while it closes thousands of queues.
"""

PERIOD_SECONDS = 2.0
# A broker that only waits stays below both of these, even with thousands of queues.
CORE_SHARE_MIN = 0.05
BYTES_PER_SECOND_MIN = 64 * 1024


class StopProgress:
    """Tracks one shutdown. `at` is the start of the last period in which the broker computed or used its disk."""

    def __init__(self) -> None:
        self.at = 0.0
        self._period_start: tuple[float, float, int] | None = None

    def measure(self, now: float, cpu_seconds: float, disk_bytes: int) -> None:
        """Note the processor time that the broker has used until `now`, and the bytes that it has read and written."""
        if self._period_start is not None:
            began_at, cpu_seconds_before, disk_bytes_before = self._period_start
            seconds = now - began_at
            if seconds < PERIOD_SECONDS:
                return
            has_computed = cpu_seconds - cpu_seconds_before >= CORE_SHARE_MIN * seconds
            # A broker with few queues needs little work to reach its first wait. Only a frozen one does none.
            has_begun = not self.at and cpu_seconds > cpu_seconds_before
            if has_begun or has_computed or disk_bytes - disk_bytes_before >= BYTES_PER_SECOND_MIN * seconds:
                self.at = began_at
        self._period_start = (now, cpu_seconds, disk_bytes)
