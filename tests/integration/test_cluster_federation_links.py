"""Which messages of a federated exchange arrive from a second broker while members drain, stop and die."""

import json
import re
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event
from urllib.parse import quote

import pika
import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.retry import Retry
from rmqcluster.broker.http import ManagementClient
from rmqcluster.cluster.core.operations import FEDERATION_AT_RISK
from rmqcluster.deploy.demo import node, rabbitmq
from tests.support import stock
from tests.support.clusters.cluster import HOST, PERSISTENT, Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(900)]
EXCHANGE = "amq.fanout"
QUEUE = "federated"
PLUGINS = "[rabbitmq_management,rabbitmq_federation].\n"
POLICY = "policies/%2Ffog/federated"


class FederatedSite:
    """A cluster whose `EXCHANGE` is federated, with RabbitMQ's default settings, from the broker `upstream`."""

    def __init__(self, cluster: Cluster, upstream: stock.StockBrokers) -> None:
        self.cluster = cluster
        self.upstream = upstream
        self.uri = f"amqp://{stock.USER}:{quote(stock.PASSWORD, '')}@{HOST}:{upstream.amqp[0]}/%2F"
        self.sent_count = 0

    def send(self, method: str, path: str, document: object = None) -> None:
        address = f"{HOST}:{self.cluster.demo.node(1).management_port}"
        client = ManagementClient(address, "admin", Secret(self.cluster.secret("admin")), None, PATIENCE_SECONDS)
        client.send(method, f"/api/{path}", document)

    def upstream_queues(self) -> list[str]:
        return [row["name"] for row in self.upstream.api("GET", "queues")]

    def start_link(self) -> None:
        """Start the link on member 1, by setting its policy there."""
        definition = {"federation-upstream": "partner"}
        self.send("PUT", POLICY, {"pattern": f"^{EXCHANGE}$", "apply-to": "exchanges", "definition": definition})
        self.await_binding()

    @contextmanager
    def linked(self) -> Iterator[None]:
        """Run the link during the block. Removing its policy afterwards has to clean up the upstream."""
        self.start_link()
        try:
            yield
        finally:
            self.cluster.heal()
            self.send("DELETE", POLICY)
        wait_until(lambda: not self.upstream_queues(), PATIENCE_SECONDS, "the upstream's queue is deleted")

    def await_binding(self) -> None:
        path = f"exchanges/%2F/{EXCHANGE}/bindings/source"
        wait_until(lambda: self.upstream.api("GET", path), PATIENCE_SECONDS, "the link has bound its queue")

    @contextmanager
    def losing_nothing(self) -> Iterator[None]:
        """Publish upstream during the block, and check that member 2 then delivers every confirmed message."""
        confirmed: list[bytes] = []
        received: set[bytes] = set()
        ending = Event()

        def publish() -> None:
            with pika.BlockingConnection(pika.URLParameters(self.uri)) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                while not ending.wait(0.05):
                    self.sent_count += 1
                    body = b"%d" % self.sent_count
                    channel.basic_publish(EXCHANGE, "", body, PERSISTENT)
                    confirmed.append(body)

        def receive(channel, delivery, _properties, body: bytes) -> None:
            received.add(body)
            channel.basic_ack(delivery.delivery_tag)

        def has_received_after(count: int) -> bool:
            with self.cluster.channel(2) as channel:
                channel.basic_consume(QUEUE, receive)
                channel.connection.sleep(0.5)
            return not received.isdisjoint(confirmed[count:])

        with ThreadPoolExecutor(1) as pool:
            publisher = pool.submit(publish)
            try:
                wait_until(lambda: has_received_after(0), PATIENCE_SECONDS, "messages flow")
                yield
                count = len(confirmed)
                wait_until(lambda: has_received_after(count), PATIENCE_SECONDS, "messages flow again")
            finally:
                ending.set()
            publisher.result()
        # A message that was requeued arrives after later ones.
        Retry(PATIENCE_SECONDS, 0.1).until(lambda: has_received_after(0) and received.issuperset(confirmed))
        missing = set(confirmed) - received
        assert not missing, f"{len(missing)} of {len(confirmed)} confirmed messages are missing"
        assert len(self.upstream_queues()) == 1

    def stop(self, *numbers: int) -> None:
        self.cluster.terminate(*numbers)
        assert {self.cluster.exit_code(number, PATIENCE_SECONDS) for number in numbers} == {0}

    def finding(self) -> dict[str, str]:
        findings = json.loads(self.cluster.cli(2, "doctor", "--json").stdout)
        [finding] = [row for row in findings if row["about"] == "federation"]
        return finding

    def follow_doctor(self) -> None:
        [arguments] = re.findall(r"rabbitmqctl (.*?)(?: \(\d\)|$)", self.finding()["mend"])
        self.cluster.ctl(2, *shlex.split(arguments))


@pytest.fixture(scope="module")
def site() -> Iterator[FederatedSite]:
    cluster = Cluster()
    try:
        (cluster.demo.directory / "enabled_plugins").write_text(PLUGINS)
        for member in cluster.demo.nodes:
            node.prepare(cluster.demo, member, cluster.owner)
        cluster.redis_start()
        cluster.start()
        with stock.stock_brokers(rabbitmq.activate(), plugins=PLUGINS) as upstream:
            cluster.await_members(seconds=3 * PATIENCE_SECONDS)
            site = FederatedSite(cluster, upstream)
            site.send("PUT", "parameters/federation-upstream/%2Ffog/partner", {"value": {"uri": site.uri}})
            with cluster.channel(2) as channel:
                channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
                channel.queue_bind(QUEUE, EXCHANGE)
            yield site
    finally:
        cluster.close()


def test_a_drain_loses_nothing(site):
    with site.linked():
        try:
            with site.losing_nothing():
                site.cluster.ask(2, "drain", site.cluster.name(1), "--yes", "--wait")
        finally:
            site.cluster.ask(2, "revive", site.cluster.name(1), "--yes")


def test_a_failover_strands_nothing(site):
    with site.linked(), site.losing_nothing():
        site.cluster.kill(1)


def test_a_broker_that_loses_its_supervisor_keeps_the_upstream_queue(site):
    with site.linked(), site.losing_nothing():
        broker = Path(f"/proc/{site.cluster.broker_pid(1)}/exe")
        site.cluster.kill_supervisor(1)
        wait_until(lambda: not broker.exists(), PATIENCE_SECONDS, "the broker has shut down")
        site.cluster.kill(1)


def test_messages_wait_upstream_while_all_members_are_stopped(site):
    with site.linked(), site.losing_nothing():
        site.stop(1, 2, 3)
        site.cluster.heal()


def test_an_existing_cluster_is_led_to_a_name_and_then_stops_a_member_without_loss(site):
    def is_drain_refused():
        result = site.cluster.asked(2, "drain", site.cluster.name(1), "--yes", "--json")
        assert result.returncode != 0
        return FEDERATION_AT_RISK in result.stdout  # a queue that is catching up may be the reason at first

    site.send("DELETE", "global-parameters/cluster_name")
    with site.linked():
        with site.losing_nothing():
            wait_until(is_drain_refused, PATIENCE_SECONDS, "the drain is refused for the link")

        site.follow_doctor()  # the publisher is paused, and its messages have arrived

        assert site.finding()["level"] == "ok"
        site.await_binding()
        with site.losing_nothing():
            site.stop(1)


def test_retiring_a_member_loses_nothing(site):
    """This comes last, because the member does not return."""
    site.start_link()
    with site.losing_nothing():
        site.cluster.ask(2, "retire", site.cluster.name(1), "--yes")
