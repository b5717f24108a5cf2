"""Making quorum a vhost's default, on members that choose the types of queues and on those that cannot."""

from dataclasses import replace

import pytest

from rmqcluster.operate.conversion.planner import decide
from tests.support.builders.conversion_builder import QUORUM, facts, kinds, of_all, of_named, queue

DELAY = queue("delay", {"x-expires": 10_000, "x-message-ttl": 5000})
QUEUES = (queue("urgent", {"x-max-priority": 5}), queue("celery", global_qos=True), DELAY)


def planned(choosing, **scope):
    """The plan if the first `choosing` of three members choose types."""
    found = facts(*QUEUES)
    members = [replace(member, chooses_types=place < choosing) for place, member in enumerate(found.members)]
    return decide(replace(found, members=members), **scope)


def test_queues_that_stay_classic_and_global_qos_are_no_obstacle():
    plan = planned(3, make_default=["v"])
    assert not plan.refusals
    assert kinds(plan.stays_classic) == [("urgent", "priorities"), ("delay", "expires")]
    (converted,) = plan.queues
    assert converted.name == "celery"
    assert ("celery", "global_qos") not in kinds(converted.caveats)


def test_one_member_that_cannot_choose_types_brings_the_refusals_back():
    plan = planned(2, make_default=["v"])
    assert kinds(plan.refusals) == [(row["name"], "redeclaration") for row in QUEUES]


def test_global_qos_stays_an_obstacle_where_the_default_stays_classic():
    assert ("celery", "global_qos") in kinds(planned(3, all_in=["v"]).stays_classic)


@pytest.mark.parametrize("version", ["4.2.5", "4.3.6"])
def test_a_queue_that_expires_is_converted_only_by_name(version):
    assert not of_all(DELAY, version=version).queues
    (converted,) = of_named(DELAY, version=version).queues
    assert kinds(converted.caveats).count(("delay", "expires")) == 1


def test_a_queue_that_had_no_room_loses_its_mark():
    (converted,) = of_all(queue("late", {"x-rmqcluster-no-room": True})).queues
    assert converted.arguments == QUORUM


@pytest.mark.parametrize(
    ("version", "plugins", "is_named"),
    [
        ("4.4.2", ["rabbitmq_web_stomp"], True),
        ("4.4.2", None, True),
        ("4.4.2", ["rabbitmq_mqtt"], False),
        ("4.3.6", ["rabbitmq_stomp"], False),
    ],
)
def test_stomp_clients_are_named_where_no_member_can_adapt_their_declarations(version, plugins, is_named):
    plan = decide(facts(version=version, plugins=plugins), make_default=["v"])
    assert any("STOMP" in str(caveat) for caveat in plan.caveats) == is_named
