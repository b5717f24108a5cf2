"""One member at a time adds a joiner's replicas, and the join stays open while its command may be running (S5)."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.announcement import held_operation
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MONITOR_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.monitor_builder import under_way
from tests.support.builders.rule_builder import LEASE_OF_B, NOW, A, B, C, queue, report

LACKS_REPLICA = report(queue(members={A, B}))


def joining(grower, **changes):
    return under_way(OperationKind.JOIN, C, record={"ready": True, "grower": grower}).but(**changes)


def test_708_the_grower_releases_its_claim_also_without_the_lease():
    o = joining(A)

    fires(708, o, act.ReleaseGrowth)
    fires(708, o.but(store=replace(o.store, lease=LEASE_OF_B), view=None), act.ReleaseGrowth)


@pytest.mark.parametrize(
    "o",
    [joining(A, busy=OperationKind.JOIN), joining(B)],
    ids=["it runs", "it is another member's"],
)
def test_a_join_stays_open_while_its_growth_may_be_running(o):
    fires(748, joining(""), act.EndOperation)

    actions = decide(MONITOR_RULES, o).actions
    assert not any(isinstance(action, act.EndOperation | act.ReleaseGrowth) for action in actions)


def test_no_growth_begins_beside_another_members():
    fires(750, joining("", queues=LACKS_REPLICA), act.Perform)

    assert decide(MONITOR_RULES, joining(B, queues=LACKS_REPLICA)).rule != 750


@pytest.mark.parametrize(("busy", "is_held"), [(OperationKind.JOIN, True), (None, False)])
def test_an_emptied_redis_gets_the_record_back_while_a_growth_may_be_running(busy, is_held):
    o = joining(A, busy=busy)
    held = (o.store.operation, NOW + 500.0)

    assert (held_operation(o, held, "") == held) is is_held
