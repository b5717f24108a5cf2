"""From RabbitMQ 4.4 on, a quorum queue holds a message back until its delivery time. No command may overlook that."""

import time

import pika
import pytest

from rmqcluster.broker.http import api_path
from rmqcluster.cli.main import run
from tests.operate.transfer.transfer_rig import QUORUM, numbered
from tests.support.common import ENDLESS_SECONDS, PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.ci
CLASSIC = {"x-queue-type": "classic"}
RELEASE = """{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{}">>, queue, <<"{}">>)),
    rabbit_quorum_queue:retry_delayed(Q, all)."""


@pytest.fixture(autouse=True)
def delaying_series(place):
    if place.is_older("4.4"):
        pytest.skip("a delivery time delays a new message only from 4.4 on")


def fill(place, name, arguments):
    """Messages 0 and 1 are ordinary ones, 2 is due in the far future, and 3 was due long ago."""
    place.queue(name, arguments, numbered(2))
    for number, due_at in ((2, time.time() + 100 * ENDLESS_SECONDS), (3, 1)):
        properties = pika.BasicProperties(delivery_mode=2, headers={"x-opt-delivery-time": int(1000 * due_at)})
        place.channel.basic_publish("", name, b"%d" % number, properties)


def await_statistics(place, name, total):
    path = api_path("queues", place.vhost, name)
    wait_until(lambda: place.admin.get(path).get("messages") == total, PATIENCE_SECONDS, "the statistics have them")


def assert_one_is_delayed(place, name):
    assert place.numbers(name) == [0, 1, 3]
    place.cluster.ctl(1, "eval", RELEASE.format(place.vhost, name))
    assert place.numbers(name) == [2]


def test_a_restored_message_is_still_delayed(place):
    fill(place, "orders", QUORUM)
    assert run(["backup", "b.zip", "--messages", "--vhost", place.vhost, "--only", "definitions"]) == 0
    place.channel.queue_delete("orders")

    assert run(["restore", "b.zip", "--yes"]) == 0

    assert_one_is_delayed(place, "orders")


def test_a_converted_queue_delays_the_messages_that_have_a_delivery_time(place, capsys):
    fill(place, "orders", CLASSIC)
    place.connection.channel().basic_consume("orders", lambda *_: None)

    assert run(["convert", "orders", "--vhost", place.vhost, "--yes"]) == 0

    output = capsys.readouterr().out
    assert "x-opt-delivery-time" in output
    assert "trying again" not in output
    place.reconnect()
    assert_one_is_delayed(place, "orders")


def test_a_queue_with_delayed_messages_gets_no_new_arguments(place, capsys):
    fill(place, "orders", QUORUM)

    assert run(["convert", "orders", "--vhost", place.vhost, "--set", "x-max-length=9", "--yes"]) == 1

    assert "delayed messages" in capsys.readouterr().out
    assert_one_is_delayed(place, "orders")


def test_a_move_names_the_delayed_messages_that_it_leaves(place):
    fill(place, "orders", QUORUM)
    place.queue("parked", QUORUM)
    await_statistics(place, "orders", 4)

    code, said = place.run("move", "orders", "parked", "--vhost", place.vhost)

    assert (code, place.numbers("parked")) == (0, [0, 1, 3])
    assert "note: orders holds back 1 " in said
    assert "holds back" not in place.run("peek", "parked", "--vhost", place.vhost)[1]


def test_delayed_messages_count_towards_the_length_limit_of_a_target(place):
    fill(place, "orders", QUORUM | {"x-max-length": 4})
    place.queue("parked", QUORUM, numbered(1))
    await_statistics(place, "orders", 4)

    code, said = place.run("move", "parked", "orders", "--vhost", place.vhost)

    assert (code, place.count("parked")) == (1, 1)
    assert "length limit" in said
