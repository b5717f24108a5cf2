"""The forwarder never uses up a delivery limit at the source while the target refuses messages."""

from collections import Counter
from contextlib import closing, suppress
from dataclasses import replace

import pytest
from pika import spec
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.broker.http import api_path
from rmqcluster.client import Servers
from rmqcluster.operate.transfer import forwarding
from rmqcluster.operate.transfer.forwarding import ForwardedQueue, Forwarder
from rmqcluster.operate.transfer.holding import HeldMessages
from rmqcluster.operate.transfer.mover import Mover
from rmqcluster.operate.transfer.room import MemberRoom, RoomWatch
from tests.operate.transfer.transfer_rig import numbered
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.broker
TOTAL, ROOM = 12, 4
FULL = {"x-max-length": ROOM, "x-overflow": "reject-publish"}


@pytest.fixture
def target(place, monkeypatch):
    """Another vhost, whose queue `work` is soon full."""
    for name in ("IDLE_SECONDS", "BUSY_SECONDS", "FAILED_SECONDS", "REFUSED_SECONDS"):
        monkeypatch.setattr(forwarding, name, 0.0)
    monkeypatch.setattr(forwarding, "POLLS_PER_SECOND", 10**9)
    place.add_vhost("new")
    with closing(place.connect("new")) as connection:
        connection.channel().queue_declare("work", durable=True, arguments=FULL)
    yield Servers([replace(place.servers.listed[0], vhost="new")])
    place.admin.send("DELETE", api_path("vhosts", "new"))


def fill(place, deliveries):
    place.queue("work", {"x-queue-type": "quorum", "x-delivery-limit": deliveries}, numbered(TOTAL))
    return {"work": ForwardedQueue(deliveries=deliveries)}


def next_forwarder(place, target, held):
    """Return a forwarder once the last one's lock is gone. An exclusive queue outlives its connection for a moment."""

    def is_unlocked():
        with pytest.raises(ChannelClosedByBroker) as refusal:
            place.connection.channel().queue_declare(forwarding.LOCK_QUEUE, passive=True)
        return refusal.value.reply_code == spec.NOT_FOUND

    wait_until(is_unlocked, PATIENCE_SECONDS, "the lock is gone")
    return Forwarder(place.servers, target, Counter(), held)


def taken(servers):
    numbers = []
    with Mover(servers) as mover:
        mover.take("work", lambda message: numbers.append(int(message.body)), lambda _: None)
    return numbers


@pytest.mark.parametrize("deliveries", [1, 3])
def test_a_full_target_costs_no_message_and_gets_all_once_it_has_room(place, target, deliveries):
    routes, arrived = fill(place, deliveries), []

    with Forwarder(place.servers, target, Counter()) as forwarder:

        def is_refused():  # A step finds nothing to forward until the source has written the last return to disk.
            forwarder.step(routes)
            return "is full" in forwarder.troubles.get("work", "")

        for _ in range(25):
            wait_until(is_refused, PATIENCE_SECONDS, "the target refuses a message")

        def has_all():
            arrived.extend(taken(target))
            forwarder.step(routes)
            return len(arrived) >= TOTAL

        with suppress(AssertionError):  # the comparison shows which are missing
            wait_until(has_all, PATIENCE_SECONDS, "all messages")

    assert arrived == list(range(TOTAL))


@pytest.mark.parametrize("deliveries", [1, 3])
def test_restarts_stop_short_of_the_limit(place, target, deliveries):
    routes, saved = fill(place, deliveries), {}

    def has_stopped_after_restart():
        returns = dict(saved)
        held = HeldMessages("test", returns, lambda: saved.update(returns))
        with closing(held), next_forwarder(place, target, held) as forwarder:
            for _ in range(3):
                forwarder.step(routes)
        place.await_count("work", TOTAL - ROOM)
        return f"has used {deliveries} of its {deliveries}" in forwarder.troubles.get("work", "")

    wait_until(has_stopped_after_restart, 60, "the end of the attempts")

    assert has_stopped_after_restart()
    assert sorted(taken(target) + taken(place.servers)) == list(range(TOTAL))


def test_a_message_stays_in_hand_while_the_target_is_missing_and_across_connections(place, target):
    routes = fill(place, 1)

    with closing(HeldMessages("test")) as held, closing(place.connect("new")) as connection:
        channel = connection.channel()
        with next_forwarder(place, target, held) as forwarder:
            forwarder.step(routes)
        arrived = taken(target)
        channel.queue_delete("work")
        for _ in range(3):
            with next_forwarder(place, target, held) as forwarder:
                forwarder.step(routes)
                assert "no queue" in forwarder.troubles["work"]
        channel.queue_declare("work", durable=True)
        with next_forwarder(place, target, held) as forwarder:
            forwarder.step(routes)

    assert arrived + taken(target) == list(range(TOTAL))


def test_a_queue_whose_messages_survive_no_return_is_left_alone(place, target):
    routes = fill(place, 0)

    with Forwarder(place.servers, target, Counter()) as forwarder:
        forwarder.step(routes)

    assert taken(place.servers) == list(range(TOTAL))


@pytest.mark.parametrize("deliveries", [None, 1])
def test_nothing_is_taken_while_a_member_is_close_to_its_alarm(place, target, deliveries):
    fill(place, 0)  # any return would show
    room = RoomWatch(lambda: [MemberRoom("rabbit@a", 99, 100, None, None)])

    with Forwarder(place.servers, target, Counter(), room=room) as forwarder:
        forwarder.step({"work": ForwardedQueue(deliveries=deliveries)})

    assert "too close to its alarm" in forwarder.troubles["work"]
    assert taken(place.servers) == list(range(TOTAL))
