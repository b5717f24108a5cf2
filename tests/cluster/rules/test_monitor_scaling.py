"""The lease holder while members leave."""

from dataclasses import replace

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import DiskKind, Lease, View
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.monitor_labels_and_queues import differing_members
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.rule_builder import (
    ID,
    NOW,
    POLICY,
    STARTING,
    A,
    B,
    C,
    committed,
    member,
    operation,
    queue,
    report,
    says,
    serving,
)

MINE = {"lease": Lease(A, "instance of a", 1), "master": A}
TWO = frozenset({A, B})
HELD = says(C, disk=DiskKind.DATA, cluster_id=ID, held="FORGOTTEN: it has retired", wanted="of another size")


def without_c(*announced, **changes):
    store = committed(member(B, TWO, wanted="as configured"), *announced, members=TWO, **MINE, **changes)
    return serving(store=store, view=View(TWO, TWO), queues=report(queue(members=TWO), listed=TWO, running=TWO))


def test_752_ends_a_retirement_whose_member_cannot_report_it():
    retires = operation(OperationKind.RETIRE, C)

    assert fires(752, without_c(operation=retires), act.EndOperation).actions[0].outcome == "done"
    fires(752, without_c(HELD, operation=retires), act.EndOperation)
    fires(990, without_c(says(C, disk=DiskKind.DATA, broker=STARTING), operation=retires))
    fires(990, serving(store=committed(member(B), operation=retires, **MINE)))


def test_nothing_grows_between_two_retirements():
    short = serving(queues=report(queue(members={A, B})), members_changed_at=NOW - 5.0)
    shrinking = replace(short, store=committed(member(B, size=1), member(C, size=3), **MINE))

    fires(878, replace(short, store=committed(**MINE)), act.StartOperation)
    fires(990, shrinking)
    fires(878, replace(shrinking, members_changed_at=NOW - 2 * POLICY.settle_seconds), act.StartOperation)


def test_a_retired_member_does_not_hold_up_provisioning():
    assert differing_members(without_c(HELD)) == []
