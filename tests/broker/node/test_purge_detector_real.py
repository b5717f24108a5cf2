"""The detector of purges and deletions in a real broker, on the oldest series and on a recent one."""

import json
from base64 import b64decode
from contextlib import ExitStack, suppress
from urllib.parse import quote

import pika
import pytest

from rmqcluster.base.timed_http import TimedConnection, ask, login
from rmqcluster.broker.node import purge_detector
from rmqcluster.deploy.demo.state import HOST
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.broker, pytest.mark.slow]
CLASSIC, QUORUM, STREAM = ({"x-queue-type": kind} for kind in ("classic", "quorum", "stream"))


def close(connection):
    with suppress(pika.exceptions.AMQPError):  # the broker closes those of a deleted vhost
        connection.close()


class Broker:
    def __init__(self, cluster, closing):
        self.closing = closing
        self.cluster = cluster
        self.channel = self.connect("/fog")

    def connect(self, vhost, user="app1", secret="application"):
        account = pika.PlainCredentials(user, self.cluster.secret(secret))
        port = self.cluster.demo.node(1).amqp_port
        connection = pika.BlockingConnection(pika.ConnectionParameters(HOST, port, vhost, account, heartbeat=0))
        self.closing.callback(close, connection)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def read_json(self, expression):
        return json.loads(b64decode(self.cluster.ctl(1, "eval", expression).strip().strip('<>"')))

    def erlang(self, expression):
        return self.cluster.ctl(1, "eval", expression).strip()

    def fill(self, name, count, arguments=CLASSIC, channel=None, **options):
        channel = channel or self.channel
        channel.queue_declare(name, durable=True, arguments=arguments, **options)
        for _ in range(count):
            channel.basic_publish("", name, b"x")

    def age_queues(self):
        """A new detector has seen no queue being declared, so none is short-lived."""
        self.erlang("exit(whereis(rmqcluster_purges), kill).")
        self.await_detector()

    def await_detector(self):
        is_tracing = "erlang:trace_info({rabbit_amqqueue, purge, 1}, meta) =:= {meta, whereis(rmqcluster_purges)}."
        wait_until(lambda: self.erlang(is_tracing) == "true", PATIENCE_SECONDS, "the supervisor starts the detector")

    def manage(self, method, path):
        connection = TimedConnection(HOST, self.cluster.demo.node(1).management_port, timeout=PATIENCE_SECONDS)
        assert ask(connection, method, path, login("admin", self.cluster.secret("admin")))[0] in (201, 204)

    def losses(self, last):
        """All of them, once the one of the queue `last` is there."""

        def read():
            known = purge_detector.known_losses(self.read_json)
            return any(loss.queue == last for loss in known) and known

        found = wait_until(read, PATIENCE_SECONDS, f"the loss of {last} is seen")
        return [(loss.kind, loss.vhost, loss.queue, loss.messages, loss.account) for loss in found]


@pytest.fixture(scope="module", params=[None, "3.10"], ids=["chosen", "3.10"])
def broker(request):
    with ExitStack() as closing:
        cluster = Cluster.formed(1, request.param)
        closing.callback(cluster.close)
        cluster.ctl(1, "set_permissions", "-p", "/fog", "app1", ".*", ".*", ".*")
        made = Broker(cluster, closing)
        made.await_detector()
        yield made


def test_each_way_to_lose_messages_is_seen_with_its_count_and_account(broker):
    for count, (name, arguments) in enumerate({"amqp": QUORUM, "console": CLASSIC, "tool": QUORUM}.items(), 1):
        broker.fill(f"purged by {name}", count, arguments)
        broker.fill(f"deleted by {name}", count + 10, arguments)
    broker.fill("stream", 7, STREAM)
    broker.manage("PUT", "/api/vhosts/doomed")
    broker.fill("in a vhost, ü", 4, channel=broker.connect("doomed", "admin", "admin"))
    counted = 'ets:lookup_element(queue_coarse_metrics, {resource, <<"/fog">>, queue, <<"stream">>}, 2).'
    wait_until(lambda: broker.erlang(f"catch {counted}") == "7", PATIENCE_SECONDS, "the stream has statistics")
    broker.age_queues()

    broker.channel.queue_purge("purged by amqp")
    broker.channel.queue_delete("deleted by amqp")
    broker.manage("DELETE", f"/api/queues/%2Ffog/{quote('purged by console')}/contents")
    broker.manage("DELETE", f"/api/queues/%2Ffog/{quote('deleted by console')}")
    broker.cluster.ctl(1, "purge_queue", "-p", "/fog", "purged by tool")
    broker.cluster.ctl(1, "delete_queue", "-p", "/fog", "deleted by tool")
    broker.channel.queue_delete("stream")
    broker.manage("DELETE", "/api/vhosts/doomed")

    assert broker.losses("in a vhost, ü") == [
        ("purge", "/fog", "purged by amqp", 1, "app1"),
        ("deletion", "/fog", "deleted by amqp", 11, "app1"),
        ("purge", "/fog", "purged by console", 2, "admin"),
        ("deletion", "/fog", "deleted by console", 12, "admin"),
        ("purge", "/fog", "purged by tool", 3, "rabbitmqctl"),
        ("deletion", "/fog", "deleted by tool", 13, "rabbitmqctl"),
        ("deletion", "/fog", "stream", 7, "app1"),
        ("deletion", "doomed", "in a vhost, ü", 4, "admin"),
    ]

    def reported_messages():
        events = json.loads(broker.cluster.ask(1, "history", "--json"))
        return sum(int(event["values"][1]) for event in events if event["code"] == "loss")

    wait_until(lambda: reported_messages() == 53, PATIENCE_SECONDS, "the supervisor reports all of them")


def test_the_normal_life_of_queues_is_no_loss(broker):
    broker.fill("exclusive", 3, exclusive=True)
    broker.fill("auto-delete", 3, auto_delete=True)
    broker.fill("empty", 0)
    broker.fill("refused", 3)
    broker.fill("real", 2)
    broker.age_queues()
    broker.fill("short-lived", 3)
    broker.fill("short-lived and large", 1000)

    for name in ("exclusive", "auto-delete", "empty", "short-lived", "short-lived and large"):
        broker.channel.queue_delete(name)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker):
        broker.connect("/fog").queue_delete("refused", if_empty=True)
    broker.channel.queue_delete("real")

    assert [queue for _, _, queue, _, _ in broker.losses("real")] == ["short-lived and large", "real"]


def test_a_flood_of_purges_pushes_out_no_other_loss(broker):
    broker.age_queues()
    broker.fill("precious", 1)
    broker.channel.queue_purge("precious")
    broker.fill("scratch", 0)

    for _ in range(1100):
        broker.channel.basic_publish("", "scratch", b"x")
        broker.channel.queue_purge("scratch")

    assert len(broker.losses("precious")) < 1000
