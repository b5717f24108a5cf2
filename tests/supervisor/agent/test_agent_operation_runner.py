"""An operation is carried out on a fresh inspection, by the rightful executor, and every end is reported once."""

from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Disk,
    DiskKind,
    Lease,
    Marker,
    Observation,
    Policy,
    Silence,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.core.operations import LATE, UNFINISHED, Operation, OperationKind, OperationWatch, executor_of
from rmqcluster.cluster.core.placement import Steps
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport, rebalance_moves
from rmqcluster.cluster.core.queues.room import Withheld
from rmqcluster.cluster.core.records import Event, Identity, event_for
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from rmqcluster.cluster.store.events import with_code
from rmqcluster.errors import CommandFailed, OperationRefused, StoreUnavailable
from rmqcluster.supervisor.agent.memory import Memory
from rmqcluster.supervisor.agent.operation_runner import OperationRunner
from tests.support.builders.monitor_builder import MY_LEASE, c_wiped, holder
from tests.support.builders.rule_builder import NOW, POLICY

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"
ALL = frozenset({A, B, C})
RULE = 747
LEASE = Lease(A, "instance of a", 3)
UNKNOWN = CommandFailed("forget did not end in time", timed_out=True)


def queue(members: frozenset[str] = ALL, there: frozenset[str] = ALL) -> QueueFacts:
    return QueueFacts("/fog", "tasks", QueueKind.QUORUM, True, A, members, there, there)


WHOLE = QueueReport((queue(),), ALL, ALL)
WITHOUT_C = QueueReport((queue(there=ALL - {C}),), ALL, ALL - {C})


B_MISSES_C = Announcement(B, "i", DiskKind.DATA, BrokerPhase.READY, view=View(ALL, ALL - {C}))


@dataclass
class Broker:
    """Port `Commands`: what was done, and what is to fail."""

    report: QueueReport = WHOLE
    full_inspections: int = field(default=0, kw_only=True)
    fails: CommandFailed | OperationRefused | None = None
    done: list[str] = field(default_factory=list)
    blind: CommandFailed | None = None

    def within(self, seconds: Callable[[], float]) -> AbstractContextManager[None]:
        self.seconds_left = seconds
        return nullcontext()

    def await_end(self, has_exited: Callable[[], bool]) -> bool:
        return True

    def queues(self) -> QueueReport:
        self.full_inspections += 1
        return self.glance_at_queues()

    def glance_at_queues(self) -> QueueReport:
        if self.blind is not None:
            raise self.blind
        return self.report

    def has_unnamed_links(self) -> bool:
        return False

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def command(*arguments: object) -> tuple[str, ...] | str:
            if self.fails is not None:
                raise self.fails
            self.done.append(" ".join([name, *map(str, arguments)]))
            return "removed it" if name == "prune" else ()

        return command


@dataclass
class Rig:
    """A runner between a broker and a store that say what the test wants."""

    broker: Broker
    operation: Operation
    lease: Lease | None = LEASE
    recorded: Operation | None = None
    unreachable: bool = False
    submitted: list[Any] = field(default_factory=list)
    told: list[tuple[str, str]] = field(default_factory=list)
    markers: list[Marker] = field(default_factory=list)
    applied: list[Any] = field(default_factory=list)
    claimable: bool = True
    now: float = 100.5
    silence: Silence | None = field(default_factory=lambda: Silence(frozenset({B, C}), 0.0, 100.0))
    announced: dict[str, Announcement] = field(default_factory=dict)
    beats: dict[str, float] = field(default_factory=dict)
    b: Announcement | None = B_MISSES_C
    moves_meanwhile: dict[str, Any] = field(default_factory=dict)  # what is another's once the queues were inspected
    memory: Memory = field(default_factory=lambda: Memory(0.0, handled=frozenset({"op-1", "op-1/2"})))

    def run(self, part: int = 1, **seen: Any) -> None:
        self.announced = seen.get("announced", {})
        store = StoreView(
            lease=LEASE,
            operation=self.operation,
            operation_left_seconds=seen.pop("left", 0.0),
            announcements=seen.pop("announced", {}),
        )
        o = Observation(
            now=100.0,
            policy=Policy(),
            me=A,
            instance="instance of a",
            started_at=0.0,
            disk=Disk(True, Marker("1" * 32, Stage.MEMBER, 1, members=(A, B, C), hosts=((C, "host of c"),)), 7),
            broker=BrokerState(BrokerPhase.READY),
            store=store,
            stop_asked_at=100.0,
        )
        self.perform(o, part)

    def perform(self, o: Observation, part: int = 1) -> None:
        by_lease = self.operation.executor == ""
        runner = OperationRunner(
            Identity(A, "instance of a", host="h"),
            self.memory,
            self,  # type: ignore[arg-type]
            self,  # type: ignore[arg-type]
            self,  # type: ignore[arg-type]
            self.broker,  # type: ignore[arg-type]
            self.submitted.append,
            lambda kind, text, _id: self.told.append((kind, text)),
            lambda: self.silence,
        )
        runner.run(act.Perform(self.operation, LEASE.epoch if by_lease else 0, part), o, RULE)

    def monotonic(self) -> float:
        return self.now

    def read_lease(self) -> Lease | None:
        return self.lease

    def apply(self, action: act.StoreAction) -> bool:
        if self.unreachable:
            raise StoreUnavailable("Redis at r:6379: no reply")
        if isinstance(action, act.RenewOperation):
            return self.recorded is not None and self.recorded.id == action.operation.id
        self.applied.append(action)
        return self.claimable

    def snapshot(self) -> StoreView:
        for name, value in self.moves_meanwhile.items():
            setattr(self, name, value)
        said = {B: self.b} if self.b is not None else {}
        return StoreView(lease=self.lease, announcements=said | self.announced, heartbeats=self.beats)

    def write_marker(self, marker: Marker) -> None:
        self.markers.append(marker)

    @property
    def ends(self) -> list[tuple[str, str]]:
        return [(end.outcome, end.text) for end in self.submitted if isinstance(end, act.EndOperation)]


def rig(kind: OperationKind, subject: str = A, *, consent: bool = False, **broker: Any) -> Rig:
    operation = Operation("op-1", kind, subject, executor_of(kind, subject), "ann", 3, 0.0, 60.0, consent)
    return Rig(Broker(**broker), operation, recorded=operation)


@pytest.mark.parametrize(
    ("kind", "subject", "command"),
    [
        (OperationKind.GROW, "", "grow"),
        (OperationKind.REBALANCE, "", "rebalance None"),
        (OperationKind.PRUNE, "", "prune"),
        (OperationKind.DRAIN, A, "drain"),
        (OperationKind.REVIVE, A, "revive"),
    ],
)
def test_one_command_and_one_end(kind: OperationKind, subject: str, command: str) -> None:
    """What was done is reported once, and the record ends."""
    r = rig(kind, subject)
    r.run()
    assert r.broker.done == [command]
    assert [outcome for outcome, _ in r.ends] == ["done"]
    assert r.memory.ending in r.submitted


@pytest.mark.parametrize("returned_at", [NOW - 0.5, NOW + 2.0], ids=["after the inspection", "while leaders move"])
def test_who_returns_during_a_rebalance_gets_leaders_by_the_next(returned_at: float) -> None:
    """L2: leaders go to who was caught up; members that changed after the look that it was decided on need another."""
    r = rig(OperationKind.REBALANCE, "")
    leaders = {f"queue {number}": A for number in range(6)}

    def seen(now: float, running: frozenset[str], changed_at: float) -> Observation:
        queues = tuple(replace(queue(there=running), name=name, leader=at) for name, at in leaders.items())
        times = {"queues_at": now - 1.0, "members_changed_at": changed_at, "rebalanced_at": r.memory.rebalanced_at}
        return replace(holder(View(ALL, running)), now=now, queues=QueueReport(queues, ALL, running), **times)

    def rebalance(report: QueueReport) -> None:
        leaders.update({move.name: move.to for move in rebalance_moves(report, report.running)})
        r.now += 3.0

    r.broker.rebalance, r.now, r.lease = rebalance, NOW, MY_LEASE  # type: ignore[attr-defined]
    r.perform(seen(NOW, ALL - {C}, NOW - 100.0))
    assert Counter(leaders.values()) == {A: 3, B: 3}

    r.now = returned_at + POLICY.settle_seconds
    settled = seen(r.now, ALL, returned_at)
    assert [start.kind for start in decide(MONITOR_RULES, settled).actions] == [OperationKind.REBALANCE]
    r.perform(settled)
    assert Counter(leaders.values()) == {A: 2, B: 2, C: 2}


@pytest.mark.parametrize(
    "gone", [{"recorded": None}, {"lease": None}, {"lease": Lease(B, "another", 4)}, {"claimable": False}]
)
def test_a_paused_holder_does_nothing(gone: dict[str, Any]) -> None:
    """S12: record and lease are read again right before: one that is gone or another's is no permission."""
    r = rig(OperationKind.REBALANCE, "")
    for name, value in gone.items():
        setattr(r, name, value)
    r.run()
    assert r.broker.done == []
    assert r.ends == [], "the record may be carried out by another"


def test_without_redis_nothing_begins() -> None:
    """A record that cannot be read again is no permission; it is looked at again later."""
    r = rig(OperationKind.DRAIN)
    r.unreachable = True
    r.run()
    assert r.broker.done == []
    assert r.ends == []
    assert "op-1" not in r.memory.handled


def test_a_failed_command_ends_the_record() -> None:
    """What failed for sure makes room for others, and is not tried again at once."""
    r = rig(OperationKind.GROW, "", fails=CommandFailed("no leader"))
    r.run()
    assert r.ends == [("failed", "no leader")]
    assert r.memory.act_failed_at == 100.5


def test_a_member_that_queues_need_is_not_drained() -> None:
    """F6: refused, with the names."""
    r = rig(OperationKind.DRAIN, report=QueueReport((queue(there=frozenset({A, B})),), ALL, ALL))
    r.run()
    assert r.broker.done == []
    assert r.ends[0][0] == "refused"
    assert "/fog tasks" in r.ends[0][1]


@pytest.mark.parametrize("streams", [(), ("shop events",)])
def test_a_drain_names_a_stream_that_it_could_not_move(streams: tuple[str, ...]) -> None:
    """C4: the member is in maintenance all the same, so that a rollout goes on."""
    r = rig(OperationKind.DRAIN)
    r.broker.drain = lambda: streams
    r.run()
    assert (r.ends[0][0], r.memory.drained) == ("done", True)
    assert ("the leaders of shop events did not move" in r.ends[0][1]) is bool(streams)
    assert ("no leader" in r.ends[0][1]) is not bool(streams)


def test_a_stop_waits_while_queues_need_it() -> None:
    """S6: it has given its leaders away; the record stays, and it is looked at again as long as the budget lasts."""
    r = rig(OperationKind.STOP, report=QueueReport((queue(there=frozenset({A, B})),), ALL, ALL))
    r.run()
    assert r.broker.done == ["prepare_stop 4.5"]
    assert r.ends == []
    assert not r.memory.stop_prepared
    assert r.told[0][0] == "waiting"


def test_a_stop_moves_its_leaders_away() -> None:
    """S6: within what is left of the budget; the record ends when it has left."""
    r = rig(OperationKind.STOP)
    r.run()
    assert r.broker.done == ["prepare_stop 4.5"]
    assert r.broker.full_inspections == 0  # one that finds a broken queue would use up the budget
    assert r.memory.stop_prepared
    assert r.ends == []


def wiped(**changes: Any) -> dict[str, Any]:
    said = Announcement(C, "i", DiskKind.BLANK, BrokerPhase.DOWN, host="host of c")
    return {"announced": {C: replace(said, **changes)}}


def test_a_replacement_forgets_and_goes_on() -> None:
    """S4: the old membership is forgotten; the record ends when the new one is caught up."""
    r = rig(OperationKind.REPLACE, C, report=WITHOUT_C)
    r.run(**wiped())
    assert r.broker.done == [f"forget {C}"]
    assert r.ends == []
    assert act.ReadyOperation(r.operation) in r.applied


@pytest.mark.parametrize("moved", [{"recorded": None}, {"lease": Lease(B, "another", 4)}], ids=["record", "lease"])
@pytest.mark.parametrize("kind", [OperationKind.FORGET, OperationKind.REPLACE])
def test_nobody_is_forgotten_once_the_record_is_gone(kind: OperationKind, moved: dict[str, Any]) -> None:
    """S12: looking at the queues takes time: record and lease are read once more right before the command."""
    r = rig(kind, C, report=WITHOUT_C)
    r.moves_meanwhile = moved
    r.run(**wiped())
    assert r.broker.done == []
    assert r.ends == [], "the record may be carried out by another"


CATCHING_UP = QueueReport((queue(there=frozenset({A})),), ALL, ALL - {C})


@pytest.mark.parametrize(
    ("report", "taken_seconds_ago", "end"),
    [
        (CATCHING_UP, 59.0, []),
        (CATCHING_UP, 61.0, ["refused"]),
        (replace(CATCHING_UP, running=frozenset({A})), 1.0, ["refused"]),
    ],
)
def test_a_forget_waits_a_minute_for_replicas_that_catch_up(
    report: QueueReport, taken_seconds_ago: float, end: list[str]
) -> None:
    """B14: a leader that died while it took over leaves none for 30 s; what is gone is not waited for."""
    r = rig(OperationKind.FORGET, C, report=report)
    r.operation = replace(r.operation, seconds=300.0)
    r.recorded = r.operation
    r.run(left=300.0 - taken_seconds_ago)
    assert r.broker.done == []
    assert [outcome for outcome, _ in r.ends] == end
    assert end or r.told == [
        ("waiting", "forget was not begun yet: it waits for other replicas of /fog tasks to catch up")
    ]
    assert ("op-1" in r.memory.handled) is bool(end)
    assert r.memory.failures == 0, "the refusal of an operator's request delays the monitor"


@pytest.mark.parametrize(("kind", "failures"), [(OperationKind.APPLY, 0), (OperationKind.GROW, 1)])
def test_only_a_refusal_of_the_monitors_own_request_delays_it(kind: OperationKind, failures: int) -> None:
    """Both records have a `why`. That of an operator's `apply` names the definitions."""
    r = rig(kind, "", fails=OperationRefused("not now"))
    r.operation = replace(r.operation, why="a reason or a name")
    r.recorded = r.operation
    r.run()

    assert r.ends == [("refused", "not now")]
    assert r.memory.failures == failures


SOLE = QueueFacts("/fog", "only", QueueKind.QUORUM, True, None, frozenset({C}))
REFUSALS = {
    "it runs": (WHOLE, wiped()),
    "a disk with data": (WITHOUT_C, wiped(disk=DiskKind.DATA)),
    "a disk of another name": (WITHOUT_C, wiped(disk=DiskKind.RENAMED)),
    "not heard": (WITHOUT_C, {}),
    "on another host, its good disk may return": (WITHOUT_C, wiped(host="elsewhere")),
    "no majority left": (QueueReport((queue(there=frozenset({A})),), ALL, ALL - {C}), wiped()),
    "sole replica": (QueueReport((SOLE,), ALL, ALL - {C}), wiped()),
}


@pytest.mark.parametrize(("report", "seen"), REFUSALS.values(), ids=REFUSALS)
def test_a_replacement_is_refused(report: QueueReport, seen: dict[str, Any]) -> None:
    """S4: checked again on a fresh look, whatever was seen when it was decided."""
    r = rig(OperationKind.REPLACE, C, report=report)
    r.run(**seen)
    assert r.broker.done == []
    assert [outcome for outcome, _ in r.ends] == ["refused"]


def test_a_person_may_give_up_sole_copies_but_no_majority() -> None:
    """S4: consent waives what only the old disk holds; a queue that would lose its majority still refuses."""
    given_up = rig(OperationKind.REPLACE, C, consent=True, report=QueueReport((SOLE,), ALL, ALL - {C}))
    given_up.run(**wiped())
    assert given_up.broker.done == [f"forget {C}"]
    needed = rig(
        OperationKind.FORGET, C, consent=True, report=QueueReport((queue(there=frozenset({A})),), ALL, ALL - {C})
    )
    needed.run()
    assert needed.broker.done == []


@pytest.mark.parametrize("life", ["heartbeat", "broker", "peer"])
def test_who_lives_is_not_forgotten(life: str) -> None:
    """F2: a heartbeat, its own supervisor or a peer's broker speaks for it: refused, though my broker misses it."""
    r = rig(OperationKind.FORGET, C, report=WITHOUT_C)
    said = {C: Announcement(C, "i", DiskKind.DATA, BrokerPhase.STARTING)} if life == "broker" else {}
    if life == "peer":
        said = {B: Announcement(B, "i", DiskKind.DATA, BrokerPhase.READY, view=View(ALL, ALL))}
    r.beats = {C: 3.0} if life == "heartbeat" else {}
    r.run(announced=said)
    assert r.broker.done == []
    assert r.ends[0][0] == "refused"


@pytest.mark.parametrize("b", [None, replace(B_MISSES_C, view=None)], ids=["a flushed Redis", "a silent broker"])
def test_who_was_not_heard_may_see_it(b: Announcement | None) -> None:
    """S14: B runs and does not say that it misses C: C is not removed before it does, and not waited for longer."""
    r = rig(OperationKind.FORGET, C, report=WITHOUT_C)
    r.b = b
    words = "rabbit@b runs and does not report whether it sees rabbit@c"
    r.run(left=r.operation.seconds - 10.0)
    assert (r.broker.done, r.ends) == ([], [])
    assert words in r.told[0][1]
    r.run(left=r.operation.seconds - 61.0)
    assert r.broker.done == []
    assert r.ends == [("refused", f"{words}: check its supervisor")]
    assert "op-1" not in r.memory.handled


def test_a_forgotten_name_leaves_redis() -> None:
    """A forget ends with the name out of Redis, under the lease."""
    r = rig(OperationKind.FORGET, C, report=WITHOUT_C)
    r.run()
    assert act.ForgetName(C, 3) in r.submitted
    assert r.ends[0][0] == "done"


@pytest.mark.parametrize("kind", [OperationKind.JOIN, OperationKind.REJOIN])
def test_a_name_that_nothing_lists_is_let_in(kind: OperationKind) -> None:
    """S4: no queue lists a replica on who joins: the record says ready, and stays until it is caught up."""
    r = rig(kind, C, report=QueueReport((queue(ALL - {C}, ALL - {C}),), ALL - {C}, ALL - {C}))
    r.run()
    assert act.ReadyOperation(r.operation) in r.applied
    assert r.ends == []


@pytest.mark.parametrize(("size", "word"), [(0, "refused"), (3, "refused"), (5, None)])
def test_one_member_too_many_is_let_in_only_with_a_larger_size(size: int, word: str | None) -> None:
    """The joiner may not have seen yet that the cluster is complete; who raised the size says so."""
    r = rig(OperationKind.JOIN, "rabbit@d")
    said = Announcement("rabbit@d", "i", DiskKind.BLANK, BrokerPhase.DOWN, size=size)
    r.run(announced={"rabbit@d": said})
    assert [end[0] for end in r.ends] == ([word] if word else [])


@pytest.mark.parametrize("members", [ALL, ALL - {C}], ids=["listed", "forgotten"])
def test_a_name_that_a_queue_lists_is_not_let_in(members: frozenset[str]) -> None:
    """S4: a blank node would vote for what its old self had seen: the join is refused until that is taken off."""
    r = rig(OperationKind.JOIN, C, report=QueueReport((queue(there=ALL - {C}),), members, ALL - {C}))
    r.run()
    assert r.ends[0][0] == "refused"
    assert not any(isinstance(found, act.ReadyOperation) for found in r.applied)


def test_what_is_forgotten_already_is_not_forgotten_again() -> None:
    """E4: the next holder finds it done and ends it."""
    r = rig(OperationKind.FORGET, C, report=QueueReport((queue(ALL - {C}, ALL - {C}),), ALL - {C}, ALL - {C}))
    r.run()
    assert r.broker.done == []
    assert r.ends[0][0] == "done"


def test_a_recovery_names_the_old_replicas_that_a_failed_attempt_has_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    r = rig(OperationKind.RECOVER, consent=True)
    answers = iter([("/fog orders",), ()])
    monkeypatch.setattr(r.broker, "unlisted_replicas", lambda: next(answers))
    r.broker.fails = CommandFailed("a lost member is still listed")
    r.run(3)
    r.broker.fails = None
    r.run(3)
    assert r.ends[0][1].endswith("may deliver old messages again: /fog orders")


def test_going_on_alone_takes_three_steps_and_a_new_id() -> None:
    """F8: an old disk that returns must not fit the cluster that went on without it."""
    r = rig(OperationKind.RECOVER, consent=True)
    r.run(1)
    r.run(2)
    assert r.ends == []
    r.run(3)
    assert r.broker.done[:2] == ["prepare_boot", "release"]
    assert r.broker.done[-1].startswith("settle")
    assert r.markers[0].members == (A,)
    assert r.markers[0].cluster_id != "1" * 32
    assert r.markers[0].epoch == 7
    assert r.ends[0][0] == "done"


@pytest.mark.parametrize("part", [1, 2, 3])
def test_whoever_answers_right_before_a_step_is_not_given_up(part: int) -> None:
    """S14: the lost are asked once more before each step: an answer refuses, and one that could not be asked waits."""
    r = rig(OperationKind.RECOVER, consent=True)
    r.silence = None
    r.run(part)
    assert (r.broker.done, r.ends) == ([], [])
    r.silence = Silence(frozenset({B, C}), 100.0, 100.0, ("rabbit@b answers at b:15680",))
    r.run(part)
    assert r.broker.done == []
    assert r.ends == [("refused", "rabbit@b answers at b:15680: it does not continue alone")]


@pytest.mark.parametrize("kind", [OperationKind.JOIN, OperationKind.DRAIN, OperationKind.FORGET])
@pytest.mark.parametrize("timed_out", [True, False])
def test_what_could_not_be_looked_at_was_not_begun(kind: OperationKind, timed_out: bool) -> None:
    """S5: a look changes nothing, so one that failed or timed out is no act of unknown effect: it is tried again."""
    r = rig(kind, C if kind is not OperationKind.DRAIN else A)
    r.broker.blind = CommandFailed("no answer in time", timed_out=timed_out)
    r.run()
    assert r.ends == []
    assert r.broker.done == []
    assert "op-1" not in r.memory.handled


@pytest.mark.parametrize("timed_out", [True, False])
def test_a_drain_that_failed_is_no_maintenance(timed_out: bool) -> None:
    """Only one whose end is unknown may have taken effect."""
    r = rig(OperationKind.DRAIN, fails=CommandFailed("drain ended badly", timed_out=timed_out))
    r.run()
    assert r.memory.drained is timed_out


def test_a_step_that_fails_is_tried_again() -> None:
    """The broker may not be far enough yet: the record stays, the step is open again."""
    r = rig(OperationKind.RECOVER, consent=True, fails=CommandFailed("not yet"))
    r.run(2)
    assert r.ends == []
    assert "op-1/2" not in r.memory.handled


def test_a_joiners_replicas_are_added_only_under_a_claim() -> None:
    r = rig(OperationKind.REPLACE, C)
    r.claimable = False
    r.run(2)
    assert r.broker.done == []

    r.claimable = True
    r.run(2)
    assert r.applied[-1] == act.ClaimGrowth(r.operation, LEASE.epoch)
    assert r.broker.done == ["grow"]


@dataclass
class Relocating:
    """Port `Relocating` of a rig; `then` is what happens while replicas move."""

    rig: Rig
    finishes: bool = True
    withheld: tuple[Withheld, ...] = ()
    then: Callable[[], object] = lambda: None
    fails: CommandFailed | None = None

    def spread(self, show: object) -> Steps:
        self.rig.broker.done.append("spread")
        return Steps(waiting=[] if self.finishes else [queue()], withheld=list(self.withheld))

    def evacuate(self, staying: frozenset[str], show: object) -> bool:
        self.rig.broker.done.append(f"evacuate to {sorted(staying)}")
        self.then()
        return self.finishes

    def leave(self, staying: frozenset[str]) -> None:
        self.rig.broker.done.append(f"leave, marked {self.rig.markers[-1].members}")
        if self.fails is not None:
            raise self.fails


def relocating(kind: OperationKind = OperationKind.RETIRE, report: QueueReport = WHOLE, **how: Any) -> Rig:
    r = rig(kind, A if kind is OperationKind.RETIRE else "", report=report)
    r.operation = r.recorded = replace(r.operation, lost=frozenset({A, C}))
    r.broker.relocation = Relocating(r, **how)  # type: ignore[attr-defined]
    return r


AUDIT_ON_C = replace(WHOLE, queues=(QueueFacts("/", "audit", QueueKind.CLASSIC, leader=C),))


def test_a_member_retires_after_its_replicas_moved_and_its_disk_knows() -> None:
    r = relocating()
    r.run()
    assert r.broker.done == [f"evacuate to {[B]}", f"leave, marked {(B, C)}"]
    assert r.ends == [("done", f"{A} is no longer a member")]


def test_a_classic_queue_on_the_next_to_leave_refuses_before_any_change() -> None:
    r = relocating(report=AUDIT_ON_C)
    r.run()
    assert (r.broker.done, r.markers, r.ends[0][0]) == ([], [], "refused")
    assert f"{C}: / audit" in r.ends[0][1]


def test_a_classic_queue_that_appears_meanwhile_refuses_and_the_member_serves_again() -> None:
    r = relocating(then=lambda: setattr(r.broker, "report", AUDIT_ON_C))
    r.run()
    assert (r.broker.done[1:], r.markers, r.ends[0][0], r.memory.drained) == (["revive"], [], "refused", False)


@pytest.mark.parametrize(
    ("how", "outcome"), [({"finishes": False}, "done"), ({"fails": CommandFailed("no")}, "failed")]
)
def test_a_member_that_has_not_left_serves_again(how: dict[str, Any], outcome: str) -> None:
    r = relocating(**how)
    r.run()
    assert (r.broker.done[-1], r.ends[0][0], r.memory.drained) == ("revive", outcome, False)
    assert "no longer" not in r.ends[0][1]


@pytest.mark.parametrize(
    ("how", "done", "outcome"),
    [
        ({}, ["spread", "rebalance None"], "done"),
        ({"finishes": False}, ["spread"], "done"),
        ({"report": WITHOUT_C}, [], "refused"),
    ],
)
def test_leaders_are_spread_after_all_replicas(how: dict[str, Any], done: list[str], outcome: str) -> None:
    r = relocating(OperationKind.SPREAD, **how)
    r.run()
    assert (r.broker.done, r.ends[0][0]) == (done, outcome)
    assert (r.submitted[-1].code == Code.UNFINISHED) is (done == ["spread"])


def test_spreading_says_what_had_no_room() -> None:
    r = relocating(OperationKind.SPREAD, withheld=(Withheld(queue(), B, 2048, 1024),))
    r.run()
    assert (r.broker.done, r.ends[0][0]) == (["spread", "rebalance None"], "done")
    assert f"needs 2.0 KiB on {B}, which has 1.0 KiB left" in r.ends[0][1]


def test_a_member_whose_broker_refuses_the_drain_is_not_drained(monkeypatch) -> None:
    def refuse() -> None:
        raise OperationRefused("its links cannot move", code="federation-at-risk")

    r = rig(OperationKind.DRAIN)
    monkeypatch.setattr(r.broker, "drain", refuse)
    r.run()
    assert (r.submitted[-1].code, r.memory.drained) == ("federation-at-risk", False)


def test_a_queue_with_two_replicas_lets_no_rollout_past_the_federation_links(monkeypatch) -> None:
    pair = frozenset({A, B})
    r = rig(OperationKind.DRAIN, report=replace(WHOLE, queues=(queue(pair, pair),)))
    monkeypatch.setattr(r.broker, "has_unnamed_links", lambda: True)
    r.run()
    assert r.submitted[-1].code == "federation-at-risk"


def test_events_that_were_stored_without_a_code_say_in_words_that_an_operation_has_to_be_repeated() -> None:
    assert with_code(Event(A, "done", UNFINISHED)).code == Code.UNFINISHED
    assert with_code(Event(A, "refused", LATE)).code == Code.LATE
    assert with_code(Event(A, "refused", "it is needed")).code == ""


@pytest.mark.parametrize(("members", "lasting"), [(frozenset({A, B}), True), (ALL, False)])
def test_a_refused_drain_says_whether_waiting_helps(members: frozenset[str], lasting: bool) -> None:
    r = rig(OperationKind.DRAIN, report=replace(WHOLE, queues=(queue(members, frozenset({A, B})),)))
    r.run()
    assert r.ends[0][0] == "refused"
    assert ("too few replicas" in r.ends[0][1]) is lasting  # what a rollout of 444c79a or 3e90991c reads
    assert r.submitted[-1].code == ("too-few-replicas" if lasting else "refused")


UNTRACKED = QueueReport((replace(queue(there=ALL - {C}), kind=QueueKind.STREAM, untracked=True),), ALL, ALL)


@pytest.mark.parametrize(
    ("fails", "outcomes"), [(None, ["done"]), (CommandFailed("no"), ["failed"]), (UNKNOWN, ["failed"])]
)
def test_every_try_of_a_repair_counts(fails: CommandFailed | None, outcomes: list[str]) -> None:
    r = rig(OperationKind.REPAIR_STREAMS, "", report=UNTRACKED, fails=fails)
    counted = []
    r.broker.count_try = lambda diagnosis, nodes: counted.append((diagnosis.labels, nodes))
    r.run()
    events = [event_for(end, A) if isinstance(end, act.EndOperation) else end for end in r.submitted]
    assert [event.kind for event in events if event.code == Code.REPAIR] == outcomes
    assert counted == [(("/fog tasks",), ALL)]
    assert not r.memory.failing


def test_a_repair_that_cannot_be_counted_does_not_begin() -> None:
    r = rig(OperationKind.REPAIR_STREAMS, "", report=UNTRACKED, fails=UNKNOWN)
    r.broker.repair_streams = r.broker.done.append
    r.run()
    assert r.ends[0][0] == "refused"
    assert not r.broker.done


@pytest.mark.parametrize(("report", "paused"), [(WHOLE, None), (UNTRACKED, "by ann")], ids=["fault gone", "paused"])
def test_a_repair_is_checked_again_before_it_begins(report: QueueReport, paused: str | None) -> None:
    r = rig(OperationKind.REPAIR_STREAMS, "", report=report)
    r.perform(holder(lease=LEASE, paused=paused))
    [event] = [event_for(end, A) for end in r.submitted]
    assert event.kind == "refused"
    assert event.code != Code.REPAIR
    assert not r.broker.done


@pytest.mark.parametrize(
    ("kind", "part", "outcomes"), [(OperationKind.GROW, 1, ["failed"]), (OperationKind.REPLACE, 2, [])]
)
def test_a_step_lasts_until_its_timed_out_command_has_ended(kind, part, outcomes):
    r = rig(kind, C, fails=UNKNOWN)
    meanwhile = []

    def await_end(has_exited):
        meanwhile.extend([r.ends, has_exited()])
        r.memory.broker_down_at = r.now
        meanwhile.append(has_exited())
        return True

    r.broker.await_end = await_end
    r.run(part)

    assert meanwhile == [[], False, True]
    assert [outcome for outcome, _ in r.ends] == outcomes


def test_commands_have_the_time_of_the_last_renewal_that_was_read():
    r = rig(OperationKind.GROW, "")
    r.run()
    r.now += 280.0
    assert r.broker.seconds_left() == 20.0

    r.memory.operation_watch = OperationWatch(replace(r.operation, renewals=9), 0.0, 0.0, expires_at=r.now + 299.0)
    assert r.broker.seconds_left() == 299.0

    r.memory.operation_watch = replace(r.memory.operation_watch, record=replace(r.operation, id="the next"))
    assert r.broker.seconds_left() == 0.0


def test_no_step_is_retried_once_its_operation_has_stalled():
    r = rig(OperationKind.JOIN, C)
    r.perform(holder().but(operation_watch=OperationWatch(r.operation, NOW, NOW - 300.0)), part=2)

    assert r.broker.done == []
    assert [outcome for outcome, _ in r.ends] == ["failed"]


def test_a_wiped_member_is_not_admitted_even_if_no_queue_lists_it():
    r = rig(OperationKind.JOIN, C, report=QueueReport((), ALL, ALL - {C}))
    r.perform(c_wiped())

    assert r.applied == []
    assert [outcome for outcome, _ in r.ends] == ["refused"]
