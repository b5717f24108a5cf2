"""Brokers that see each other again while their metadata stays apart: one side boots again."""

from typing import Any

from rule_builder import ALL, NOW, A, B, C, committed, member, serving
from rule_checks import fires

from rmqcluster.core import actions as act
from rmqcluster.core.mnesia import PARTITIONED, STANDING
from rmqcluster.core.model import Observation, TablesCheck, View


def test_634_restarts_the_smaller_side() -> None:
    """634: metadata that stayed apart after a hang comes together when the smaller side boots again."""
    found = {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0}
    fires(634, parted({A}, {B, C}, **found), act.StopBroker)
    for other in (None, TablesCheck(STANDING, NOW - 1.0), TablesCheck(PARTITIONED, NOW - 30.0)):
        fires(640, parted({A}, {B, C}, **{**found, "tables_check": other}))
    fires(640, parted({A, C}, {B}, **found, missed_since={B: NOW - 30.0}))


def test_634_leaves_a_forgotten_member_to_its_own_rules() -> None:
    """634, 636: peers that do not list me do not miss me either; that is for an operator."""
    without_me = committed(*(member(n, {B, C}) for n in (B, C)))
    for seen in ({}, {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0}):
        assert fires(644, parted({A}, {B, C}, store=without_me, **seen)).held


def test_634_restarts_one_side_only() -> None:
    """634: without a majority elsewhere it waits until no report of the other side can be older than what it sees."""
    found = {"tables_check": TablesCheck(PARTITIONED, NOW - 1.0), "tables_asked_at": NOW - 1.0, "me": C}
    alone, a = View(ALL, frozenset({C})), member(A, view=View(ALL, frozenset({A})))

    def since(a_seconds: float, b_seconds: float) -> Observation:
        missed = {A: NOW - a_seconds, B: NOW - b_seconds}
        return serving(**found, view=alone, store=committed(a), missed_since=missed)

    fires(640, since(30.0, 19.0))
    fires(640, since(19.0, 30.0))
    fires(634, since(20.0, 20.0), act.StopBroker)


def parted(mine: set[str], theirs: set[str], **changes: Any) -> Observation:
    """A broker that sees `mine` beside running peers that see `theirs`, for longer than a reconnection takes."""
    seen, apart = View(ALL, frozenset(theirs)), sorted(ALL - mine)
    store = committed(*(member(n, view=seen) for n in sorted(theirs - mine)))
    return serving(
        **{"view": View(ALL, frozenset(mine)), "store": store, "missed_since": dict.fromkeys(apart, NOW - 10.0)}
        | changes
    )


def test_636_asks_why_running_brokers_miss_each_other() -> None:
    """636: only the smaller side asks its broker, and not all the time."""
    fires(636, parted({A}, {B, C}), act.LoadTables)
    fires(636, parted({A}, {B, C}, tables_asked_at=NOW - 21.0), act.LoadTables)
    for asked in ({"tables_asked_at": NOW - 19.0}, {"busy": "load tables"}, {"missed_since": {B: NOW, C: NOW}}):
        fires(640, parted({A}, {B, C}, **asked))
    fires(640, parted({A, B}, {C}))
    fires(640, parted({A}, {B}))
    fires(640, parted({A, B}, {B, C}))
    fires(636, parted({A, C}, {A, B}, me=C), act.LoadTables)
