"""What a supervisor announces: the runs with which all replicas were found, its troubles, and what it holds."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core.model import (
    Announcement,
    BrokerPhase,
    BrokerState,
    Decision,
    Disk,
    DiskKind,
    Exit,
    Lease,
    Marker,
    Observation,
    Policy,
    Stage,
    StoreView,
    View,
)
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.announcement import (
    brokers_to_ask,
    fully_replicated_with,
    held_operation,
    inspected_seconds,
    troubles,
)
from tests.support.builders import rule_builder as build

A, B, C = "rabbit@a", "rabbit@b", "rabbit@c"
ALL = frozenset({A, B, C})
MINE = Lease(A, "run of a", 3)
RUNS = frozenset({"run of a", "run of b", "run of c"})


def report(members: frozenset[str] = ALL, there: frozenset[str] = ALL) -> QueueReport:
    queue = QueueFacts("/fog", "tasks", QueueKind.QUORUM, True, A, members, there, there)
    return QueueReport((queue,), ALL, ALL)


def store(**changes: Any) -> StoreView:
    """All three registered and beating; the lease is mine."""
    said = {
        node: Announcement(node, f"run of {node[-1]}", DiskKind.DATA, BrokerPhase.READY, mutual=True) for node in ALL
    }
    beating = dict.fromkeys(ALL, 10.0)
    made = StoreView(members=ALL, heartbeats=beating, announcements=said, lease=MINE, master=A, at=100.0)
    return replace(made, **changes)


def observed(**changes: Any) -> Observation:
    """A look ten seconds ago, after the last change of the members, found everything where it belongs."""
    known: dict[str, Any] = {
        "store": store(),
        "view": View(ALL, ALL),
        "queues": report(),
        "queues_at": 90.0,
        "members_changed_at": 80.0,
        **changes,
    }
    disk = Disk(True, Marker("1" * 32, Stage.MEMBER, 1), 1)
    broker = BrokerState(BrokerPhase.READY, 50.0)
    return Observation(100.0, Policy(), A, "run of a", 0.0, disk, broker, **known)


def test_the_coordinator_names_the_runs_that_it_fully_replicated_with() -> None:
    """All members run, the look is newer than the last change: everybody's run is named."""
    assert fully_replicated_with(observed()) == RUNS


@pytest.mark.parametrize(
    "changes",
    [
        {"store": store(lease=Lease(B, "run of b", 3))},
        {"store": store(lease=None)},
        {"store": None},
        {"view": View(ALL, ALL - {C})},
        {"view": None},
        {"queues": None},
        {"queues_at": 79.0},
        {"queues": report(there=ALL - {C})},
        {"queues": report(members=ALL - {C}, there=ALL - {C})},
    ],
    ids=[
        *("another holds the lease", "nobody holds it", "no store", "a member is missed", "no view", "never looked"),
        *("the look is old", "a replica lags", "a replica is missing"),
    ],
)
def test_otherwise_nobody_is_named(changes: dict[str, Any]) -> None:
    """Whoever is not the coordinator, misses a member, or has no fresh look that found all replicas, says nothing."""
    assert fully_replicated_with(observed(**changes)) == frozenset()


SEEN = "cluster 4f1c was seen before: waiting"
EXIT = Exit(1, "no space left on the volume: /data")
TWICE = f"its broker exited 2 times, last: {EXIT.reason}"


@pytest.mark.parametrize(
    ("exits", "decision", "told"),
    [
        ((EXIT,), Decision(330, "broker ended", state="crashed"), ""),
        (
            (EXIT, EXIT),
            Decision(330, "broker ended", state="crashed"),
            TWICE,
        ),
        (
            (),
            Decision(495, SEEN, state="waiting", code=Code.FIXABLE),
            SEEN,
        ),
        ((), Decision(480, "cluster 4f1c exists: waiting for a proven master", state="waiting"), ""),
        ((), Decision(240, "waits for /fog memory to elect a leader", state="waiting"), ""),
        ((), Decision(640, "confirmed member", state="member"), ""),
    ],
)
def test_a_cause_with_a_known_fix_is_announced(exits: tuple[Exit, ...], decision: Decision, told: str) -> None:
    """One crash is no news; what does not end by itself reaches everybody's status."""
    o = observed()

    assert troubles(replace(o, broker=replace(o.broker, exits=exits)), decision, ()) == told


def test_the_age_of_the_last_look_is_never_told_too_young() -> None:
    """In steps of ten seconds: each change is written to Redis at once."""
    o = observed()
    ages = [inspected_seconds(replace(o, now=o.queues_at + age)) for age in (0.1, 10.0, 10.1, 59.0)]

    assert ages == [10, 10, 20, 60]
    assert inspected_seconds(replace(o, queues_at=0.0)) is None


JOIN = Operation("op-1", OperationKind.JOIN, A, A, "a", 3, 0.0, 60.0)
OTHER = replace(JOIN, id="op-2", subject=B, executor=B)


@pytest.mark.parametrize(
    ("phase", "busy", "left_open", "held"),
    [
        (BrokerPhase.STARTING, None, "", (replace(JOIN, seconds=860.0), 130.0)),
        (BrokerPhase.READY, "grow", "", (OTHER, 150.0)),
        (BrokerPhase.READY, None, "op-2", (OTHER, 150.0)),
        (BrokerPhase.READY, None, "", None),
    ],
    ids=["it joins under its own", "a long act runs", "its command may still run", "nothing of it is left"],
)
def test_an_operation_is_held_while_something_of_it_runs(
    phase: BrokerPhase, busy: str | None, left_open: str, held: tuple[Operation, float] | None
) -> None:
    """Whoever holds it writes it down again after a loss of Redis."""
    o = observed(store=store(operation=JOIN, operation_left_seconds=30.0), busy=busy)

    assert held_operation(replace(o, broker=BrokerState(phase)), (OTHER, 150.0), left_open) == held


@pytest.mark.parametrize("kind", [OperationKind.REBALANCE, OperationKind.JOIN])
def test_a_broker_that_boots_keeps_no_operation_but_its_own_join(kind: OperationKind) -> None:
    """Another one that has ended would come back with the next beat after a flush of Redis, and keep all waiting."""
    before = replace(JOIN, kind=kind, subject=A if kind is OperationKind.JOIN else ""), 150.0
    o = replace(observed(), broker=BrokerState(BrokerPhase.STARTING))

    assert held_operation(o, before, "") == (before if kind is OperationKind.JOIN else None)


@pytest.mark.parametrize(
    ("stage", "is_held"), [({"stop_prepared": True}, True), ({"stop_signalled": True}, True), ({}, False)]
)
def test_a_stop_is_held_while_the_broker_shuts_down(stage, is_held):
    held = replace(JOIN, kind=OperationKind.STOP), 150.0
    o = replace(observed(), broker=BrokerState(BrokerPhase.READY), stop_asked_at=98.0, **stage)

    assert held_operation(o, held) == (held if is_held else None)


def test_a_peer_that_says_it_boots_is_not_asked():
    peers = {build.B: "b:15672", build.C: "c:15672"}
    o = build.serving(store=build.committed(build.says(build.B, broker=BrokerPhase.STARTING)))
    o = o.but(disk=replace(o.disk, marker=replace(o.disk.marker, peers=tuple(peers.items()))))

    assert brokers_to_ask(o) == {build.C: "c:15672"}
    assert brokers_to_ask(o.but(store=None)) == peers


def test_peers_are_asked_directly_while_redis_is_silent() -> None:
    """And not while it says whom they list: each question costs them something."""
    known = ((A, "a:15672"), (B, "b:15672"), (C, "c:15672"))
    o = observed()
    o = replace(o, disk=replace(o.disk, marker=Marker("1" * 32, Stage.MEMBER, 1, peers=known)))
    listing = {node: replace(said, view=o.view) for node, said in store().announcements.items()}

    assert brokers_to_ask(replace(o, store=store(announcements=listing))) == {}
    assert brokers_to_ask(replace(o, store=None)) == dict(known[1:])
