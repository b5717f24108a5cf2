"""Labels move, disks are replaced and queues are cared for with evidence, and only under the lease."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import BrokerPhase, ChangeNote, DiskKind, Purpose, Record, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import (
    LEANING,
    MY_LEASE,
    WITHOUT_C,
    c_silent,
    c_wiped,
    holder,
    unprovisioned,
)
from tests.support.builders.rule_builder import (
    ALL,
    DATA,
    ID,
    NOW,
    OTHER_ID,
    A,
    B,
    C,
    broker,
    committed,
    member,
    operation,
    queue,
    report,
    says,
)


@pytest.mark.parametrize("record", [None, Record(OTHER_ID, 9, C)])
def test_810_rebuilds_the_record(record: Record | None) -> None:
    """810: the record that my confirmed majority carries outranks what Redis holds or lost."""
    decision = fires(810, holder(record=record), act.RestoreRecord)

    assert decision.actions == (act.RestoreRecord(ID, 1, record.cluster_id if record else None),)


def test_820_suspects_the_store() -> None:
    """820: everyone silent at once is a faulty Redis, not a dead cluster."""
    o = holder(members=frozenset({A, B, C, "rabbit@d", "rabbit@e"}), heartbeats={A: 10.0})
    four = replace(o, policy=replace(o.policy, size=1))

    fires(820, four)


def test_830_a_recovered_member_lays_the_others_off() -> None:
    """830: who continues alone at the operator's request is not told by the silence of those who were given up."""
    assert DATA.marker is not None
    alone = View(frozenset({A}), frozenset({A}))
    o = holder(alone, (says(B),), heartbeats={A: 9.0}, record=Record(ID, 1, A))
    proven = replace(o, disk=replace(DATA, marker=replace(DATA.marker, members=(A,))))

    assert fires(830, proven, act.RemoveMember, act.RemoveMember).rule == 830
    fires(710, o, act.ReleaseLease)


def test_830_removes_who_is_gone() -> None:
    """830: no heartbeat, and the brokers of a majority miss it: out of the members, by lease and epoch."""
    decision = fires(830, c_silent(), act.RemoveMember)

    assert decision.actions[0].node == C  # type: ignore[attr-defined]
    assert decision.actions[0].epoch == 1  # type: ignore[attr-defined]


@pytest.mark.parametrize("steady_since", [None, NOW - 19.0])
def test_830_judges_nobody_before_a_ttl_of_replies(steady_since: float | None) -> None:
    """830: less than a TTL and a heartbeat of timely replies is no evidence (S7)."""
    fires(990, replace(c_silent(), steady_since=steady_since))


def test_830_a_minority_is_no_evidence() -> None:
    """830: a broker that sees nobody misses everybody: its word judges no member (S7)."""
    o = holder(WITHOUT_C, (member(B, view=View(ALL, frozenset({B}))),), heartbeats={A: 10.0, B: 10.0})

    fires(840, o, act.Report)


def test_840_marks_whose_broker_runs() -> None:
    """840: without a heartbeat but seen by the brokers: reported, never removed."""
    fires(840, c_silent(view=View(ALL, ALL)), act.Report)


def test_840_reports_once() -> None:
    """840: a member that was marked is not marked again."""
    fires(990, replace(c_silent(view=View(ALL, ALL)), suspects=frozenset({C})))


@pytest.mark.parametrize("announced", [(member(B),), (member(B), member(C, broker=BrokerPhase.DOWN))])
def test_850_elects_a_proven_member(announced: tuple[Any, ...]) -> None:
    """850: the master left, or its own supervisor says that its broker is down: the first proven member follows."""
    o = holder(announced=announced, master=C, members=ALL if len(announced) == 2 else frozenset({A, B}))

    assert fires(850, o, act.SetMaster).actions[0].node == A  # type: ignore[attr-defined]


def test_850_does_not_replace_a_master_by_itself():
    twin = member(A, broker=BrokerPhase.DOWN)
    o = holder(announced=(twin, member(B), member(C)), master=A)

    assert fires(850, o, act.SetMaster).actions[0].node == B


def test_850_elects_nobody_whom_it_does_not_see() -> None:
    """850: a candidate's broker has to run as my broker sees it."""
    o = holder(View(ALL, frozenset({B, C})), master=None)

    assert fires(850, o, act.SetMaster).actions[0].node == B  # type: ignore[attr-defined]


def test_850_leaves_a_master_whom_all_peers_miss() -> None:
    """850: a master whom every other member's broker has missed for a heartbeat cannot be joined."""
    o = holder(WITHOUT_C, (member(B, view=WITHOUT_C), member(C)), master=C)

    fires(990, replace(o, missed_since={C: NOW - 4.9}))
    assert fires(850, replace(o, missed_since={C: NOW - 5.0}), act.SetMaster).actions[0].node == A  # type: ignore[attr-defined]


def test_850_one_blind_peer_is_no_evidence() -> None:
    """850: a master that another member still sees stays."""
    o = holder(WITHOUT_C, (member(B), member(C)), master=C)

    fires(990, replace(o, missed_since={C: NOW - 60.0}))


def test_850_a_member_in_maintenance_is_no_master() -> None:
    """850: the label leaves a drained member and goes to none."""
    o = holder(announced=(member(B, drained=True), member(C)), master=B)

    assert fires(850, o, act.SetMaster).actions[0].node == A  # type: ignore[attr-defined]
    assert fires(850, replace(o, drained=True), act.SetMaster).actions[0].node == C  # type: ignore[attr-defined]


def test_860_provisions_when_all_are_here() -> None:
    """860: accounts and topology go into the committed cluster, by the holder of the lease."""
    assert fires(860, unprovisioned(), act.Provision).actions == (act.Provision(1, ID),)


@pytest.mark.parametrize(
    "changes", [{"busy": "provision"}, {"provision_failed_at": NOW - 19.0}, {"wanted_stamp": None}]
)
def test_860_not_twice_at_once(changes: dict[str, Any]) -> None:
    """860: not while it runs, not right after a failure, not when nothing is configured."""
    fires(990, unprovisioned(**changes))


def test_860_a_deleted_queue_is_provisioned_again() -> None:
    """860: the stamp alone does not tell that what was brought in is still there."""
    o = replace(unprovisioned(), broker=broker(BrokerPhase.READY, Purpose.DATA, stamp="as configured"))

    fires(860, replace(o, queues=replace(report(), absent=("/fog tasks.normal",))), act.Provision)
    fires(990, replace(o, queues=report()))


def test_860_does_not_wait_for_a_lost_disk() -> None:
    """860: a member without its disk waits for a queue inspection, which comes after provisioning."""
    announced = (member(B, wanted="as configured", view=WITHOUT_C), says(C))
    two = committed(*announced, lease=MY_LEASE, master=A, members=frozenset({A, B}), heartbeats={A: 9.0, B: 9.0})

    fires(860, unprovisioned(lease_since=NOW - 20.0, store=two, view=WITHOUT_C), act.Provision)


def test_872_the_queues_are_inspected_all_the_time() -> None:
    """872: status calls nothing healthy that was seen a minute ago, also while some other act fails repeatedly."""
    fires(872, replace(holder(), queues_at=NOW - 30.0), act.Inspect)
    fires(872, replace(holder(), queues_at=NOW - 31.0, act_failed_at=NOW - 31.0, failures=9), act.Inspect)
    fires(990, replace(holder(), queues_at=NOW - 29.0))


def test_872_looks_for_a_wiped_member_before_anything_is_provisioned() -> None:
    """872: a wiped member waits for a look, and provisioning for the member: without the look both wait in vain."""
    fresh = broker(BrokerPhase.READY, Purpose.DATA, stamp="")
    o = c_wiped(broker=fresh, queues=None, lease_since=NOW - 5.0)

    fires(872, o, act.Inspect)
    fires(876, replace(o, queues=report(running={A, B})), act.StartOperation)


def test_872_looks_after_members_changed() -> None:
    """872: the queues are inspected when the members changed, and then no more once all is whole."""
    fires(872, replace(holder(), members_changed_at=NOW - 0.5), act.Inspect)
    fires(990, holder())


@pytest.mark.parametrize("changes", [{"busy": "look"}, {"act_failed_at": NOW - 9.0}])
def test_872_not_while_busy_nor_after_a_failure(changes: dict[str, Any]) -> None:
    """872: one long act at a time, and a pause after one that failed."""
    fires(990, replace(holder(), members_changed_at=NOW - 0.5, **changes))


def test_872_looks_less_often_the_longer_it_lasts() -> None:
    """872: what stays unfinished costs less and less."""
    behind = report(queue(caught_up=frozenset({A, B})))
    o = replace(holder(), queues=behind, queues_at=NOW - 24.9)

    fires(990, o)
    fires(872, replace(o, queues_at=NOW - 25.0), act.Inspect)


@pytest.mark.parametrize("disk", [{}, {"disk": DiskKind.AMNESIC, "cluster_id": ID}])
def test_876_replaces_a_wiped_member(disk: dict[str, Any]) -> None:
    """876: same host, no sole copy, every queue keeps its majority on caught-up members: it is replaced (S4)."""
    started = fires(876, c_wiped(said=disk), act.StartOperation).actions[0]

    assert isinstance(started, act.StartOperation)
    assert (started.kind, started.subject, started.executor, started.epoch) == (OperationKind.REPLACE, C, "", 1)
    assert not started.consent


OBSTACLES = {
    "another host": {"said": {"host": "elsewhere"}},
    "no host known": {"said": {"host": None}},
    "classic queue": {"queues": report(QueueFacts("/fog", "mail", QueueKind.CLASSIC, True, C), running={A, B})},
    "sole replica": {"queues": report(queue(members={C}, leader=None), running={A, B})},
    "not caught up": {"queues": report(queue(caught_up=frozenset({A})), running={A, B})},
    "no majority left": {"queues": report(queue(online=frozenset({A})), running={A, B})},
    "replicas of others missing": {"queues": report(queue("t", A, {A}), running={A, B})},
    "not looked": {"queues": None},
    "its broker runs": {"said": {"broker": BrokerPhase.STARTING}},
    "a join cut short": {"said": {"cluster_id": ID}, "queues": report(queue(members={A, B}), running={A, B})},
    "a disk with data": {"said": {"disk": DiskKind.DATA}},
    "redis just came": {"steady_since": NOW - 1.0},
    "busy": {"busy": "look"},
    "failed lately": {"act_failed_at": NOW - 1.0},
}


@pytest.mark.parametrize("changes", OBSTACLES.values(), ids=OBSTACLES)
def test_876_is_held_back(changes: dict[str, Any]) -> None:
    """876: each of these alone keeps a wiped member from being forgotten (S4)."""
    decision = decide(MONITOR_RULES, c_wiped(**changes))

    assert not any(isinstance(a, act.StartOperation) and a.kind is OperationKind.REPLACE for a in decision.actions)


def test_876_waits_for_the_dead_brokers_heartbeat_to_expire():
    """876: the executor would refuse, and the next try would have to wait."""
    o = c_wiped()
    o = replace(o, store=replace(o.store, heartbeats={**o.store.heartbeats, C: 1.0}))

    assert decide(MONITOR_RULES, o).rule != 876


@pytest.mark.parametrize(("generation", "is_replaced"), [(59, True), (60, False)])
def test_876_tells_an_old_marker_from_an_interrupted_join_even_without_replicas(generation, is_replaced):
    o = c_wiped(said={"cluster_id": ID, "generation": generation}, queues=report(queue(members={A, B}), running={A, B}))
    o = o.but(store=replace(o.store, generations={C: 60}))

    assert (decide(MONITOR_RULES, o).rule == 876) is is_replaced


def test_876_one_at_a_time() -> None:
    """876: nothing begins while anything else is under way (S5)."""
    o = c_wiped()
    assert o.store is not None
    o = replace(o, store=replace(o.store, operation=operation(OperationKind.STOP, B)))

    assert decide(MONITOR_RULES, o).actions == ()


def test_878_grows_what_is_missing() -> None:
    """878: replicas that running members should have are added, as one operation."""
    o = replace(holder(), queues=report(queue(members={A, B})))

    assert fires(878, o, act.StartOperation).actions[0].kind is OperationKind.GROW  # type: ignore[attr-defined]


def test_878_a_deliberate_single_replica_stays_one() -> None:
    """878: a queue's own target counts, not the default."""
    fires(990, replace(holder(), queues=report(queue(members={A}, declared_target=1))))


def test_878_not_during_an_alarm() -> None:
    """878: an alarm is not a death: nothing is added while it lasts."""
    o = holder(View(ALL, ALL, ("disk rabbit@b",)))

    fires(990, replace(o, queues=report(queue(members={A, B}))))


def test_880_spreads_leaders_once_quiet() -> None:
    """880: after the settle time, with everybody caught up, the leaders are spread."""
    o = replace(holder(), queues=LEANING)

    assert fires(880, o, act.StartOperation).actions[0].kind is OperationKind.REBALANCE  # type: ignore[attr-defined]
    fires(990, replace(o, rebalanced_at=NOW - 1.0))
    fires(990, replace(o, store=replace(o.store, change=ChangeNote("make up"))))


@pytest.mark.parametrize(
    ("grace_seconds", "lasted", "ago", "rule"),
    [(15, 8, 59, 990), (15, 8, 60, 880), (15, 15, 10, 880), (1.5, 1, 10, 880)],
)
def test_880_waits_longer_after_a_stall(grace_seconds: float, lasted: float, ago: float, rule: int) -> None:
    """880: a member that has stalled may do so again. A silence of a whole grace period was a loss."""
    o = replace(holder(), queues=LEANING, last_silence=(NOW - ago - lasted, NOW - ago))

    assert decide(MONITOR_RULES, o.but(policy=replace(o.policy, grace_seconds=grace_seconds))).rule == rule


@pytest.mark.parametrize(
    ("changed", "spread", "again"), [(110, 61, 880), (110, 59, 990), (1500, 601, 880), (1500, 599, 990)]
)
def test_880_tries_again_and_ever_more_rarely(changed: float, spread: float, again: int) -> None:
    """880: a cut keeps leaders where they are, and a restart that nobody read of moves them: a later look finds it."""
    o = replace(holder(), queues=LEANING, members_changed_at=NOW - changed, rebalanced_at=NOW - spread)

    assert decide(MONITOR_RULES, o.but(first_rebalanced_at=NOW - changed)).rule == again


@pytest.mark.parametrize(
    "changes",
    [
        {"members_changed_at": NOW - 9.9},
        {"view": View(ALL, ALL, ("memory rabbit@b",))},
        {"drained": True},
        {"view": WITHOUT_C},
        {"queues": report(*LEANING.queues, queue("four", caught_up=frozenset({A, B})))},
    ],
    ids=["settling", "alarm", "maintenance", "one is missed", "one is behind"],
)
def test_880_waits(changes: dict[str, Any]) -> None:
    """880: not while members settle, an alarm lasts, somebody is in maintenance, missed, or behind (E9)."""
    fires(990, replace(holder(), **{"queues": LEANING, **changes}))


def test_885_tells_who_is_configured_unlike() -> None:
    """885: members with other accounts would undo each other's provisioning: named, and nothing is written."""
    store = committed(member(B, wanted="else"), member(C, wanted="as configured"), lease=MY_LEASE, master=A)

    assert B in fires(885, unprovisioned(store=store)).reason


def test_887_waits_for_who_is_on_its_way() -> None:
    """887: queues get all their replicas when the joiners that are visibly coming are waited for."""
    o = unprovisioned(lease_since=NOW - 20.0)
    announced = (member(B, wanted="as configured"), says(C, disk=DiskKind.UNCOMMITTED))
    two = committed(*announced, lease=MY_LEASE, master=A, members=frozenset({A, B}), heartbeats={A: 9.0, B: 9.0})

    fires(887, replace(o, store=two))
    fires(860, replace(o, store=two, lease_since=NOW - 60.0), act.Provision)


def test_990_rests() -> None:
    """990: nothing to do."""
    fires(990, holder())


def test_880_takes_a_long_copy_for_no_failed_attempt():
    o = replace(holder(), queues=LEANING, members_changed_at=NOW - 900.0, rebalanced_at=NOW - 60.0)

    fires(880, replace(o, first_rebalanced_at=NOW - 60.0), act.StartOperation)
    fires(990, replace(o, first_rebalanced_at=NOW - 300.0))
