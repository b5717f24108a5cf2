"""The monitor's table as a whole: every row has a test, and nothing is judged or written without a right to it."""

from dataclasses import replace
from itertools import product
from pathlib import Path

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import Disk, Observation, Record, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.engine import check, decide, render
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import rows_tested
from tests.support.builders.monitor_builder import MY_LEASE, WITHOUT_C, under_way, unprovisioned
from tests.support.builders.rule_builder import (
    ALL,
    DATA,
    ID,
    LEASE_OF_B,
    NOW,
    OTHER_ID,
    SEES_NOBODY,
    A,
    B,
    C,
    committed,
    member,
    says,
    serving,
)


def test_every_row_has_a_test() -> None:
    """Every rule has a test."""
    named = rows_tested(Path(__file__).parent.glob("test_monitor_*.py"))

    assert named == {rule.number for rule in MONITOR_RULES}


def test_the_table_is_well_formed() -> None:
    """Numbers rise, every row has a reason, the last one holds always, and it can be printed."""
    assert check(MONITOR_RULES) == []
    assert all(str(rule.number) in render("table", MONITOR_RULES) for rule in MONITOR_RULES)


def small_space() -> list[Observation]:
    """Every combination of the conditions that matter, possible or not."""
    views = (None, View(ALL, ALL), WITHOUT_C, SEES_NOBODY, View(frozenset({A}), frozenset({A})))
    beats = ({}, {A: 9.0}, {A: 9.0, B: 9.0}, dict.fromkeys(ALL, 9.0))
    said = ((), (member(B), member(C)), (member(B, view=WITHOUT_C),), (member(B, cluster_id=OTHER_ID),))
    found = []
    for view, beating, announced in product(views, beats, said):
        for lease, record, master in product(
            (None, MY_LEASE, LEASE_OF_B), (None, Record(ID, 1, B), Record(OTHER_ID, 1, B)), (None, A, C)
        ):
            store = committed(*(announced or (says(B),)), lease=lease, record=record, master=master, heartbeats=beating)
            for steady, disk in product((None, NOW - 100.0), (DATA, Disk(True, DATA.marker, 0))):
                found.append(serving(view=view, store=store, steady_since=steady, disk=disk))
    for seldom, view, lease in product(
        (unprovisioned(), under_way(OperationKind.FORGET, C)), views, (None, MY_LEASE, LEASE_OF_B)
    ):
        assert seldom.store is not None
        found.append(replace(seldom, view=view, store=replace(seldom.store, lease=lease)))
    return found


def test_exhaustive_small_space() -> None:
    """Every observation has a decision; nothing is judged without evidence or written without the lease (S7, S12)."""
    seen = set[type]()
    for o in small_space():
        decision = decide(MONITOR_RULES, o)
        seen |= {type(a) for a in decision.actions}
        assert o.store is not None
        assert decision.reason, o
        for action in decision.actions:
            if isinstance(action, act.RemoveMember | act.SetMaster | act.Provision | act.Perform):
                assert o.store.lease == MY_LEASE, o
                assert action.epoch == MY_LEASE.epoch, o
            if isinstance(action, act.RemoveMember):
                assert o.steady_since is not None, o
                assert action.node not in o.store.heartbeats, o
                assert o.view is not None, o
                assert action.node not in o.view.running, o
            if not isinstance(action, act.ReleaseLease):
                assert o.view is not None, o
                assert o.view.sees_majority(), o
    assert {act.RemoveMember, act.SetMaster, act.Provision, act.Perform, act.ReleaseLease} <= seen
