"""Which late wake-ups count as stalls."""

import pytest

from rmqcluster.cluster.core.links import STALLING_PERCENT
from rmqcluster.supervisor.agent.stall_watch import STEP_SECONDS, StallWatch


class Host:
    def __init__(self, *, is_starved=False):
        self.now = 0.0
        self.cpu_seconds = 0.0
        self.is_starved = is_starved
        self.watch = StallWatch(self, lambda: self.cpu_seconds, lambda: self.is_starved)
        self.watch.step()

    def monotonic(self):
        return self.now

    def wake(self, delays, broker_share=0.0):
        """Wake the watch so many seconds late each time, and return its findings."""
        percents = []
        for delay in delays:
            self.now += STEP_SECONDS + delay
            self.cpu_seconds += broker_share * (STEP_SECONDS + delay)
            self.watch.step()
            percents.append(self.watch.percent)
        return percents


@pytest.mark.parametrize("seconds", [10.0, 60.0])
def test_repeated_stalls_are_a_fault_from_the_second_on(seconds) -> None:
    assert min(Host().wake([seconds, 0.0, 0.0] * 5)[3:]) >= STALLING_PERCENT


def test_one_pause_is_no_fault_however_long() -> None:
    assert max(Host().wake([0.0, 3600.0, 0.0, 0.0])) < STALLING_PERCENT


def test_a_busy_broker_is_never_stalled() -> None:
    assert max(Host(is_starved=True).wake([2.0] * 30, broker_share=0.5)) == 0


def test_late_wake_ups_alone_are_no_stalls() -> None:
    assert max(Host().wake([0.1] * 30)) == 0


def test_a_throttled_host_stays_faulty_while_it_is_idle() -> None:
    host = Host(is_starved=True)

    assert host.wake([0.1, *[0.0] * 40])[-1] == 100
    host.is_starved = False
    assert host.wake([0.0] * 25)[-1] == 0
