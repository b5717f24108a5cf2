"""The lease holder of a cluster that rmqcluster did not found."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core import upkeep
from rmqcluster.cluster.core.adoption import BEFORE_CONSENT, as_found
from rmqcluster.cluster.core.operations import OperationKind
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.adoption_builder import ADOPTING, converted, pending
from tests.support.builders.monitor_builder import (
    LEANING,
    MY_LEASE,
    c_silent,
    c_wiped,
    holder,
    under_way,
    unprovisioned,
)
from tests.support.builders.rule_builder import (
    ALL,
    LEASE_OF_B,
    NOW,
    TOGETHER,
    A,
    B,
    C,
    committed,
    operation,
    queue,
    report,
    serving,
)

SHORT = report(queue(members=ALL - {C}))


def first_converted(**changes):
    """The scripts of b and c keep their names and the master in Redis."""
    store = committed(**{"announcements": {}, "heartbeats": {A: 10.0}, "lease": MY_LEASE, **changes})
    return serving(disk=ADOPTING, store=store, peer_views={B: TOGETHER, C: TOGETHER})


@pytest.mark.parametrize("kind", sorted(set(OperationKind) - BEFORE_CONSENT))
def test_738_refuses_what_changes_the_cluster(kind):
    assert fires(738, pending(under_way(kind, C)), act.EndOperation).actions[0].outcome == "refused"


def test_738_lets_the_others_pass():
    fires(746, pending(under_way(OperationKind.FAILOVER)), act.SetMaster)
    fires(747, under_way(OperationKind.GROW), act.Perform)
    fires(740, pending(holder(lease=None, operation=operation(OperationKind.GROW, ""))), act.TakeLease)


def test_740_the_first_converted_member_takes_the_lease():
    fires(740, first_converted(lease=None), act.TakeLease)


def test_756_writes_the_consent_to_the_disk_before_it_reports_it():
    written, ended = fires(756, pending(under_way(OperationKind.ADOPT)), act.WriteMarker, act.EndOperation).actions

    assert (written.adopting, ended.outcome) == (False, "done")
    fires(730, pending(holder(lease=LEASE_OF_B, operation=operation(OperationKind.ADOPT, ""))))


def test_756_takes_no_request_from_an_old_copy_of_redis():
    fires(741, pending(under_way(OperationKind.ADOPT, operation_read_late_seconds=60.0)), act.EndOperation)


def test_757_refuses_while_a_member_is_unconverted():
    o = first_converted(announcements={B: converted(B)}, operation=operation(OperationKind.ADOPT, ""))

    assert fires(757, o, act.EndOperation).actions[0].outcome == "refused"


def test_812_inspects_a_cluster_that_was_never_provisioned():
    fires(812, pending(unprovisioned(queues=None)), act.Inspect)
    fires(812, first_converted().but(queues_at=NOW - 31.0), act.Inspect)


def test_815_leaves_the_labels_to_the_scripts():
    assert f"{B}, {C}" in fires(815, first_converted(master=None)).reason


@pytest.mark.parametrize(
    ("rule", "action", "o"),
    [
        (860, act.Provision, unprovisioned()),
        (876, act.StartOperation, c_wiped()),
        (878, act.StartOperation, holder().but(queues=SHORT)),
        (880, act.StartOperation, holder().but(queues=LEANING)),
    ],
)
def test_855_changes_nothing_that_it_would_change_in_its_own_cluster(rule, action, o):
    fires(rule, o, action)
    fires(855, pending(o))


def test_855_comes_after_the_labels():
    fires(850, pending(holder(master=None)), act.SetMaster)
    fires(830, pending(c_silent()), act.RemoveMember)


def test_queues_count_as_whole_with_the_replicas_that_they_have():
    behind = report(replace(SHORT.queues[0], caught_up=frozenset({A})))

    assert not upkeep.is_fully_replicated(holder().but(queues=SHORT))
    assert upkeep.is_fully_replicated(holder().but(queues=as_found(SHORT)))
    assert not upkeep.is_fully_replicated(holder().but(queues=as_found(behind)))
