"""`status` names the queues that have to stay classic, but advises a conversion only where that changes something."""

import pytest

from rmqcluster.broker.definitions.translation import stays_classic
from rmqcluster.cluster.core.queues.facts import QueueFacts, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.single_copies import count
from tests.support.builders.status_builder import ALL, A, B, C, said, status, store

DELAY = QueueFacts("shop", "delay", QueueKind.CLASSIC, leader=A, stays_classic=True)
MAIL = QueueFacts("shop", "mail", QueueKind.CLASSIC, leader=A)


def shown(*queues):
    holder = said(A, single_copies=count(QueueReport(queues, ALL, ALL)))
    return status(store({A: holder, B: said(B), C: said(C)}))


def test_a_queue_that_stays_classic_is_named_without_advice():
    found = shown(DELAY)

    assert found.notes == ("1 durable queue has one copy only (1 classic by necessity), with 0 messages: shop delay",)
    assert found.do == ()


def test_a_conversion_is_advised_for_another_queue_beside_it():
    found = shown(DELAY, MAIL)

    assert "(1 classic, 1 classic by necessity)" in found.notes[0]
    assert "convert --all --plan" in str(found.do)


@pytest.mark.parametrize(("version", "stays"), [("4.2.5", True), ("4.3.0", False)])
def test_a_priority_queue_stays_only_while_quorum_queues_lack_its_priorities(version, stays):
    assert stays_classic("jobs", {"x-max-priority": 5}, version) is stays


@pytest.mark.parametrize(("default", "stays"), [("classic", True), ("quorum", False)])
def test_a_delay_queue_has_to_stay_classic_only_where_that_is_the_default(default, stays):
    assert stays_classic("delay", {"x-expires": 1000}, "4.3.6", default) is stays
