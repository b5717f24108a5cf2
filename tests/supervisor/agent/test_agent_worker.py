"""What a supervisor asked of Redis is never carried out late."""

import pytest

from rmqcluster.cluster.core.actions import ReleaseLease, TakeLease
from rmqcluster.cluster.core.model import Policy, View
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.supervisor.agent.store_worker import LOOP_DEAD_SECONDS, StoreWorker
from tests.support.builders.status_builder import said
from tests.support.memory_store import MemoryState, MemoryStore


class Clock:
    now = 100.0

    def monotonic(self) -> float:
        return self.now


@pytest.mark.parametrize("away", [True, False])
def test_an_act_does_not_outlive_a_failure_of_redis(away: bool) -> None:
    """S12: it was decided on what was read before; when Redis is back, it is decided again."""
    clock = Clock()
    state = MemoryState(clock.monotonic)
    worker = StoreWorker(MemoryStore(state, "rabbit@a", "i", Policy()), Policy(), clock, "i")
    worker.submit(ReleaseLease(""))  # the one that meets the failure is gone anyway
    worker.submit(TakeLease(0))
    state.available = not away
    worker.step()
    state.available = True
    worker.step()

    assert (state.lease is None) is away


def test_a_lease_that_was_asked_for_before_the_last_reading_gets_a_new_epoch_in_an_emptied_redis() -> None:
    clock = Clock()
    state = MemoryState(clock.monotonic)
    worker = StoreWorker(MemoryStore(state, "rabbit@a", "i", Policy()), Policy(), clock, "i")
    worker.submit(TakeLease(3))
    worker.step()
    assert state.lease.epoch == 4
    worker.submit(TakeLease(3))
    state.flush()
    worker.step()

    assert state.lease.epoch == 5


def test_a_loop_that_hangs_no_longer_announces_whom_its_broker_sees() -> None:
    clock = Clock()
    state = MemoryState(clock.monotonic)
    worker = StoreWorker(MemoryStore(state, "rabbit@a", "i", Policy()), Policy(), clock, "i")
    both = frozenset({"rabbit@a", "rabbit@b"})
    worker.announce(Heartbeat(said("rabbit@a", View(both, both), instance="i", answers=True), False, False, False))
    worker.step()
    before = state.announcements["rabbit@a"]
    clock.now += LOOP_DEAD_SECONDS + 2 * Policy().heartbeat_seconds
    worker.step()
    after = state.announcements["rabbit@a"]

    assert (before.view.running, before.mutual, before.answers, before.reaches) == (both, True, True, ("rabbit@b",))
    assert (after.view, after.mutual, after.answers, after.reaches) == (None, None, None, None)


def test_the_countdown_of_an_operation_is_no_news() -> None:
    """Each write causes a tick: if each tick caused a write, the two would never rest while an operation lasts."""
    clock, woken = Clock(), []
    worker = StoreWorker(MemoryStore(MemoryState(clock.monotonic), "rabbit@a", "i", Policy()), Policy(), clock, "i")
    worker.wake = lambda: woken.append(True)
    for left in (60.0, 59.9, 59.8):
        worker.announce(Heartbeat(said("rabbit@a"), True, True, False, operation_left_seconds=left))

    assert len(woken) == 1
