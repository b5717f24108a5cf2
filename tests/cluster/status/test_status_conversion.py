"""No cluster is healthy while a conversion may keep clients out."""

from dataclasses import replace

from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.status.model import Verdict
from rmqcluster.supervisor.agent.conversion_watch import UNINSPECTED
from tests.support.builders.status_builder import REBALANCE, A, B, C, said, status, store


def verdict(*notes, **changes):
    return status(store({A: said(A, notes=notes), B: said(B), C: said(C)}, **changes)).verdict


def test_from_its_first_moment_until_the_queues_are_inspected():
    assert verdict(operation=replace(REBALANCE, kind=OperationKind.CONVERT)) is Verdict.DEGRADED
    assert verdict(UNINSPECTED) is Verdict.DEGRADED
    assert verdict() is verdict(operation=REBALANCE) is Verdict.HEALTHY
