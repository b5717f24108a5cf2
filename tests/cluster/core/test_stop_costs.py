"""What a stop costs, and which stops each cost rules out."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.operations import FEDERATION_AT_RISK, TOO_FEW_REPLICAS
from rmqcluster.cluster.core.queues.facts import METADATA_STORE, QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.stop_costs import CostKind, Stop, costs, obstacle
from tests.support.builders.rule_builder import ALL, A, C

WHOLE = QueueFacts("/", "whole", QueueKind.QUORUM, leader=A, members=ALL, online=ALL, caught_up=ALL)
LAGGING = replace(WHOLE, name="lagging", caught_up=ALL - {C})
PAIR = replace(WHOLE, name="pair", members=ALL - {C}, online=ALL - {C}, caught_up=ALL - {C})
ASIDE = {Stop.SET_ASIDE, Stop.SET_ASIDE_BY_OPERATOR}
NEED_MAJORITIES = {Stop.DRAIN, Stop.SHUTDOWN, *ASIDE}


def report(*queues, running=ALL):
    return QueueReport(queues, ALL, running)


@pytest.mark.parametrize(
    ("known_costs", "ruled_out"),
    [
        (costs(A, report(WHOLE)), set()),
        (costs(C, report(LAGGING, PAIR)), set()),
        (costs(A, report(LAGGING)), {*NEED_MAJORITIES, Stop.RESTART_BROKER}),
        (costs(A, report(PAIR)), NEED_MAJORITIES),
        (costs(A, report(WHOLE, running=ALL - {C})), NEED_MAJORITIES),
        (costs(A, needed_vote="/ pair"), NEED_MAJORITIES),
        (costs(A, only_copy="/ mail"), {Stop.SET_ASIDE}),
        (costs(A, has_unnamed_links=True), {Stop.DRAIN, Stop.RETIRE, *ASIDE}),
    ],
    ids=["whole", "another member", "lagging", "pair", "member down", "vote", "only copy", "federation"],
)
def test_the_stops_that_a_cost_rules_out(known_costs, ruled_out):
    assert {stop for stop in Stop if obstacle(stop, known_costs)} == ruled_out


def test_each_queue_is_named_for_its_own_cost():
    named = [(cost.kind, cost.labels) for cost in costs(A, report(PAIR, WHOLE, LAGGING))]

    assert named == [(CostKind.CATCHING_UP, ("/ lagging",)), (CostKind.TWO_REPLICAS, ("/ pair",))]


@pytest.mark.parametrize(
    ("known_costs", "code"),
    [
        (costs(A, report(PAIR)), TOO_FEW_REPLICAS),
        (costs(A, report(PAIR, LAGGING)), "refused"),
        (costs(A, report(PAIR, running=ALL - {C})), "refused"),
        (costs(A, report(PAIR), has_unnamed_links=True), FEDERATION_AT_RISK),
    ],
)
def test_the_cost_that_a_rollout_accepts_hides_no_other(known_costs, code):
    assert obstacle(Stop.DRAIN, known_costs).refusal().code == code


def test_the_metadata_store_counts_as_a_queue():
    assert [cost.labels for cost in costs(A, report(running=ALL - {C}))] == [(METADATA_STORE,)]
