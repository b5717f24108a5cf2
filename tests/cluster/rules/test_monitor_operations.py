"""The lease is held with a majority, and each operation is carried out once, and ended."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import View
from rmqcluster.cluster.core.operations import KINDS, OperationKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import MY_LEASE, WITHOUT_C, c_silent, holder, under_way
from tests.support.builders.rule_builder import (
    LEASE_OF_B,
    NOW,
    SEES_NOBODY,
    A,
    B,
    C,
    member,
    operation,
    queue,
    report,
    serving,
)


@pytest.mark.parametrize(
    "changes",
    [
        {"view": SEES_NOBODY},
        {"view": View(frozenset({A}), frozenset({A}))},
        {"stop_asked_at": NOW},
    ],
    ids=["minority", "alone", "stopping"],
)
def test_710_gives_the_lease_back(changes: dict[str, Any]) -> None:
    """710: a lease is kept only where my own broker sees a majority, and only by a proven member."""
    fires(710, replace(holder(), **changes), act.ReleaseLease)


def test_710_needs_a_registered_majority() -> None:
    """710: with too few re-registered nobody rules on anything (S12)."""
    fires(710, holder(members=frozenset({A}), heartbeats={A: 10.0}), act.ReleaseLease)


def test_720_is_no_monitor() -> None:
    """720: who cannot act and holds nothing does nothing."""
    fires(720, serving(view=None))


def test_730_leaves_it_to_the_holder() -> None:
    """730: one monitor acts."""
    fires(730, holder(lease=LEASE_OF_B))


def test_735_leaves_an_emptied_redis_to_the_last_holder() -> None:
    """735: a member that grows replicas for the cluster goes on alone: only who is at work takes the lease at once."""
    o = holder(lease=None, roll_call_seconds=6.0)

    fires(735, o)
    fires(740, replace(o, busy="grow"), act.TakeLease)
    fires(740, holder(lease=None, roll_call_seconds=6.1), act.TakeLease)
    assert decide(MONITOR_RULES, holder(roll_call_seconds=6.0)).rule > 740, "who has the lease does not wait"


def test_735_is_not_prolonged_without_end() -> None:
    """735: an intruder who spoils the roll call again and again must not keep the lease free."""
    o = holder(lease=None, roll_call_seconds=1.0)

    fires(735, replace(o, roll_calls=2))
    fires(740, replace(o, roll_calls=3), act.TakeLease)


def test_740_takes_a_free_lease() -> None:
    """740: the new epoch is above everything that any announced disk knows."""
    o = holder(announced=(member(B, epoch_high=7), member(C)), lease=None)

    assert fires(740, o, act.TakeLease).actions == (act.TakeLease(7),)


LATE = {"operation_read_late_seconds": 10.5}  # more than two heartbeats


@pytest.mark.parametrize("kind", [k for k in OperationKind if k is OperationKind.REJOIN or not KINDS[k].by_subject])
def test_741_refuses_what_it_read_late(kind: OperationKind) -> None:
    """741: what nobody has begun and nobody here knew of in time may be from an older copy of Redis: it is not done."""
    decision = fires(741, under_way(kind, C, **LATE), act.EndOperation)

    assert decision.actions[0].outcome == "refused"  # type: ignore[attr-defined]
    assert decision.actions[0].code == "late"
    assert decide(MONITOR_RULES, under_way(kind, C, operation_read_late_seconds=10.0)).rule != 741


def test_741_lets_go_on_what_was_begun() -> None:
    """741: what somebody carries out, I included, is his to end; what I began before a restart may have been done."""
    assert decide(MONITOR_RULES, under_way(OperationKind.FORGET, C, record={"executor": B}, **LATE)).rule != 741
    assert decide(MONITOR_RULES, under_way(OperationKind.REPLACE, C, record={"ready": True}, **LATE)).rule != 741
    assert decide(MONITOR_RULES, under_way(OperationKind.FORGET, C, handled=frozenset({"op-1"}), **LATE)).rule != 741
    fires(741, under_way(OperationKind.FORGET, C, record={"executor": A}, **LATE), act.EndOperation)


def test_745_writes_its_epoch_down_first() -> None:
    """745: an epoch that is used is on the holder's disk."""
    o = holder(lease=replace(MY_LEASE, epoch=4))

    assert fires(745, o, act.RaiseEpoch).actions == (act.RaiseEpoch(4),)


def test_746_moves_the_label_for_a_person() -> None:
    """746: failover: the label goes to whom was asked for, else to another proven member."""
    assert fires(746, under_way(OperationKind.FAILOVER), act.SetMaster).actions[0].node == B  # type: ignore[attr-defined]
    to_c = under_way(OperationKind.FAILOVER, record={"target": C})
    assert fires(746, to_c, act.SetMaster).actions[0].node == C  # type: ignore[attr-defined]


def test_746_ends_what_was_done_already() -> None:
    """746: the label is with whom was asked for, and the word that it was moved got lost."""
    decision = fires(746, under_way(OperationKind.FAILOVER, record={"target": A}), act.EndOperation)

    assert decision.actions[0].outcome == "done"  # type: ignore[attr-defined]


def test_746_refuses_who_is_no_candidate() -> None:
    """746: a label never goes to somebody who is not proven: the record ends as refused."""
    decision = fires(746, under_way(OperationKind.FAILOVER, record={"target": "rabbit@d"}), act.EndOperation)

    assert decision.actions[0].outcome == "refused"  # type: ignore[attr-defined]


@pytest.mark.parametrize("kind", [OperationKind.FORGET, OperationKind.REPLACE, OperationKind.GROW])
def test_747_the_coordinator_performs_once(kind: OperationKind) -> None:
    """747: what was recorded for the cluster is carried out by one, and once; a pause does not stop an operator."""
    o = under_way(kind, C)

    assert fires(747, o, act.Perform).actions == (act.Perform(operation(kind, C), 1),)
    assert o.store is not None
    fires(747, replace(o, store=replace(o.store, paused="night")), act.Perform)
    assert decide(MONITOR_RULES, replace(o, handled=frozenset({"op-1"}))).rule != 747
    assert decide(MONITOR_RULES, replace(o, busy="look")).rule != 747


def test_747_leaves_alone_what_is_the_subjects() -> None:
    """747: a drain is done by its subject's supervisor."""
    fires(990, under_way(OperationKind.DRAIN, C))


def test_747_goes_on_with_what_it_began_in_a_former_life() -> None:
    """747: who was killed in the middle carries out again what the record says is its own; nobody else does."""
    fires(747, under_way(OperationKind.GROW, record={"executor": A}), act.Perform)
    fires(990, under_way(OperationKind.GROW, record={"executor": B}))
    assert decide(MONITOR_RULES, under_way(OperationKind.REPLACE, C, record={"executor": A, "ready": True})).rule != 747


def test_748_a_join_ends_when_its_subject_is_caught_up() -> None:
    """748: registered, running and every queue whole: the record ends."""
    o = under_way(OperationKind.JOIN, C, record={"ready": True})

    assert fires(748, o, act.EndOperation).actions[0].outcome == "done"  # type: ignore[attr-defined]


@pytest.mark.parametrize("kind", [OperationKind.JOIN, OperationKind.REJOIN])
def test_749_reads_the_queues_before_anybody_joins(kind: OperationKind) -> None:
    """749: whether a queue lists the name of who joins is read once for each join (S4)."""
    asked = under_way(kind, "rabbit@d")

    fires(749, asked, act.Perform)
    assert decide(MONITOR_RULES, replace(asked, handled=frozenset({"op-1"}))).rule != 749
    assert decide(MONITOR_RULES, under_way(kind, "rabbit@d", record={"ready": True})).rule != 749


def test_750_grows_the_replicas_of_who_joined() -> None:
    """750: they belong to the operation that is under way, once its subject runs as a member."""
    o = replace(under_way(OperationKind.JOIN, C, record={"ready": True}), queues=report(queue(members={A, B})))

    assert fires(750, o, act.Perform).actions[0].part == 2  # type: ignore[attr-defined]
    assert decide(MONITOR_RULES, replace(o, act_failed_at=NOW - 1.0)).rule != 750
    assert decide(MONITOR_RULES, replace(o, view=WITHOUT_C)).rule != 750


@pytest.mark.parametrize(
    "changes",
    [
        {"queues": report(queue(caught_up=frozenset({A, B})))},
        {"queues_at": NOW - 101.0},
    ],
    ids=["behind", "not looked since"],
)
def test_755_looks_until_the_join_is_complete(changes: dict[str, Any]) -> None:
    """755: a look right after the last one would say the same; after a while it is taken again."""
    o = replace(under_way(OperationKind.JOIN, C, record={"ready": True}), **{"queues_at": NOW - 60.0, **changes})

    fires(755, o, act.Inspect)


def test_760_pause_stops_acts() -> None:
    """760: an operator asked for no automatic act."""
    fires(760, replace(c_silent(), store=replace(c_silent().store, paused="maintenance")))  # type: ignore[type-var]
