"""`convert` on real brokers, under ordinary clients and a steady stream of dead letters."""

import http.client
import json
import re

import pika
import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.node import ctl
from rmqcluster.broker.node.remote import Remote
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.deploy.demo.state import HOST
from tests.support import lived_in
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.ordinary_clients import OrdinaryClients

pytestmark = pytest.mark.broker
VHOST, USER, PASSWORD = lived_in.VHOST, lived_in.USER, lived_in.PASSWORD
DELAYED, EVERY_MILLISECONDS = 1200, 10


@pytest.fixture
def home(formed):
    if is_older(find_scripts(formed.environment(1)).version, "3.13"):
        pytest.skip("conversions need RabbitMQ 3.13")
    formed.heal()
    port = formed.demo.node(1).management_port
    home = lived_in.LivedIn(formed.servers, lambda: http.client.HTTPConnection(HOST, port, timeout=60))
    home.api("PUT", f"vhosts/{VHOST}", {})
    home.api("PUT", f"users/{USER}", {"password": PASSWORD, "tags": ""})
    home.api("PUT", f"permissions/{VHOST}/{USER}", lived_in.EVERYTHING)
    yield home
    home.api("DELETE", f"vhosts/{VHOST}")
    home.api("DELETE", f"users/{USER}")


def start_dead_letters(home):
    """They reach `due` one by one, through the default exchange, all the while that it is converted."""
    delay = {"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "due"}
    with home.channel() as channel:
        channel.queue_declare("due", durable=True)
        channel.queue_declare("delay", durable=True, arguments=delay)
        channel.exchange_declare("fleeting", "fanout", durable=True, auto_delete=True)
        channel.queue_bind("due", "fleeting")
        for number in range(DELAYED):
            expiring = pika.BasicProperties(delivery_mode=2, expiration=str(1000 + number * EVERY_MILLISECONDS))
            channel.basic_publish("", "delay", b"%d" % number, expiring)


def take(home, queue, count):
    with home.channel() as channel:
        wait_until(
            lambda: channel.queue_declare(queue, passive=True).method.message_count >= count, PATIENCE_SECONDS, queue
        )
        deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=PATIENCE_SECONDS)
        return [int(next(deliveries)[2]) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_clients_and_dead_letters_lose_nothing(formed, home):
    addresses = [(HOST, node.amqp_port) for node in formed.demo.nodes]
    with OrdinaryClients(addresses, VHOST, USER, PASSWORD) as clients:
        start_dead_letters(home)
        done = formed.asked(1, "convert", "--all", "--vhost", VHOST, "--yes", "--json")
        print(done.stderr)
        assert done.returncode == 0, done.stdout
        result = clients.finish()

    result.assert_intact()
    assert take(home, "due", DELAYED) == list(range(DELAYED))
    assert {row["name"] for row in json.loads(done.stdout)["converted"]} == {*clients.queues, "due"}
    rows = home.api("GET", f"queues/{VHOST}?disable_stats=true")
    assert {(row["name"], row["type"], len(row["members"])) for row in rows} == {
        (name, "quorum", 3) for name in (*clients.queues, "due", "delay")
    }
    assert [row["destination"] for row in home.api("GET", f"exchanges/{VHOST}/fleeting/bindings/source")] == ["due"]
    assert not re.search(r"rmqcluster[._-](conver|mover)", json.dumps(home.api("GET", "definitions")))
    assert "converted" in formed.ask(1, "history")

    formed.ask(1, "convert", "due", "--set", "x-max-length=5000", "--yes")  # a quorum queue as the source
    assert home.api("GET", f"queues/{VHOST}/due?disable_stats=true")["arguments"]["x-max-length"] == 5000


@pytest.mark.parametrize(("metadata", "kept"), [({}, "quorum"), ({"default_queue_type": "classic"}, "classic")])
def test_provisioning_keeps_a_default_queue_type_that_the_file_does_not_name(formed, home, metadata, kept):
    home.api("PUT", f"vhosts/{VHOST}", {"default_queue_type": "quorum"})
    settings = load(formed.environment(1), None, role="client")
    file = json.dumps({"vhosts": [{"name": VHOST, "metadata": metadata}]}).encode()

    remote = Remote(settings, formed.environment(1), [])
    assert remote.evaluate(settings.node, settings.cookie, ctl._importing(file), PATIENCE_SECONDS) == ""

    assert home.api("GET", f"vhosts/{VHOST}")["metadata"]["default_queue_type"] == kept
