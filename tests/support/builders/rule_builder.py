"""Observations for the tests of the rules: three members a, b and c, seen from a, with one thing changed at a time."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from rmqcluster.cluster.core.founding_facts import BrokerContents, Founding
from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Claim,
    Disk,
    DiskKind,
    Lease,
    Marker,
    Observation,
    Policy,
    Purpose,
    Record,
    Silence,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind, executor_of
from rmqcluster.cluster.core.queues.facts import MemberDisk, QueueFacts, QueueKind, QueueReport
from tests.support.builders.remark_builder import as_read

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"
ID, OTHER_ID = "1" * 32, "2" * 32
ALL = frozenset({A, B, C})
NOW = 1000.0

BLANK = Disk(has_data=False)
DATA = Disk(True, Marker(ID, Stage.MEMBER, 1), 1)
AMNESIC = Disk(False, Marker(ID, Stage.MEMBER, 1), 1)
UNMARKED = Disk(True)
FOUNDING = Disk(True, Marker(ID, Stage.FOUNDING, 1), 1)
JOINING = Disk(True, Marker(ID, Stage.JOINING, 1), 1)
RENAMED = Disk(False, others=("rabbit@old",))
HALF_JOINED = Disk(False, Marker(ID, Stage.JOINING, 1), 1)
KNOWS_ALL = replace(DATA, marker=Marker(ID, Stage.MEMBER, 1, members=(A, B, C)))

DOWN, STARTING, READY, STOPPING = BrokerPhase.DOWN, BrokerPhase.STARTING, BrokerPhase.READY, BrokerPhase.STOPPING
MY_CLAIM = Claim(ID, A, "instance of a", 1)
CLAIM_OF_B = Claim(ID, B, f"instance of {B}", 1)
LEASE_OF_B = Lease(B, f"instance of {B}", 1)
ALONE = View(frozenset({A}), frozenset({A}))
TOGETHER = View(ALL, ALL)
SEES_NOBODY = View(ALL, frozenset({A}))

POLICY = Policy(heartbeat_seconds=5.0, ttl_seconds=15.0)


def says(node: str, **changes: Any) -> Announcement:
    """A blank member that waits."""
    return replace(
        Announcement(node, f"instance of {node}", DiskKind.BLANK, BrokerPhase.DOWN, host=node), **as_read(changes)
    )


def member(node: str, listed: Iterable[str] = ALL, **changes: Any) -> Announcement:
    """A proven member of the cluster whose broker runs."""
    view = View(frozenset(listed), frozenset(listed))
    known = {"disk": DiskKind.DATA, "broker": BrokerPhase.READY, "cluster_id": ID, "mutual": True, "view": view}
    return says(node, **{**known, "listed": view.members, "epoch_high": 1, **changes})


def stored(*announced: Announcement, **changes: Any) -> StoreView:
    """A reading of Redis that holds these announcements."""
    return replace(StoreView(announcements={a.node: a for a in announced}, at=NOW), **changes)


def committed(*announced: Announcement, **changes: Any) -> StoreView:
    """A reading in which all three are registered members of the committed cluster."""
    known: dict[str, Any] = {
        "members": ALL,
        "master": B,
        "record": Record(ID, 1, B),
        "heartbeats": dict.fromkeys(ALL, 10.0),
        "epoch": 1,
        "roll_call_seconds": 100.0,
    }
    return stored(*(announced or (member(B), member(C))), **{**known, **changes})


def operation(kind: OperationKind, subject: str = A, **changes: Any) -> Operation:
    """An operation under way, asked for by an operator."""
    made = Operation("op-1", kind, subject, executor_of(kind, subject), "operator ann@host", 1, 0.0, 100.0)
    return replace(made, **changes)


def queue(name: str = "tasks", leader: str | None = A, members: Iterable[str] = ALL, **changes: Any) -> QueueFacts:
    """A quorum queue whose replicas are all there and caught up."""
    there = frozenset(members)
    made = QueueFacts("/fog", name, QueueKind.QUORUM, True, leader, there, there, there)
    return replace(made, **changes)


def report(*queues: QueueFacts, running: Iterable[str] = ALL, listed: Iterable[str] = ALL) -> QueueReport:
    """What one look found; nothing but a whole, balanced queue unless stated otherwise."""
    return measured(QueueReport(queues or (queue(),), frozenset(listed), frozenset(running)))


def measured(seen: QueueReport, sizes: Mapping[str, int] = {}, spare: Mapping[str, int] = {}) -> QueueReport:
    """With the disks of its running members: by default the replicas are empty, and each has a terabyte of its own."""

    def disk(node: str) -> MemberDisk:
        held = (queue for queue in seen.queues if node in queue.caught_up or node == queue.leader)
        return MemberDisk(spare.get(node, 2**40), node, {(q.vhost, q.name): sizes.get(q.name, 0) for q in held})

    return replace(seen, disks={node: disk(node) for node in seen.running})


def broker(phase: BrokerPhase, purpose: Purpose | None = None, **changes: Any) -> BrokerState:
    return replace(BrokerState(phase, NOW - 20.0, purpose, version="3.10.8"), **changes)


def observe(disk: Disk = BLANK, **changes: Any) -> Observation:
    """What a sees: a broker that is down and a readable, empty Redis, unless stated otherwise."""
    base = Observation(
        now=NOW,
        policy=POLICY,
        me=A,
        instance="instance of a",
        started_at=NOW - 30.0,
        disk=disk,
        broker=broker(BrokerPhase.DOWN),
        store=stored(),
        store_since=NOW - 30.0,
        steady_since=NOW - 30.0,
        host=A,
    )
    return replace(base, **changes)


def serving(**changes: Any) -> Observation:
    """A proven, registered member whose broker sees everybody."""
    base = observe(
        DATA,
        broker=broker(BrokerPhase.READY, Purpose.DATA, stamp="as configured"),
        store=committed(),
        view=View(ALL, ALL),
        was_registered=True,
        wanted_stamp="as configured",
        queues=report(),
        queues_at=NOW - 1.0,
        members_changed_at=NOW - 100.0,
    )
    return replace(base, **changes)


PAIR = View(frozenset({A, B}), frozenset({A, B}))
JOINED = says(B, disk=DiskKind.UNCOMMITTED, broker=READY, cluster_id=ID, view=PAIR)


def since(seconds: float | None, contents: BrokerContents | None = BrokerContents((), NOW)) -> Founding:  # noqa: B008
    """Of a founder whose broker holds its own alone: b announced itself; who did not is listed for so long."""
    return Founding(frozenset({(ID, B)}), None if seconds is None else NOW - seconds, contents=contents)


def founder(phase: BrokerPhase, **changes: Any) -> Observation:
    """The founder while its broker boots or runs, its claim standing."""
    known: dict[str, Any] = {"store": stored(says(B), claim=MY_CLAIM, master=A)}
    known["view"] = ALONE if phase is READY else None
    known |= {"founding": since(None)}
    return observe(FOUNDING, broker=broker(phase, Purpose.FOUND, cluster_id=ID), **{**known, **changes})


def founder_of_ours(**changes: Any) -> Any:
    return says(B, disk=DiskKind.UNCOMMITTED, broker=READY, cluster_id=ID, **changes)


def joiner(phase: BrokerPhase, **changes: Any) -> Observation:
    """A joiner while its broker boots or runs against b."""
    state = broker(phase, Purpose.JOIN, target=B, cluster_id=ID)
    return observe(**{"disk": JOINING, "broker": state, "store": committed(), **changes})


def stopping(kind: OperationKind | None = None, subject: str = A, **changes: Any) -> Observation:
    """A serving member that is asked to stop, while this operation is recorded."""
    under_way = operation(kind, subject) if kind is not None else None
    return serving(**{"stop_asked_at": NOW, "store": committed(operation=under_way), **changes})


GIVEN_UP = operation(OperationKind.RECOVER, consent=True, lost=frozenset({B, C}))
SILENT = Silence(frozenset({B, C}), NOW - 61.0, NOW - 1.0)


def recovering(
    phase: BrokerPhase, *done: str, record: Any = GIVEN_UP, disk: Disk = KNOWS_ALL, **changes: Any
) -> Observation:
    """A member whose majority is lost, and silent; the operator asked it to go on alone, and these steps are done."""
    known: dict[str, Any] = {"silence": SILENT, "view": SEES_NOBODY if phase is READY else None}
    known |= {"store": stored(operation=record), "handled": frozenset(done)}
    return observe(disk, broker=broker(phase, Purpose.DATA), **{**known, **changes})


def joinable(
    kind: OperationKind | None = OperationKind.JOIN, subject: str = A, ready: bool = True, **changes: Any
) -> Any:
    """A committed cluster of the two others, while this operation is recorded."""
    under_way = operation(kind, subject, ready=ready) if kind is not None else None
    members = member(B, {B, C}, **changes), member(C, {B, C})
    return committed(*members, members=frozenset({B, C}), operation=under_way)


def replaced(disk: Any, **changes: Any) -> Observation:
    """A member whose disk is gone while its replacement is under way; nobody lists it any more unless stated."""
    without_me = {"listed": frozenset({B, C}), "view": View(frozenset({B, C}), frozenset({B, C}))}
    under_way = operation(OperationKind.REPLACE, ready=changes.pop("ready", True))
    known = {"master": B, "members": frozenset({B, C}), "operation": under_way}
    store = committed(member(B, **without_me), member(C, **without_me), **known)
    return observe(disk, store=store, **changes)


FORGOTTEN = {
    "view": TOGETHER,
    "store": committed(member(B, {B, C}), member(C, {B, C})),
    "peer_views": {B: View(frozenset({B, C}), frozenset({B, C})), C: View(frozenset({B, C}), frozenset({B, C}))},
}
