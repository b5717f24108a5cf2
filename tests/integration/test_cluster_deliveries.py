"""RabbitMQ's default delivery limit is lifted wherever nobody chose one, without any command."""

from contextlib import contextmanager

import pika
import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.http import ManagementClient, api_path
from rmqcluster.cluster.core.versions import is_older
from tests.support.clusters.cluster import get_message
from tests.support.common import PATIENCE_SECONDS, wait_until

VHOST = "by hand"
QUORUM = {"x-queue-type": "quorum"}
LIFTED = {"delivery-limit": 10**9}
LONG_NAMES = [f"{number}.ü(a|b).{'x' * 220}" for number in range(5)]  # too many bytes for one pattern


class HandMade:
    """A vhost that the definitions do not list, and an application's account in it."""

    def __init__(self, cluster):
        self.cluster = cluster
        port = cluster.demo.node(1).management_port
        self.api = ManagementClient(f"127.0.0.1:{port}", "admin", Secret(cluster.secret("admin")))

    @contextmanager
    def channel(self, number=1):
        login = pika.PlainCredentials("app1", self.cluster.secret("application"))
        address = pika.ConnectionParameters("127.0.0.1", self.cluster.demo.node(number).amqp_port, VHOST, login)
        with pika.BlockingConnection(address) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def impose(self, name, pattern, definition, priority=0):
        row = {"pattern": pattern, "apply-to": "queues", "priority": priority, "definition": definition}
        self.api.send("PUT", api_path("operator-policies", VHOST, name), row)

    def await_policies(self, *names):
        def present():
            return {row["name"] for row in self.api.get(api_path("operator-policies", VHOST))}

        wait_until(lambda: present() == set(names), PATIENCE_SECONDS, f"the operator policies are {names}")

    def await_effects(self, wanted):
        def effects():
            rows = self.api.get(api_path("queues", VHOST))
            return {row["name"]: row.get("effective_policy_definition") or {} for row in rows if row["name"] in wanted}

        wait_until(lambda: effects() == wanted, PATIENCE_SECONDS, f"the policies in force are {wanted}")


@pytest.fixture
def hand_made(formed):
    formed.heal()
    made = HandMade(formed)
    if is_older(made.api.get("/api/overview")["rabbitmq_version"], "4.0"):
        pytest.skip("this RabbitMQ has no default delivery limit")
    made.api.send("PUT", api_path("vhosts", VHOST), {})
    made.api.send("PUT", api_path("permissions", VHOST, "app1"), dict.fromkeys(("configure", "write", "read"), ".*"))
    yield made
    made.api.send("DELETE", api_path("vhosts", VHOST))


def deliveries(channel, queue, most=30):
    """Return how often one message is delivered if each delivery is rejected, up to `most`."""
    channel.basic_publish("", queue, b"fails", mandatory=True)
    channel.basic_publish("", queue, b"next", mandatory=True)
    for count in range(most):
        method, _, body = wait_until(lambda: get_message(channel, queue), PATIENCE_SECONDS, f"a delivery of {queue}")
        if body == b"next":
            return count
        channel.basic_reject(method.delivery_tag, requeue=True)
    return most


def test_a_message_is_kept_in_a_hand_made_vhost_and_under_an_operator_policy(hand_made):
    hand_made.await_policies("rmqcluster-unlimited")
    for number in hand_made.cluster.numbers:
        with hand_made.channel(number) as channel:
            channel.queue_declare(f"plain{number}", durable=True, arguments=QUORUM)
            assert deliveries(channel, f"plain{number}") == 30

    hand_made.impose("cap", "^capped", {"max-length": 7})
    hand_made.impose("chosen", "^capped.chosen", {"delivery-limit": 2}, priority=1)
    copies = ("rmqcluster-unlimited-cap", "rmqcluster-unlimited-chosen")
    hand_made.await_policies("cap", "chosen", "rmqcluster-unlimited", *copies)
    queues = {"capped": {}, "capped.chosen": {}, "capped.argument": {"x-delivery-limit": 4}}
    with hand_made.channel() as channel:
        for name, arguments in queues.items():
            channel.queue_declare(name, durable=True, arguments=QUORUM | arguments)
        channel.queue_declare("capped.classic", durable=True, arguments={"x-queue-type": "classic"})
        assert [deliveries(channel, name) for name in queues] == [30, 3, 5]

    hand_made.impose("cap", "^capped", {"max-length": 9})
    hand_made.await_effects({"capped": {"max-length": 9} | LIFTED, "capped.classic": {"max-length": 9}})
    for name in ("cap", "chosen"):
        hand_made.api.send("DELETE", api_path("operator-policies", VHOST, name))
    hand_made.await_policies("rmqcluster-unlimited")


@pytest.mark.slow
@pytest.mark.parametrize("relying", [["a.b (ü)"], LONG_NAMES], ids=["few", "many"])
def test_a_queue_that_dead_letters_at_the_default_limit_keeps_it(hand_made, relying):
    """But not one whose dead letters would be dropped."""
    hand_made.await_policies("rmqcluster-unlimited")
    with hand_made.channel() as channel:
        channel.queue_declare("dead", durable=True, arguments=QUORUM)
        channel.queue_bind("dead", "amq.fanout")
        for name, exchange in (dict.fromkeys(relying, "amq.fanout") | {"a-b (ü)": "missing"}).items():
            channel.queue_declare(name, durable=True, arguments=QUORUM | {"x-dead-letter-exchange": exchange})
        hand_made.impose("cap", ".*", {"max-length": 7})
        capped = {"max-length": 7}
        hand_made.await_effects(dict.fromkeys(relying, capped) | dict.fromkeys(("dead", "a-b (ü)"), capped | LIFTED))

        assert deliveries(channel, relying[0]) == 21
        assert wait_until(lambda: get_message(channel, "dead"), PATIENCE_SECONDS, "the dead letter")[2] == b"fails"
