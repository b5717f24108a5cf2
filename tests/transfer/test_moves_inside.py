"""What consumers receive after the mover inside the broker has moved their messages."""

import json

import pika
import pytest
from support import wait_until

from rmqcluster.broker.version import find_scripts
from rmqcluster.cli.main import run
from rmqcluster.core.versions import is_older

pytestmark = pytest.mark.broker
PERSISTENT = {"delivery_mode": 2}


@pytest.fixture(autouse=True)
def _needs_message_containers(member):
    if is_older(find_scripts(member.environment(1)).version, "3.13"):
        pytest.skip("the mover inside the broker needs RabbitMQ 3.13")


def convert(place, capsys, *words):
    code = run(["convert", "--vhost", place.vhost, "--yes", "--json", *words])
    said = capsys.readouterr()
    assert code == 0, said.out + said.err
    return {row["name"]: row["messages"] for row in json.loads(said.out)["converted"]}


def publish_by_three_ways(place, queue):
    place.channel.exchange_declare("shop", "topic", durable=True)
    place.channel.queue_bind(queue, "shop", "order.*")
    place.channel.queue_bind(queue, "amq.fanout")
    ways = [(b"", queue.encode()), (b"shop", b"order.new"), (b"amq.fanout", b"any")]
    for exchange, key in ways:
        place.channel.basic_publish(exchange, key, b"body", pika.BasicProperties(**PERSISTENT))
    return ways


def ways_of(messages):
    return [(message.exchange, message.routing_key) for message in messages]


def reject_first(place, queue):
    method = wait_until(lambda: place.channel.basic_get(queue)[0], 10, f"a message in {queue}")
    place.channel.basic_reject(method.delivery_tag, requeue=False)


def test_a_conversion_keeps_exchanges_deaths_and_headers_larger_than_a_frame(place, capsys):
    place.queue("named")
    ways = publish_by_three_ways(place, "named")
    place.queue("loop", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "loop"})
    filler = "x" * (place.connection._impl.params.frame_max - 100)  # x-death takes it past the frame
    place.channel.basic_publish("", "loop", b"", pika.BasicProperties(headers={"filler": filler}, **PERSISTENT))
    for _ in range(2):
        reject_first(place, "loop")
    place.await_count("loop", 1)

    assert convert(place, capsys, "--all") == {"loop": 1, "named": 3}

    place.reconnect()
    assert ways_of(place.as_delivered("named")) == ways
    reject_first(place, "loop")
    place.await_count("loop", 1)
    headers = place.channel.basic_get("loop")[1].headers
    assert (headers["filler"], headers["x-death"][0]["count"]) == (filler, 3)


def test_priorities_do_not_reorder_a_classic_queue_that_gets_other_arguments(place, capsys):
    place.queue("plain")
    for number in range(30):
        properties = pika.BasicProperties(priority=number % 10, expiration="600000", **PERSISTENT)
        place.channel.basic_publish("", "plain", b"%d" % number, properties)

    convert(place, capsys, "plain", "--set", "x-queue-type=classic", "--set", "x-max-length=100")

    place.reconnect()
    received = [place.channel.basic_get("plain", auto_ack=True) for _ in range(30)]
    assert [(int(body), got.priority, got.expiration) for _, got, body in received] == [
        (number, number % 10, "600000") for number in range(30)
    ]
