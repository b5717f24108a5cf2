"""The lease is held with a majority, and each operation is carried out once, and ended."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import DiskKind, Observation, View
from rmqcluster.cluster.core.operations import KINDS, Operation, OperationKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import MY_LEASE, WITHOUT_C, c_silent, c_wiped, holder, under_way
from tests.support.builders.rule_builder import (
    ALL,
    ID,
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


def test_705_ends_what_it_will_not_go_on_with() -> None:
    """705: it began it, and was restarted or lost the lease: the record would only keep everything else waiting."""
    begun = {"operation": operation(OperationKind.GROW, "", executor=A)}

    undone = holder(lease=LEASE_OF_B, **begun)
    assert fires(705, undone, act.EndOperation).actions[0].outcome == "failed"  # type: ignore[attr-defined]
    fires(730, replace(undone, handled=frozenset({"op-1"})))
    fires(730, replace(undone, busy="grow"))
    fires(747, holder(**begun), act.Perform)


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


def stranded(record: Operation, age_seconds: float = 0.0, **store: Any) -> Observation:
    """A member without a majority reads this record, and nobody holds the lease."""
    return holder(SEES_NOBODY, **{"lease": None, "operation": record, "operation_age_seconds": age_seconds, **store})


@pytest.mark.parametrize("kind", [OperationKind.REBALANCE, OperationKind.GROW, OperationKind.REPLACE])
def test_715_refuses_the_request_of_a_former_holder(kind: OperationKind) -> None:
    """715: only while nobody has claimed it, and nobody holds the lease."""
    request = operation(kind, C, why="it was due")

    assert fires(715, stranded(request), act.EndOperation).actions[0].outcome == "refused"
    fires(720, stranded(request, lease=LEASE_OF_B))
    fires(720, stranded(replace(request, executor=B), 90.0))


def test_715_gives_an_operators_request_a_minute() -> None:
    """715: the lease may only be moving, and nobody would repeat the request."""
    request = operation(OperationKind.FORGET, C)

    fires(720, stranded(request, 59.0))
    fires(715, stranded(request, 60.0), act.EndOperation)


def test_715_leaves_alone_what_needs_no_lease() -> None:
    """715: a conversion names no executor either, but its command is at work."""
    fires(720, stranded(operation(OperationKind.CONVERT, "", why="/fog"), 90.0))


def test_715_is_not_for_a_member_that_can_take_the_lease() -> None:
    """715: such a member carries the request out instead."""
    fires(740, holder(lease=None, operation=operation(OperationKind.GROW, "", why="it was due")), act.TakeLease)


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


def test_742_ends_what_a_lost_member_had_begun() -> None:
    """742: after a minute without heartbeat and broker; one that only hangs until then continues its command."""
    begun = operation(OperationKind.GROW, "", executor=C)

    def gone(began: Operation, seconds: float = 60.0, view: View = WITHOUT_C) -> Observation:
        silent = c_silent(operation=began, members=frozenset({A, B}), view=view)
        return replace(silent, missed_since={C: NOW - seconds})

    assert fires(742, gone(begun), act.EndOperation).actions[0].outcome == "failed"  # type: ignore[attr-defined]
    fires(742, gone(operation(OperationKind.REVIVE, C)), act.EndOperation)
    for other in (
        gone(operation(OperationKind.STOP, C)),
        gone(operation(OperationKind.JOIN, C)),
        gone(begun, seconds=59.0),
        gone(begun, view=View(ALL, ALL)),
        gone(replace(begun, executor=B)),
    ):
        assert decide(MONITOR_RULES, other).rule != 742


def test_743_a_join_under_a_listed_name_ends() -> None:
    """743: its broker is down, its disk blank, and queues list it, a member or not: it is replaced instead (S4)."""
    joining = {"operation": operation(OperationKind.JOIN, C)}
    cut_short = c_wiped(said={"cluster_id": ID})
    assert cut_short.store is not None
    o = replace(cut_short, store=replace(cut_short.store, **joining))

    assert fires(743, o, act.EndOperation).actions[0].outcome == "refused"  # type: ignore[attr-defined]
    let_in = replace(cut_short.store, operation=operation(OperationKind.JOIN, C, ready=True))
    assert decide(MONITOR_RULES, replace(o, store=let_in)).rule != 743
    fires(876, cut_short, act.StartOperation)
    assert decide(MONITOR_RULES, replace(o, queues=report(queue(members={A, B}), running={A, B}))).rule != 743


def test_743_refuses_unfinished_data_only_once_its_node_is_forgotten() -> None:
    """743: while the cluster lists the node, that data may be the replicas that its queues count on."""
    o = c_wiped(said={"disk": DiskKind.UNCOMMITTED})
    asking = replace(o, store=replace(o.store, operation=operation(OperationKind.JOIN, C)))
    without_it = View(frozenset({A, B}), frozenset({A, B}))

    assert decide(MONITOR_RULES, asking).rule != 743
    fires(743, replace(asking, view=without_it), act.EndOperation)
    assert all(decide(MONITOR_RULES, replace(o, view=view)).rule != 876 for view in (o.view, without_it))


def test_743_a_join_ends_with_the_disk_of_who_was_let_in() -> None:
    """743: a member for a moment, now blank again: nobody would end its join, and nothing else may begin meanwhile."""
    wiped = c_wiped()
    assert wiped.store is not None
    o = replace(wiped, store=replace(wiped.store, operation=operation(OperationKind.JOIN, C, ready=True)))

    assert fires(743, replace(o, missed_since={C: NOW - 20.0}), act.EndOperation)
    for missed in ({C: NOW - 19.0}, {}):  # what it announced may be older than its boot
        assert decide(MONITOR_RULES, replace(o, missed_since=missed)).rule != 743
    growing = replace(o.store, operation=replace(o.store.operation, grower=B))
    assert decide(MONITOR_RULES, o.but(store=growing, missed_since={C: NOW - 20.0})).rule != 743


@pytest.mark.parametrize("said", [{}, {"disk": DiskKind.DATA, "damage": "a table is damaged"}], ids=["wiped", "held"])
def test_751_a_replacement_ends_if_the_new_member_loses_its_data_too(said) -> None:
    def replacing(missed_seconds, ready=True, grower=""):
        o = c_wiped(said=said)
        record = operation(OperationKind.REPLACE, C, executor=B, ready=ready, grower=grower)
        return o.but(
            store=replace(o.store, operation=record, operation_age_seconds=60.0), missed_since={C: NOW - missed_seconds}
        )

    assert fires(751, replacing(20.0), act.EndOperation).actions[0].outcome == "failed"
    for other in (replacing(19.0), replacing(61.0), replacing(20.0, ready=False), replacing(20.0, grower=B)):
        assert decide(MONITOR_RULES, other).rule != 751


def test_744_ends_what_a_member_without_its_disk_had_begun() -> None:
    """744: it cannot finish it, and its replacement must not wait for the deadline; a join begins with a blank disk."""
    wiped = c_wiped()
    assert wiped.store is not None

    def with_record(kind: OperationKind, executor: str) -> Observation:
        begun = operation(kind, "" if kind is OperationKind.GROW else executor, executor=executor)
        return replace(wiped, store=replace(wiped.store, operation=begun))

    for kind in (OperationKind.REVIVE, OperationKind.STOP, OperationKind.GROW):
        fires(744, with_record(kind, C), act.EndOperation)
    for other in (
        with_record(OperationKind.JOIN, C),
        with_record(OperationKind.ACCEPT, C),
        with_record(OperationKind.GROW, B),
    ):
        assert decide(MONITOR_RULES, other).rule != 744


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
