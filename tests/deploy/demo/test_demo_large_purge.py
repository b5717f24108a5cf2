"""A purge of 4 GiB is undone under default settings, while points go on. That takes about 40 GiB of disk."""

import os

import pytest

from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow, pytest.mark.opt_in, pytest.mark.timeout(3600)]
MESSAGES, BATCH = 2**16, 2**7
FILLING = os.urandom(2**16 - 8)  # It is longer than what zlib looks back, so nothing is compressed.
POINT_SECONDS = 900


def body(number):
    return b"%08d" % number + FILLING


def publish(demo):
    with demo.connection(1) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True)
        channel.tx_select()
        for first in range(0, MESSAGES, BATCH):
            for number in range(first, first + BATCH):
                channel.basic_publish("", "orders", body(number))
            channel.tx_commit()


def await_complete_point(demo, after=0):
    def newest():
        points = demo.json("--demo", "backup", "list")["points"]
        return next((each["number"] for each in points[-1:] if each["messages"] == MESSAGES), 0)

    return wait_until(lambda: (number := newest()) > after and number, POINT_SECONDS, "a point has all messages")


def assert_has_all_in_order(demo):
    with demo.connection(2) as connection:
        channel = connection.channel()
        assert channel.queue_declare("orders", passive=True).method.message_count == MESSAGES
        channel.basic_qos(prefetch_count=2 * BATCH)
        for number, (method, _, received) in zip(range(MESSAGES), channel.consume("orders"), strict=False):
            assert received == body(number)
            if number % BATCH == BATCH - 1:
                channel.basic_ack(method.delivery_tag, multiple=True)


def test_a_purge_of_4_gib_is_undone_while_points_go_on():
    with typed_demo(3) as demo:
        demo.environment["BACKUP"] = "1"
        demo.run("--demo", "up", "--yes")
        publish(demo)
        before = await_complete_point(demo)
        with demo.connection(3) as connection:
            connection.channel().queue_purge("orders")

        demo.run("--demo", "restore", "--queue", "orders", "--yes")

        await_complete_point(demo, after=before)
        points = demo.json("--demo", "backup", "list")["points"]
        assert any(0 < point["messages"] < MESSAGES for point in points if point["number"] > before)
        assert not any(point["gaps"] for point in points)
        assert_has_all_in_order(demo)
