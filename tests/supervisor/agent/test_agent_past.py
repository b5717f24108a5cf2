"""The store worker and a Redis that went back to an older copy; what was asked for in it is not believed."""

from collections.abc import Callable

import pytest

from rmqcluster.cluster.core.actions import EndOperation, Leave, StartOperation, StartOver, StoreAction, TakeLease
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Policy, StoreView
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.records import Heartbeat, Identity
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.store_worker import StoreWorker
from tests.support.memory_store import MemoryState, MemoryStore

POLICY = Policy()


class Clock:
    now = 100.0

    def monotonic(self) -> float:
        return self.now


class Scene:
    """Members of one Redis; `said` is what their workers told of a Redis that went back."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.state = MemoryState(lambda: self.clock.now)
        self.said: list[StartOver] = []
        self._beats: dict[StoreWorker, Heartbeat] = {}

    def member(self, node: str) -> StoreWorker:
        worker = StoreWorker(MemoryStore(self.state, node, f"run-{node}", POLICY), POLICY, self.clock, f"run-{node}")
        worker.on_act = self._told
        self._beats[worker] = Heartbeat(
            Announcement(node, f"run-{node}", DiskKind.DATA, BrokerPhase.READY), True, True, False
        )
        return worker

    def _told(self, act: StoreAction, done: bool) -> None:
        if isinstance(act, StartOver) and done:
            self.said.append(act)

    def step(self, *workers: StoreWorker) -> None:
        for worker in workers:
            self.clock.now += 0.1
            worker.announce(self._beats[worker])
            worker.step()

    def ask(self, operation: str) -> None:
        store = MemoryStore(self.state, "operator", "operator", POLICY)
        self.state.put(self.state.keys.roll_call, self.clock.now - 60)
        assert store.apply(StartOperation(OperationKind.FORGET, "rabbit@c", 300.0, "operator ann", id=operation))


@pytest.fixture
def scene() -> Scene:
    return Scene()


def put_back(scene: Scene, worker: StoreWorker, meanwhile: Callable[[], object]) -> None:
    """`forget` stands in the copy; it ends, `meanwhile` happens, and the copy is put in place."""
    scene.ask("f1")
    saved = scene.state.copy()
    scene.step(worker)
    found = scene.state.operation
    assert found is not None
    worker.submit(EndOperation(found, "done", "it is gone"))
    scene.step(worker)
    meanwhile()
    scene.state.restore(saved)


@pytest.mark.parametrize("away_seconds", [0.0, 3.0, 70.0])
def test_a_copy_is_noticed_and_nothing_of_it_is_handed_on(scene: Scene, away_seconds: float) -> None:
    """However old the copy and whoever reads first: no reading shows its operation, and all members register again."""
    a, b = scene.member("rabbit@a"), scene.member("rabbit@b")
    scene.step(a, b)
    a.submit(TakeLease(0))
    scene.step(a, b)

    def pass_time() -> None:
        scene.clock.now += away_seconds
        scene.step(a, b)

    put_back(scene, a, pass_time)

    for worker in (b, a, b, a):
        scene.step(worker)
        view = worker.reading().view
        assert view is None or view.operation is None
    assert [act.dropped for act in scene.said] == ["f1"]
    assert "forget rabbit@c (by operator ann)" in scene.said[0].text
    scene.clock.now += POLICY.heartbeat_seconds
    scene.step(a, b)
    assert scene.state.members == {"rabbit@a", "rabbit@b"}
    assert scene.state.lease is None


def test_the_next_epoch_is_above_every_one_that_was_read(scene: Scene) -> None:
    """Leases that were given after the copy was made are never given again."""
    a = scene.member("rabbit@a")
    scene.step(a)
    saved = scene.state.copy()
    for _ in range(3):
        scene.state.drop(scene.state.keys.lease)
        a.submit(TakeLease(0))
        scene.step(a)
    highest = scene.state.epoch
    scene.state.restore(saved)
    scene.step(a, a)
    a.submit(TakeLease(0))
    scene.step(a)

    lease = scene.state.lease
    assert lease is not None
    assert lease.epoch > highest


def test_a_flushed_store_is_no_older_copy(scene: Scene) -> None:
    """All members register again by the way that a flush has; nobody tells of an older copy."""
    a, b = scene.member("rabbit@a"), scene.member("rabbit@b")
    scene.step(a, b, a, b)
    scene.state.flush()
    scene.clock.now += POLICY.heartbeat_seconds
    scene.step(a, b, a, b)

    assert scene.said == []
    assert scene.state.members == {"rabbit@a", "rabbit@b"}


def test_who_has_left_is_not_kept_busy_by_a_flush(scene: Scene) -> None:
    """A worker without anything to announce reads an emptied store as it is."""
    a = scene.member("rabbit@a")
    scene.step(a)
    a.submit(Leave(final=True))
    a.step()
    scene.state.flush()
    a.step()

    assert a.reading().view is not None
    assert a.step() > 0


def asked_for(age_seconds: float, at: float) -> StoreView:
    """A reading in which this was asked for so long ago."""
    forget = Operation("f1", OperationKind.FORGET, "rabbit@c", "", "operator", 1, 0.0, 300.0)
    return StoreView(operation=forget, operation_age_seconds=age_seconds, at=at)


def test_an_operation_is_as_late_as_when_it_could_have_been_read() -> None:
    """Who knew of it in time may be busy for long, and one who read slowly is not late; gone and back, it is late."""
    memory, me = Memory(started_at=0.0), Identity("rabbit@a", "a1")
    memory.learn(me, 10.0, StoreView(at=10.0))
    memory.learn(me, 40.0, asked_for(29.0, at=40.0))
    memory.learn(me, 90.0, asked_for(79.0, at=90.0))
    assert memory.operation_read == ("f1", 0.0)
    memory.learn(me, 91.0, StoreView(at=91.0))
    memory.learn(me, 92.0, asked_for(81.0, at=92.0))
    assert memory.operation_read == ("f1", 80.0)


def test_who_has_just_started_knows_of_nothing_in_time() -> None:
    """What was asked for before may have been carried out before, too."""
    memory = Memory(started_at=0.0)
    memory.learn(Identity("rabbit@a", "a1"), 1.0, asked_for(30.0, at=1.0))
    assert memory.operation_read == ("f1", 30.0)
