"""Queues that are deleted and declared again, and what a consumer gets from them."""

import pika

from tests.support.common import PATIENCE_SECONDS

OLD = [b"deleted %03d" % number for number in range(200)]
NEW = [b"new %03d" % number for number in range(20)]
# Ra writes the name of a new replica to the disk late, and that of a new stream coordinator too.
SYNC_NAMES = "lists:foreach(fun dets:sync/1, dets:all())"


def declare(channel, queue, kind="quorum"):
    arguments = {"x-queue-type": kind, "x-queue-leader-locator": "client-local"}
    channel.queue_declare(queue, durable=True, arguments=arguments)


def publish(channel, queue, bodies):
    for body in bodies:
        channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2))


def fill(channel, queue, bodies, kind="quorum"):
    declare(channel, queue, kind)
    publish(channel, queue, bodies)


def redeclare(channel, queue, kind="quorum"):
    channel.queue_delete(queue)
    fill(channel, queue, NEW, kind)


def assert_holds(channel, queue, bodies, kind="quorum"):
    """Consume without acknowledging. A consumer gets its messages from the replica on its own member."""
    channel.basic_qos(prefetch_count=1000)
    arguments = {"x-stream-offset": "first"} if kind == "stream" else {}
    if kind == "quorum":
        assert channel.queue_declare(queue, passive=True).method.message_count <= len(bodies), queue
    deliveries = channel.consume(queue, arguments=arguments, inactivity_timeout=PATIENCE_SECONDS)
    received = []
    while len(received) < len(bodies) and (body := next(deliveries)[2]) is not None:
        received.append(body)
    assert sorted(received) == sorted(bodies), queue
