"""A member of a cluster that rmqcluster did not found."""

import pytest

from rmqcluster.cluster.core import actions as act
from rmqcluster.cluster.core.model import DiskKind, Purpose
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.rules.announcement import brokers_to_ask, marker_due
from rmqcluster.cluster.rules.engine import decide
from rmqcluster.cluster.rules.tables import MEMBER_RULES
from tests.cluster.rules.rule_checks import fires
from tests.support.builders.adoption_builder import ADOPTING, converted, pending
from tests.support.builders.rule_builder import (
    ALONE,
    AMNESIC,
    BLANK,
    DATA,
    FOUNDING,
    HALF_JOINED,
    OTHER_ID,
    READY,
    STARTING,
    TOGETHER,
    UNMARKED,
    A,
    B,
    C,
    broker,
    committed,
    member,
    observe,
    operation,
    serving,
    stored,
)

UP = broker(READY, Purpose.DATA, broker_cluster_id="rabbitmq's own id")
AWAITING = committed(converted(B), converted(C))


@pytest.mark.parametrize("disk", [BLANK, AMNESIC, HALF_JOINED])
def test_234_holds_a_node_without_data(disk):
    assert "mount its volume" in str(fires(234, observe(disk, store=AWAITING)).held)


@pytest.mark.parametrize(
    "o",
    [
        observe(ADOPTING, store=AWAITING),
        observe(FOUNDING, store=AWAITING),
        observe(HALF_JOINED, broker=broker(STARTING, Purpose.JOIN, target=B), store=AWAITING),
        observe(store=committed(converted(B), converted(C, adopting=False))),
    ],
    ids=["its data", "a founding", "booting", "one member knows of the consent"],
)
def test_234_holds_no_other(o):
    assert decide(MEMBER_RULES, o).rule != 234


def test_620_is_ready_beside_unconverted_peers_and_remembers_that_nobody_agreed():
    alone = observe(UNMARKED, broker=UP, view=TOGETHER)
    assert brokers_to_ask(alone) == {B: "", C: ""}
    assert "RMQCLUSTER_SIZE" not in fires(646, alone).reason
    assert "RMQCLUSTER_SIZE=1" in fires(646, alone.but(view=ALONE)).reason

    heard = alone.but(peer_views={B: TOGETHER})
    assert fires(620, heard, act.WriteMarker).actions[0].adopting
    fires(640, heard.but(disk=ADOPTING))
    assert brokers_to_ask(heard.but(disk=ADOPTING, store=stored(converted(B)))) == {C: ""}
    assert brokers_to_ask(heard.but(disk=ADOPTING, store=AWAITING)) == {}
    assert brokers_to_ask(heard.but(disk=ADOPTING, store=None)) == {B: "", C: ""}


def test_626_refuses_to_retire():
    asked = serving(store=committed(operation=operation(OperationKind.RETIRE)))

    assert fires(626, pending(asked), act.EndOperation).actions[0].outcome == "refused"
    fires(630, asked, act.Perform)
    fires(630, pending(serving(store=committed(operation=operation(OperationKind.DRAIN)))), act.Perform)
    fires(640, pending(serving(store=committed(operation=operation(OperationKind.RETIRE, B)))))


@pytest.mark.parametrize(
    ("store", "remains"),
    [
        (None, True),
        (stored(), True),
        (AWAITING, True),
        (stored(converted(B, adopting=False, cluster_id=OTHER_ID)), True),
        (stored(converted(B, adopting=False, disk=DiskKind.UNCOMMITTED)), True),
        (stored(converted(A, adopting=False)), True),
        (stored(member(B)), True),
        (stored(member(B, stamp="provisioned by an earlier release")), False),
        (stored(converted(B), converted(C, adopting=False)), False),
    ],
)
def test_only_a_member_of_my_cluster_passes_the_consent_on(store, remains):
    assert marker_due(serving(disk=ADOPTING, store=store)).adopting is remains


def test_a_founded_cluster_never_begins_to_wait_for_consent():
    assert not marker_due(serving(disk=DATA, store=AWAITING)).adopting
