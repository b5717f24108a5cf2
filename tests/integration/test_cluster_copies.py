"""A consumer hands out every message, whatever its id, and the client's copies of a message keep what it carried."""

from contextlib import closing

import pika
import pytest

from rmqcluster.client import Consumer, DeadLetters, Publisher, declare_queue
from rmqcluster.client.topology import messages_in
from rmqcluster.operate.transfer.content import RawMessage, join_field, join_properties, split_properties
from rmqcluster.operate.transfer.link import RawLink
from tests.integration.retries_rig import remove
from tests.support.common import PATIENCE_SECONDS, wait_until

QUEUE = "app1.copies"
WAITING = f"{QUEUE}.waiting"


@pytest.fixture(autouse=True)
def queue(formed, servers):
    declare_queue(QUEUE, servers)
    yield
    remove(formed, QUEUE, WAITING, f"{QUEUE}.dead-letters", f"{QUEUE}.requeue")


def take(consumer):
    delivery = consumer.get(PATIENCE_SECONDS)
    delivery.ack()
    return delivery


def test_different_messages_with_one_id_all_arrive(servers):
    bodies = [b"placed", b"paid", b"shipped"]
    with Publisher(servers) as publisher, Consumer(QUEUE, servers) as consumer:
        for body in bodies:
            publisher.publish(QUEUE, "", body, pika.BasicProperties(message_id="order-7")).result()
        assert [take(consumer).body for _ in bodies] == bodies


def test_a_handler_retries_through_a_queue_with_a_ttl(formed, servers):
    """The copies differ from their originals only in what the broker adds."""
    with formed.channel(1) as channel, Publisher(servers) as publisher, Consumer(QUEUE, servers) as consumer:
        back = {"x-message-ttl": 10, "x-dead-letter-exchange": QUEUE}
        channel.queue_declare(WAITING, durable=True, arguments=back)
        sent = [publisher.publish(QUEUE, "", str(number)).result().message_id for number in range(20)]
        for delivery in [take(consumer) for _ in sent]:
            channel.basic_publish("", WAITING, delivery.body, delivery.properties)
        assert sorted(take(consumer).message_id for _ in sent) == sorted(sent)


def test_a_header_that_python_cannot_hold_survives_each_copy(servers):
    """It is dead-lettered, listed, requeued, and published again by its handler."""
    in_milliseconds = join_field(b"when", b"T", (1_800_000_000_000).to_bytes(8))
    headers = join_field(b"shop", b"S", b"north") + in_milliseconds
    properties = {"headers": headers, "message_id": b"\xff\x07", "content_type": b"text/plain", "reply_to": b"me"}
    dead = DeadLetters(QUEUE, servers)
    with closing(RawLink(servers, "test")) as link:
        channel = link.open_channel()
        link.publish(channel, QUEUE.encode(), RawMessage(b"", b"", join_properties(properties), b"x"))
        link.flush()
        with Publisher(servers) as publisher, Consumer(QUEUE, servers) as consumer:
            consumer.get(PATIENCE_SECONDS).dead_letter("why")
            wait_until(dead.count, PATIENCE_SECONDS, "it is a dead letter")
            assert [(one.reason, one.properties.headers["shop"]) for one in dead.list()] == [("why", "north")]
            assert dead.requeue() == 1
            delivery = take(consumer)
            consumer.close()
            publisher.publish(QUEUE, "", delivery.body, delivery.properties).result()
        wait_until(lambda: messages_in(servers, QUEUE), PATIENCE_SECONDS, "the copy is there")
        link.call(channel, pika.spec.Basic.Get(0, QUEUE, True))
        arrived = split_properties(link.deliveries[0].message.properties)
    assert in_milliseconds in arrived["headers"]
    assert (arrived | {"headers": headers}).items() >= properties.items()


def test_a_return_is_told_apart_by_its_headers(formed, servers):
    """A headers exchange routes only one of two messages that are otherwise equal."""
    with formed.channel(1) as channel:
        channel.exchange_declare(WAITING, "headers")
        channel.queue_bind(QUEUE, WAITING, arguments={"shop": "north"})
    with Publisher(formed.servers(1)) as publisher:
        shops = ["north", "south"] * 20
        futures = [
            publisher.publish(WAITING, "", b"x", pika.BasicProperties(message_id="7", headers={"shop": shop}))
            for shop in shops
        ]
        assert [future.exception() is None for future in futures] == [shop == "north" for shop in shops]
