"""One member at a time adds a joiner's replicas, and the join stays open while its command may be running (S5)."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.announcement import held_operation
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import WITHOUT_C, c_silent, under_way
from tests.support.builders.rule_builder import LEASE_OF_B, NOW, A, B, C, member, operation, queue, report

LACKS_REPLICA = report(queue(members={A, B}))


def joining(grower, **changes):
    return under_way(OperationKind.JOIN, C, record={"ready": True, "grower": grower}).but(**changes)


def test_708_the_grower_releases_its_claim_also_without_the_lease():
    o = joining(A)

    fires(708, o, act.ReleaseGrowth)
    fires(708, o.but(store=replace(o.store, lease=LEASE_OF_B), view=None), act.ReleaseGrowth)
    fires(708, o.but(growth_timed_out_at=NOW - 300.0), act.ReleaseGrowth)


@pytest.mark.parametrize(
    "o",
    [joining(A, busy=OperationKind.JOIN), joining(A, growth_timed_out_at=NOW - 299.0), joining(B)],
    ids=["it runs", "it has timed out", "it is another member's"],
)
def test_a_join_stays_open_while_its_growth_may_be_running(o):
    fires(748, joining(""), act.EndOperation)

    actions = decide(MONITOR_RULES, o).actions
    assert not any(isinstance(action, act.EndOperation | act.ReleaseGrowth) for action in actions)


def test_only_the_grower_repeats_a_growth():
    fires(750, joining(A, queues=LACKS_REPLICA, growth_timed_out_at=NOW - 20.0), act.Perform)

    assert decide(MONITOR_RULES, joining(B, queues=LACKS_REPLICA)).rule != 750


def test_753_releases_the_claim_of_a_member_that_has_been_missing_for_a_minute():
    record = operation(OperationKind.JOIN, B, ready=True, grower=C)
    o = c_silent(operation=record, members=frozenset({A, B}), view=WITHOUT_C)

    fires(753, o.but(missed_since={C: NOW - 60.0}), act.ReleaseGrowth)
    assert decide(MONITOR_RULES, o.but(missed_since={C: NOW - 59.0})).rule != 753


def test_753_releases_the_claim_at_once_if_the_growers_broker_has_exited():
    o = joining(B)
    exited = replace(o.store, announcements={**o.store.announcements, B: member(B, broker=BrokerPhase.DOWN)})

    fires(753, o.but(store=exited), act.ReleaseGrowth)


@pytest.mark.parametrize(("seconds", "is_held"), [(299.0, True), (300.0, False)])
def test_an_emptied_redis_gets_the_record_back_while_a_timed_out_growth_may_be_running(seconds, is_held):
    o = joining(A, growth_timed_out_at=NOW - seconds)
    held = (o.store.operation, NOW + 500.0)

    assert (held_operation(o, held, "") == held) is is_held
