"""Shovels and federation links outlast the loss of their member, and of Khepri's majority."""

import http.client
import time

import pytest

from rmqcluster.deploy.demo import setups
from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.typed_demo import typed_demo
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.lived_in import PERSISTENT, QUORUM, VHOST, LivedIn

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(900)]
KHEPRI_TIMEOUT_SECONDS = 30
PLUGINS = "[rabbitmq_management,rabbitmq_shovel,rabbitmq_federation,rabbitmq_federation_management].\n"
SENT = [b"%d" % number for number in range(50)]


def federate(home):
    """Links `far.KIND` to `near.KIND`. Either way, the messages arrive in the queue of that name."""
    with home.channel() as channel:
        for name in ("far.exchange", "near.exchange"):
            channel.exchange_declare(name, "fanout", durable=True)
        for name in ("far.queue", "near.queue", "near.exchange"):
            channel.queue_declare(name, durable=True, arguments=QUORUM)
        channel.queue_bind("near.exchange", "near.exchange")
    for kind in ("exchange", "queue"):
        upstream = {"uri": f"amqp:///{VHOST}", kind: f"far.{kind}", "queue-type": "quorum", "max-hops": 2}
        policy = {"pattern": f"^near.{kind}$", "apply-to": f"{kind}s", "definition": {"federation-upstream": kind}}
        home.api("PUT", f"parameters/federation-upstream/{VHOST}/{kind}", {"value": upstream})
        home.api("PUT", f"policies/{VHOST}/{kind}", policy | {"priority": 1})


def assert_forwards(home):
    def links():
        return sorted(link["type"] for link in home.api("GET", "federation-links") if link["status"] == "running")

    wait_until(lambda: links() == ["exchange", "queue"], 2 * PATIENCE_SECONDS, "each link runs once")
    for exchange, key, queue in (
        ("far.exchange", "", "near.exchange"),
        ("", "far.queue", "near.queue"),
        ("", "shovel.in", "shovel.out"),
    ):
        with home.channel() as channel:
            channel.confirm_delivery()
            for body in SENT:
                channel.basic_publish(exchange, key, body, PERSISTENT, mandatory=True)
            deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=PATIENCE_SECONDS)
            for body in SENT:
                assert next(deliveries)[2] == body, queue


def test_the_last_member_takes_over_and_forwards_again_once_it_has_a_majority(monkeypatch):
    monkeypatch.setattr(setups, "DEFAULT_PLUGINS", PLUGINS)
    with typed_demo(3) as demo:
        demo.home.move_in()
        federate(demo.home)
        assert_forwards(demo.home)
        last = LivedIn(
            lambda: demo.servers().with_servers(demo.servers().listed[2:]),
            lambda: http.client.HTTPConnection(HOST, demo.state.node(3).management_port, timeout=PATIENCE_SECONDS),
        )

        demo.run("--demo", "kill", "1")
        assert_forwards(last)

        demo.run("--demo", "kill", "2")
        time.sleep(1.5 * KHEPRI_TIMEOUT_SECONDS)  # how long the fault lasts
        demo.run("--demo", "start", "1")
        demo.run("--demo", "start", "2")
        assert_forwards(last)
