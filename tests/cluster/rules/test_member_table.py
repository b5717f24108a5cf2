"""The member's table as a whole: every row has a test, and nothing ever founds or destroys blindly."""

from dataclasses import replace
from itertools import product
from pathlib import Path

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, JoinMode, NameOwner, Observation, Purpose, Record, View
from rmqcluster.cluster.rules.engine import check, decide, render
from rmqcluster.cluster.rules.tables import MEMBER_RULES, MONITOR_RULES, SUCCESSORS, render_tables
from tests.cluster.rules.rule_checks import rows_tested
from tests.support.builders.rule_builder import (
    ALONE,
    AMNESIC,
    BLANK,
    CLAIM_OF_B,
    DATA,
    DOWN,
    FOUNDING,
    HALF_JOINED,
    ID,
    JOINED,
    JOINING,
    MY_CLAIM,
    NOW,
    OTHER_ID,
    PAIR,
    POLICY,
    READY,
    RENAMED,
    STARTING,
    TOGETHER,
    UNMARKED,
    A,
    B,
    C,
    broker,
    committed,
    founder,
    founder_of_ours,
    joiner,
    member,
    observe,
    says,
    stored,
)


def test_every_row_has_a_test() -> None:
    """Every rule has a test."""
    named = rows_tested(Path(__file__).parent.glob("test_member_*.py"))

    assert named == {rule.number for rule in MEMBER_RULES}


def test_the_table_is_well_formed() -> None:
    """Numbers rise, every row has a reason, the last one holds always, and it can be printed."""
    assert check(MEMBER_RULES) == []
    assert all(str(rule.number) in render("table", MEMBER_RULES) for rule in MEMBER_RULES)


DISKS = (BLANK, DATA, AMNESIC, UNMARKED, FOUNDING, JOINING, HALF_JOINED, RENAMED)
STORES = (
    None,
    stored(),
    stored(says(B)),
    stored(says(B), says(C)),
    stored(says(B), claim=MY_CLAIM),
    stored(founder_of_ours(), claim=CLAIM_OF_B, master=B),
    stored(says(B), record=Record(ID, 1, B)),
    stored(says(B), record=Record(OTHER_ID, 1, B)),
    stored(says(B), says(C, disk=DiskKind.AMNESIC, cluster_id=ID)),
    stored(member(B, mutual=None), says(C)),
    stored(says(B), owner=NameOwner("another", 3)),
    committed(),
    committed(member(B, {B, C}), member(C, {B, C})),
    committed(member(B, cluster_id=OTHER_ID), member(C, cluster_id=OTHER_ID)),
)
VIEWS = (None, ALONE, TOGETHER)


def small_space() -> list[Observation]:
    """Every combination of the conditions that matter, possible or not."""
    found = []
    for disk, phase, purpose, store in product(DISKS, BrokerPhase, (None, *Purpose), STORES):
        target = B if purpose is Purpose.JOIN else None
        for view, stop in product(VIEWS if phase is READY else (None,), (None, NOW - 1.0)):
            state = broker(phase, purpose, target=target, broker_cluster_id="rabbitmq's own id")
            found.append(observe(disk, broker=state, store=store, view=view, stop_asked_at=stop))
    by_command = replace(POLICY, join=JoinMode.RABBITMQCTL)
    without_me = View(frozenset({B, C}), frozenset({B, C}))
    for seldom in (
        founder(READY, view=PAIR),
        joiner(READY, view=ALONE, policy=by_command),
        observe(DATA, broker=broker(STARTING, Purpose.DATA), peer_views={B: without_me, C: without_me}),
    ):
        stores = (*STORES, stored(JOINED, claim=MY_CLAIM, master=A))
        found += [replace(seldom, disk=disk, store=store) for disk, store in product(DISKS, stores)]
    return found


def test_exhaustive_small_space() -> None:
    """Every observation has a decision; none founds, empties, kills or acts blindly where it must not (S1-S3, S10)."""
    seen = set[type]()
    sacred = (DiskKind.DATA, DiskKind.UNMARKED, DiskKind.AMNESIC, DiskKind.RENAMED)
    for o in small_space():
        decision = decide(MEMBER_RULES, o)
        kinds = {type(a) for a in decision.actions}
        seen |= kinds
        starts = [a for a in decision.actions if isinstance(a, act.StartBroker)]

        assert decision.reason, o
        assert decision.held is None or decision.held.do, o
        if act.ClaimFounding in kinds:
            assert o.store is not None, o
            assert o.store.record is None, o
            assert not e.identities(o), o
            assert len(e.blank_announcements(o)) >= o.policy.majority, o
        for start in starts:
            assert o.broker.phase is DOWN, o
            assert not (start.fresh and o.disk.kind in sacred), o
            assert start.fresh or o.disk.has_data, o
            assert start.target != o.me, o
        if o.store is None:
            assert all(s.purpose is Purpose.DATA for s in starts), o
            assert not kinds & {act.ClaimFounding, act.CommitFounding, act.WriteMarker, act.JoinByCommand}, o
        if o.disk.kind in sacred and o.stop_asked_at is None:
            assert act.KillBroker not in kinds, o
            if act.StopBroker in kinds:
                assert o.broker.phase is STARTING, o
                assert e.majority_cluster_id(o) != o.disk.cluster_id or e.unlisted_by(o), o
    assert {act.ClaimFounding, act.CommitFounding, act.WriteMarker, act.JoinByCommand, act.StopBroker} <= seen


def test_a_retired_number_is_explained_and_never_used_again():
    in_use = {rule.number for rule in (*MEMBER_RULES, *MONITOR_RULES)}
    retired = [number for numbers in SUCCESSORS.values() for number in numbers]

    assert SUCCESSORS.keys() <= in_use
    assert in_use.isdisjoint(retired)
    assert "465, 467: now 460" in render_tables()


def test_the_supervisor_ticks_less_often_only_once_its_broker_has_booted():
    decisions = [(o, decide(MEMBER_RULES, o)) for o in small_space()]
    settled = [o for o, decision in decisions if decision.is_settled]

    assert {o.broker.phase for o in settled} == {READY}
    assert all(o.stop_asked_at is None for o in settled)
    assert all(decision.is_settled for _, decision in decisions if decision.reason == "confirmed member")
