"""An operation ends when nobody renews its record, but never while a command of it may still run (S5)."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import renewal
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Purpose, View
from rmqcluster.cluster.core.operations import OperationKind, OperationWatch
from rmqcluster.cluster.rules.announcement import heartbeat, held_operation
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.shared import join_is_granted
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import WITHOUT_C, c_silent, c_wiped, holder
from tests.support.builders.rule_builder import (
    ALL,
    AMNESIC,
    BLANK,
    LEASE_OF_B,
    NOW,
    SEES_NOBODY,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    operation,
    queue,
    report,
)

LAPSE = 30.0  # two TTLs of the builders' policy
GROW = operation(OperationKind.GROW, "", executor=C, why="replicas are missing")
JOIN = operation(OperationKind.JOIN, C, ready=True)
OWN_JOIN = operation(OperationKind.JOIN, A, ready=True)


def watching(o, record, unrenewed=LAPSE, unchanged=0.0):
    """`o` with this record, which was last renewed and last advanced so many seconds ago."""
    announcements = {A: member(A), **o.store.announcements}
    return o.but(
        store=replace(o.store, operation=record, announcements=announcements),
        operation_watch=OperationWatch(record, NOW - unrenewed, NOW - unchanged),
        steady_since=NOW - 500.0,
    )


def stays(o):
    return decide(MONITOR_RULES, o).rule != 704


def renews(o, running=None, is_held=False):
    return renewal.to_renew(o, running, is_held) is not None


@pytest.mark.parametrize("o", [holder(), holder(lease=LEASE_OF_B), holder(SEES_NOBODY, lease=None), c_wiped()])
@pytest.mark.parametrize("record", [GROW, replace(JOIN, ready=False), operation(OperationKind.REVIVE, C)])
def test_704_any_member_ends_what_its_living_owner_does_not_renew(o, record):
    [end] = fires(704, watching(o, record), act.EndOperation).actions

    assert (end.outcome, end.if_unchanged) == ("failed", True)
    assert stays(watching(o, record, LAPSE - 1))


@pytest.mark.parametrize("record", [JOIN, replace(JOIN, grower=B)])
def test_704_gives_a_join_a_minute_unless_its_broker_is_down(record):
    fires(704, watching(c_wiped(), record), act.EndOperation)
    assert stays(watching(holder(lease=None), record, 59.0))
    fires(704, watching(holder(lease=None), record, 60.0), act.EndOperation)


def test_704_gives_an_operators_request_a_minute():
    o = holder(SEES_NOBODY, lease=None)
    request = operation(OperationKind.FORGET, C)

    assert stays(watching(o, request, 59.0))
    assert fires(704, watching(o, request, 60.0), act.EndOperation).actions[0].outcome == "refused"
    fires(704, watching(o, replace(GROW, executor="")), act.EndOperation)


@pytest.mark.parametrize("record", [GROW, JOIN, operation(OperationKind.JOIN, B, ready=True, grower=C)])
def test_704_waits_until_the_brokers_have_missed_a_silent_owner_for_a_minute(record):
    def missed(seconds, view=WITHOUT_C):
        return watching(c_silent(view=view, members=frozenset({A, B})), record, 200.0).but(
            missed_since={C: NOW - seconds}
        )

    fires(704, missed(60.0), act.EndOperation)
    assert stays(missed(59.0))
    assert stays(missed(60.0, View(ALL, ALL)))
    assert stays(missed(60.0, SEES_NOBODY)), "the owner may be at work on the other side of a partition"


def test_704_counts_only_the_time_in_which_redis_has_answered():
    o = watching(holder(), GROW, 200.0)

    assert stays(o.but(steady_since=NOW - LAPSE + 1))
    assert stays(o.but(steady_since=None))


def test_704_needs_a_heartbeat_from_after_the_last_renewal():
    """An announcement outlives its TTL if the clock of Redis goes back."""
    o = watching(holder(), GROW)
    first_reading = renewal.watched(o.but(operation_watch=None))

    assert stays(o.but(operation_watch=replace(first_reading, renewed_at=NOW - 200.0)))


def test_704_leaves_a_command_its_record():
    assert stays(watching(holder(), operation(OperationKind.CONVERT, "", why="/fog"), 200.0))


def test_a_running_step_is_renewed_without_lease_redis_or_progress():
    record = replace(GROW, executor=A)
    o = watching(holder(lease=LEASE_OF_B), record, unchanged=900.0)

    assert renews(o.but(busy="grow", store=None), record)
    assert not renews(o.but(busy="look"), record)
    assert not renews(watching(holder(lease=LEASE_OF_B), record))


def test_the_lease_holder_renews_a_join_while_its_copies_advance():
    o = watching(holder(), JOIN, unchanged=300.0)
    o = o.but(operation_watch=replace(renewal.watched(o), advanced_at=NOW - 300.0))

    def after_inspection(copied_at):
        inspected = o.but(queues=replace(report(queue()), copied_at=copied_at))
        return inspected.but(operation_watch=renewal.watched(inspected))

    assert renews(after_inspection(NOW - 299.0))
    assert not renews(after_inspection(NOW - 300.0))


def test_the_lease_holder_does_not_renew_a_join_that_it_cannot_continue():
    assert not renews(watching(c_wiped(), JOIN))
    assert not renews(watching(c_wiped(said={"disk": DiskKind.DATA, "damage": "a table is damaged"}), JOIN))
    assert not renews(watching(holder(), replace(JOIN, grower=B)))


@pytest.mark.parametrize("disk", [BLANK, AMNESIC])
def test_a_joiner_renews_its_record_only_while_it_can_boot(disk):
    unlisted = watching(observe(disk, store=committed(member(B, {B, C}), member(C, {B, C}))), OWN_JOIN)

    assert renews(unlisted)
    assert not renews(unlisted, is_held=True)
    assert not renews(watching(observe(disk, store=committed()), OWN_JOIN))


@pytest.mark.parametrize(
    ("state", "may_serve"),
    [
        ({"view": None}, True),
        ({}, True),
        ({"view": View(frozenset({B, C}), frozenset({B}))}, False),
        ({"view": None, "broker": BrokerPhase.STARTING}, False),
        ({"mutual": False}, False),
    ],
    ids=["no answer", "peers not heard", "alone", "paused", "no member"],
)
def test_a_joiner_renews_its_record_unless_it_is_known_that_no_member_serves(state, may_serve):
    unconfirmed = member(B, {B, C}, **{"mutual": None, **state})

    assert bool(renews(watching(observe(BLANK, store=committed(unconfirmed)), OWN_JOIN))) is may_serve


def test_a_stalled_join_keeps_its_record_for_the_boot_under_way_but_gets_no_other():
    o = watching(observe(BLANK, store=committed(member(B, {B, C}), member(C, {B, C}))), OWN_JOIN, unchanged=300.0)

    assert renews(o.but(broker=broker(BrokerPhase.STARTING, Purpose.JOIN)))
    assert not renews(o)
    assert not join_is_granted(o)


def test_a_renewal_does_not_cause_the_next_heartbeat():
    def heartbeat_with(record):
        booting = observe(BLANK, store=committed(operation_left_seconds=300.0))
        o = watching(booting, record).but(broker=broker(BrokerPhase.STARTING, Purpose.JOIN))
        return heartbeat(o, member(A), held_operation(o, None))

    assert heartbeat_with(OWN_JOIN).renews == OWN_JOIN.id
    assert heartbeat_with(OWN_JOIN) == heartbeat_with(replace(OWN_JOIN, seconds=301.0, renewals=1))
