"""Every action has exactly one executor, and both tables only ask for actions that exist."""

from collections.abc import Callable
from dataclasses import is_dataclass, replace
from pathlib import Path

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import (
    BrokerState,
    Decision,
    Disk,
    Lease,
    Marker,
    Observation,
    Policy,
    Purpose,
    Stage,
    StoreView,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.records import Boot, Counted, Identity
from rmqcluster.cluster.rules.monitor_labels_and_queues import report_suspect
from rmqcluster.cluster.store.acts import ACTS
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.supervisor.agent.act import STORE_ACTIONS, Executor, Parts
from rmqcluster.supervisor.agent.memory import Memory


class Anything:
    """Takes every call; the executors are only looked up here."""

    def __getattr__(self, name: str) -> "Anything":
        return self


def test_every_action_has_an_executor() -> None:
    """An action that nobody can carry out would be a decision without effect."""
    hands = Executor(Anything(), Anything(), Anything())  # type: ignore[arg-type]

    actions = {one for one in vars(act).values() if is_dataclass(one) and one.__module__ == act.__name__}
    assert set(hands._executors) == actions


def test_store_actions_are_the_ones_with_a_condition() -> None:
    """What goes to Redis is exactly what the port `Store` promises to apply."""
    assert set(STORE_ACTIONS) == set(ACTS)


A = "rabbit@a"
LEASE = Lease(A, "i", 3)
REJOIN = Operation("op-1", OperationKind.REJOIN, A, A, "ann", 1, 0.0, 60.0, consent=True)


class Rig(Anything):
    """A clock, a store, a volume, a broker, and long acts that end at once; what cannot be taken back is noted."""

    lease: Lease | None = None

    def __init__(self, now: float, recorded: Operation | None = None) -> None:
        self.now, self.recorded, self.busy = now, recorded, None
        self.done: list[str] = []
        self.memory = Memory(0.0)
        self.hands = Executor(Identity(A, "i"), self.memory, Parts(*[self] * 9))  # type: ignore[arg-type]

    def decide(self, action: object, flags: frozenset[str] | None = None) -> None:
        """At 100 s a proven member decided this."""
        disk = Disk(True, Marker("1" * 32, Stage.MEMBER, 1), flags=flags)
        o = Observation(100.0, Policy(), A, "i", 0.0, disk, BrokerState(), StoreView(lease=LEASE))
        self.hands.carry_out(o, Decision(1, "because", (action,)))

    def monotonic(self) -> float:
        return self.now

    def read_operation(self) -> Operation | None:
        return self.recorded

    def read_lease(self) -> Lease | None:
        return self.lease

    def provision(self, cluster_id: str) -> None:
        self.done.append("provision")

    def write_marker(self, marker: Marker) -> None:
        self.done.append(f"marker {marker.stage}")

    def start(self, boot: object) -> None:
        self.done.append("start")

    def run(self, name: str, what: Callable[[], None]) -> None:
        what()

    def kill(self) -> None:
        self.done.append("kill")

    def set_aside(self, damage: str = "") -> Path:
        self.done.append("set aside")
        return Path("kept")

    def __call__(self, *_: object, **__: object) -> None: ...


@pytest.mark.parametrize(("now", "done"), [(100.1, ["kill"]), (101.1, [])])
def test_nothing_is_destroyed_on_a_look_before_a_pause(now: float, done: list[str]) -> None:
    """S14: a process that was stopped between the look and the act looks again."""
    rig = Rig(now)
    rig.decide(act.KillBroker("because"))

    assert rig.done == done


def test_a_dropped_decision_is_logged():
    rig = Rig(102.5)
    lines = []
    rig.say = lambda text, kind, rule: lines.append((text, kind, rule))
    rig.decide(act.KillBroker("because"))

    [(text, kind, rule)] = lines
    assert "2.5 s old" in text
    assert (kind, rule) == ("warning", 1)


@pytest.mark.parametrize("recorded", [None, replace(REJOIN, id="op-2"), REJOIN], ids=["gone", "another", "still there"])
def test_data_is_put_aside_when_its_record_was_read_again(recorded: Operation | None) -> None:
    """S14: the first decision reads the record, the next one acts on it."""
    rig = Rig(100.0, recorded)
    rig.decide(act.ArchiveData(REJOIN))
    assert rig.done == []
    rig.decide(act.ArchiveData(REJOIN))

    assert rig.done == (["set aside"] if recorded == REJOIN else [])


@pytest.mark.parametrize("lease", [None, Lease("rabbit@b", "another", 4), LEASE], ids=["gone", "another's", "mine"])
def test_accounts_are_written_under_a_lease_that_was_read_again(lease: Lease | None) -> None:
    """S12: RabbitMQ cannot check an epoch, so a member that was paused reads the lease again before it provisions."""
    rig = Rig(100.0)
    rig.lease = lease
    rig.decide(act.Provision(3, "1" * 32))

    assert rig.done == (["provision"] if lease == LEASE else [])


@pytest.mark.parametrize("purpose", [Purpose.FOUND, Purpose.JOIN])
def test_the_marker_is_on_the_disk_before_the_broker_boots(purpose: Purpose) -> None:
    """S2: data without a marker is not ours; a crashed founding or join has to leave its marker."""
    rig = Rig(100.0)
    rig.decide(act.StartBroker(purpose, "1" * 32, "rabbit@b", 3))

    stage = Stage.FOUNDING if purpose is Purpose.FOUND else Stage.JOINING
    assert rig.done == [f"marker {stage}", "start"]


@pytest.mark.parametrize(
    ("purpose", "flag", "has_khepri"),
    [(Purpose.DATA, "khepri_db", True), (Purpose.DATA, "quorum_queue", False), (Purpose.JOIN, "khepri_db", None)],
)
def test_only_a_boot_with_data_knows_its_store(purpose: Purpose, flag: str, has_khepri: bool | None) -> None:
    """A joiner takes the cluster's store, whatever an earlier attempt has left on its disk."""
    rig = Rig(100.0)
    boots: list[Boot] = []
    rig.start = boots.append

    rig.decide(act.StartBroker(purpose, "1" * 32, "rabbit@b", 3), frozenset({flag}))

    assert [boot.has_khepri for boot in boots] == [has_khepri]


def test_a_suspect_member_is_reported_once() -> None:
    """Reported again on every tick, it would keep the monitor from everything below that rule: no master, no grow."""
    rig, b = Rig(100.0), "rabbit@b"
    o = Observation(100.0, Policy(), A, "i", 0.0, Disk(True), BrokerState(), StoreView(members=frozenset({A, b})))

    rig.hands.carry_out(o, Decision(840, "because", report_suspect(o).actions))

    assert rig.memory.suspects == {b}


def test_only_what_redis_accepted_is_counted() -> None:
    """For the metrics: an act whose condition did not hold changed nothing; a refusal counts by its rule."""
    rig, ended = Rig(100.0), replace(REJOIN, kind=OperationKind.REBALANCE)
    acts: tuple[act.StoreAction, ...] = (
        act.SetMaster(A, None, 3, "because"),
        act.RemoveMember("rabbit@b", 3, "because"),
        act.EndOperation(ended, "done", "because", 880),
        act.EndOperation(ended, "refused", "because", 747),
        act.EndOperation(REJOIN, "done", "because", 747),
    )
    for one in acts:
        rig.on_act(one, True)
        rig.on_act(one, False)
    rig.decide(act.StartBroker(Purpose.DATA))

    refused = (Counted.REFUSALS, 747)
    others = Counted.ELECTIONS, Counted.REMOVALS, Counted.REBALANCES, Counted.STARTS
    assert rig.memory.counts == {refused: 1, **{(one, 0): 1 for one in others}}


def test_a_rule_that_ends_an_operation_is_named_in_its_end() -> None:
    """The history and the metrics say which rule refused it."""
    rig = Rig(100.0)
    submitted: list[act.StoreAction] = []
    rig.submit = submitted.append
    rig.decide(act.EndOperation(REJOIN, "refused", "because"))

    assert submitted == [act.EndOperation(REJOIN, "refused", "because", 1)]


LONG_ACTS = {
    "queues": act.Inspect(),
    "provision": act.Provision(3, "1" * 32),
    "load_tables": act.LoadTables({}),
    "join": act.JoinByCommand("rabbit@b"),
}


@pytest.mark.parametrize("command", LONG_ACTS)
@pytest.mark.parametrize(
    ("meanwhile", "error", "kind"),
    [
        (None, CommandFailed("nodedown"), "failed"),
        (act.StopBroker("because"), CommandFailed("nodedown"), "interrupted"),
        (act.KillBroker("because"), BrokerUnavailable("no answer"), "interrupted"),
        (act.StopBroker("because"), ConfigurationError("unreadable"), "failed"),
    ],
    ids=["no stop", "a stop", "a kill", "another cause"],
)
def test_what_the_members_own_stop_cuts_short_is_logged_and_is_no_failure(command, meanwhile, error, kind):
    rig, logged, history = Rig(100.0), [], []

    def fail(*_):
        if meanwhile is not None:
            rig.decide(meanwhile)
        raise error

    rig.decide(act.StopBroker("an earlier one excuses nothing"))
    setattr(rig, command, fail)
    rig.lease, rig.submit = LEASE, lambda event: history.append(event.kind)
    rig.say = lambda text, kind, **_: logged.append((kind, str(error) in text))
    rig.decide(LONG_ACTS[command])

    assert logged[-1] == (kind, True)
    assert ("failed" in history) is (kind == "failed")
