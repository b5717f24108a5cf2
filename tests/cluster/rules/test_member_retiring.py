"""A member that retires stays out, unless the cluster has not let it go."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.model import DiskKind, Purpose
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.core.retirement import retired, retiring
from rmqcluster.cluster.rules.announcement import marker_due
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ALL,
    ALONE,
    BLANK,
    DOWN,
    ID,
    KNOWS_ALL,
    NOW,
    POLICY,
    READY,
    STARTING,
    TOGETHER,
    A,
    B,
    C,
    broker,
    committed,
    joinable,
    member,
    observe,
    says,
    serving,
    stored,
)

RETIRED = replace(KNOWS_ALL, marker=retiring(KNOWS_ALL.marker, A, ALL))
LONG_DOWN = {"broker": broker(DOWN, since=NOW - 31.0), "started_at": NOW - 31.0}
D = "rabbit@d"
HELD_D = says(D, disk=DiskKind.DATA, cluster_id=ID, listed=ALL, held="FORGOTTEN: it has retired")


@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize(
    "store",
    [None, stored(), joinable(None), committed(member(B, {B, C}), member(C))],
    ids=["no Redis", "flushed", "unlisted", "one stale list"],
)
def test_269_a_retired_member_never_boots(store, size):
    o = observe(RETIRED, store=store, policy=replace(POLICY, size=size), **LONG_DOWN)

    assert f"rmqcluster rejoin {A}" in str(fires(269, o).held)
    assert fires(269, o).held.kind is HoldKind.FORGOTTEN


def test_271_a_retirement_that_failed_halfway_boots_again():
    """The members still list it after their announcements were renewed. Once confirmed, its marker lists it again."""
    store = committed(members=frozenset({B, C}))
    back = serving(disk=RETIRED, view=TOGETHER)

    fires(271, observe(RETIRED, store=store))
    fires(340, observe(RETIRED, store=store, **LONG_DOWN), act.StartBroker)
    assert retired(back)
    assert not retired(replace(back, disk=replace(RETIRED, marker=marker_due(back))))


@pytest.mark.parametrize("store", [joinable(None), committed(members=frozenset({B, C}))], ids=["unlisted", "listed"])
def test_269_the_volume_of_another_member_is_not_taken_for_a_retirement(store):
    """Its marker does not list this name either."""
    fires(274, observe(replace(RETIRED, has_data=False, others=(D,)), store=store))


def test_603_it_stays_registered_until_its_application_has_stopped():
    fires(640, serving(disk=RETIRED, view=TOGETHER, busy="retire"))


def test_603_its_stopped_broker_is_left_alone_while_it_is_forgotten():
    o = serving(disk=RETIRED, broker=broker(STARTING, Purpose.DATA, was_ready=True), view=None, busy="retire")

    fires(603, o, act.Leave)


def test_a_retired_broker_that_runs_alone_is_no_cluster_of_one():
    one = {"policy": replace(POLICY, size=1), "view": ALONE, "broker": broker(READY, Purpose.DATA), "store": stored()}

    assert e.membership_confirmed(serving(disk=KNOWS_ALL, **one)) is True
    assert e.membership_confirmed(serving(disk=RETIRED, **one)) is False


def test_what_a_member_that_retired_earlier_lists_keeps_nobody_out():
    def beside_d(store):
        return replace(store, announcements={**store.announcements, D: HELD_D})

    fires(268, observe(RETIRED, store=beside_d(joinable(OperationKind.REJOIN))), act.ArchiveData)
    fires(445, observe(BLANK, store=beside_d(joinable(None))), act.StartOperation)
