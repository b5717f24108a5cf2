"""Notices when this member stands still, or gets next to no processor time.

Its thread sleeps, and sees how late it wakes. A period never counts as stalled if the broker got a fair part of a core
in it: that member is busy, and its clients would only take their load elsewhere.
"""

import time
from collections import deque
from collections.abc import Callable

from rmqcluster.cluster.core.links import stalled_percent
from rmqcluster.supervisor.agent.ports import Clock

STEP_SECONDS = 0.97  # no multiple of the period of a cgroup's quota, at whose start a process always runs
PAUSED_SECONDS = 1.0  # a wake-up that is this late is a stall
LATE_SECONDS = 0.02  # one that is this late calls for a test of the processor
TEST_SECONDS = 0.03  # the processor time that this test takes
STARVED_SHARE = 0.12  # of one core
BUSY_SHARE = 0.15
PERIODS_KEPT = 50
TESTED_PERIODS = 3  # a stall among so many periods calls for the test too, since an idle process wakes in time


def is_starved() -> bool:
    """Compute for a moment, and tell whether this process got too small a share of a core meanwhile."""
    gives_up_at = time.monotonic() + TEST_SECONDS / STARVED_SHARE
    done_at = time.process_time() + TEST_SECONDS
    while time.process_time() < done_at:
        if time.monotonic() > gives_up_at:
            return True
    return False


class StallWatch:
    """Keeps `percent`, the share of the recent time in which this member could not run."""

    def __init__(
        self, clock: Clock, broker_cpu_seconds: Callable[[], float], is_starved: Callable[[], bool] = is_starved
    ) -> None:
        self._clock = clock
        self._broker_cpu_seconds = broker_cpu_seconds
        self._is_starved = is_starved
        self._periods: deque[tuple[float, bool]] = deque(maxlen=PERIODS_KEPT)
        self._last: tuple[float, float] | None = None  # the end of the last step, and the broker's processor time then
        self.percent = 0
        self.stalled_at = 0.0  # when the last stall ended

    def step(self) -> float:
        """Judge the period since the last step, and return the seconds until the next one."""
        cpu_seconds = self._broker_cpu_seconds()
        if self._last is not None:
            began_at, cpu_seconds_before = self._last
            seconds = self._clock.monotonic() - began_at
            was_stalled = self._was_stalled(seconds, cpu_seconds - cpu_seconds_before)
            if was_stalled:
                self.stalled_at = self._clock.monotonic()
            if seconds >= STEP_SECONDS + PAUSED_SECONDS:  # On average, a pause begins in the middle of the sleep.
                self._periods.append((STEP_SECONDS / 2, False))
                began_at += STEP_SECONDS / 2
            self._periods.append((self._clock.monotonic() - began_at, was_stalled))
            self.percent = stalled_percent(self._periods)
        self._last = (self._clock.monotonic(), cpu_seconds)
        return STEP_SECONDS

    def _was_stalled(self, seconds: float, cpu_seconds: float) -> bool:
        if cpu_seconds >= BUSY_SHARE * seconds:
            return False
        late_seconds = seconds - STEP_SECONDS
        if late_seconds >= PAUSED_SECONDS:
            return True
        stalled_lately = any(was_stalled for _, was_stalled in list(self._periods)[-TESTED_PERIODS:])
        return (late_seconds >= LATE_SECONDS or stalled_lately) and self._is_starved()
