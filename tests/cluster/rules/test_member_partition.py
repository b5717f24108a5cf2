"""Brokers that see each other again while their metadata stays apart: one side boots again."""

from dataclasses import replace
from typing import Any

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.mnesia import AWAITS_ALL, PARTITIONED, STANDING
from rmqcluster.cluster.core.model import Observation, Policy, Purpose, TablesCheck, View
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    DATA,
    NOW,
    STARTING,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    serving,
)


def test_601_restarts_a_broker_that_awaits_absent_members() -> None:
    """601: a second check after the grace period has to confirm it, and Redis is not needed."""
    paused = replace(broker(STARTING, Purpose.DATA), was_ready=True, since=NOW - 40.0)
    check = TablesCheck(AWAITS_ALL, NOW - 21.0, confirmed_seconds=20.0)
    confirmed = observe(DATA, broker=paused, tables_check=check, tables_asked_at=NOW - 1.0, store=None)

    fires(601, confirmed, act.KillBroker)
    fires(610, replace(confirmed, tables_check=replace(check, confirmed_seconds=0.0)))  # the second check failed
    fires(610, replace(confirmed, busy="load tables"))
    fires(610, replace(confirmed, policy=replace(confirmed.policy, grace_seconds=35.0)))
    fires(610, replace(confirmed, broker=replace(paused, since=NOW - 10.0)))
    fires(610, replace(confirmed, tables_check=replace(check, why_not="no table waits")))
    fires(640, serving(tables_check=replace(check, since=NOW)))


def test_634_restarts_the_smaller_side() -> None:
    """634: metadata that stayed apart after a hang comes together when the smaller side boots again."""
    found = {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0}
    fires(634, parted({A}, {B, C}, **found), act.StopBroker)
    for other in (None, TablesCheck(STANDING, NOW - 1.0), TablesCheck(PARTITIONED, NOW - 30.0)):
        fires(640, parted({A}, {B, C}, **{**found, "tables_check": other}))
    fires(640, parted({A, C}, {B}, **found))


def test_634_leaves_a_forgotten_member_to_its_own_rules() -> None:
    """634, 636: peers that do not list me do not miss me either; that is for an operator."""
    without_me = committed(*(member(n, {B, C}) for n in (B, C)))
    for seen in ({}, {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0}):
        assert fires(644, parted({A}, {B, C}, store=without_me, **seen)).held


@pytest.mark.parametrize(
    ("policy", "seconds"), [(Policy(grace_seconds=1.5), 10.0), (Policy(), 15.0), (Policy(3, 5.0, 15.0), 20.0)]
)
@pytest.mark.parametrize("theirs", [{A}, {A, B}], ids=["a minority", "a majority"])
def test_634_restarts_one_side_only(policy: Policy, seconds: float, theirs: set[str]) -> None:
    """634: it waits until the comparison has outlasted every old report, however long the others have been missed."""
    found = {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0}
    o = parted({C}, theirs, **found, me=C, policy=policy, missed_since={A: NOW - 60.0, B: NOW - 60.0})

    fires(640, o.but(smaller_side_since=None))
    fires(640, o.but(smaller_side_since=NOW - seconds + 0.1))
    fires(634, o.but(smaller_side_since=NOW - seconds), act.StopBroker)


@pytest.mark.parametrize(("me", "rule"), [(A, 640), (B, 634), (C, 634)])
def test_634_restarts_all_sides_but_one_together(me: str, rule: int) -> None:
    """634: a broker that boots while two sides still run would hide their differences, and copy from both."""
    alone = {node: View(ALL, frozenset({node})) for node in ALL}
    store = committed(*(member(node, view=alone[node]) for node in sorted(ALL - {me})))
    checked = {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0}
    o = parted({me}, set(), me=me, store=store, **checked)

    assert decide(MEMBER_RULES, o).rule == rule


def parted(mine: set[str], theirs: set[str], **changes: Any) -> Observation:
    """A broker that sees `mine` beside running peers that see `theirs`, for longer than a report is believed."""
    seen = View(ALL, frozenset(theirs))
    store = committed(*(member(n, view=seen) for n in sorted(theirs - mine)))
    return serving(**{"view": View(ALL, frozenset(mine)), "store": store, "smaller_side_since": NOW - 20.0} | changes)


def test_636_asks_why_running_brokers_miss_each_other() -> None:
    """636: only the smaller side asks its broker, and not all the time."""
    fires(636, parted({A}, {B, C}), act.LoadTables)
    fires(636, parted({A}, {B, C}, tables_asked_at=NOW - 21.0), act.LoadTables)
    for asked in ({"tables_asked_at": NOW - 19.0}, {"busy": "load tables"}, {"smaller_side_since": NOW}):
        fires(640, parted({A}, {B, C}, **asked))
    fires(640, parted({A, B}, {C}))
    fires(640, parted({A}, {B}))
    fires(640, parted({A, B}, {B, C}))
    fires(636, parted({A, C}, {A, B}, me=C), act.LoadTables)
