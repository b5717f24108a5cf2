"""On three hosts: a member with a bad link stays in service where its stop would cost messages."""

import json
from contextlib import closing, contextmanager, suppress

import pika
import pytest

from bench.hostloss import OURS
from bench.table import version
from rmqcluster.broker.version import as_numbers
from rmqcluster.deploy.demo import layout, setups
from tests.support import limping_faults as faults
from tests.support.clusters.cluster import PERSISTENT, await_ready, drain
from tests.support.clusters.netcluster import NetCluster, machine
from tests.support.clusters.network import why_impossible
from tests.support.common import PATIENCE_SECONDS, never, wait_until
from tests.support.limping_faults import Roles

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

PLUGINS = "[rabbitmq_management,rabbitmq_federation].\n"
CLASSIC_HERE = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}
UNTOUCHED_SECONDS = 30.0  # longer than a named fault has to last, and than the brokers' connection survives it


@pytest.fixture(scope="module")
def cluster(needs_broker):
    if reason := why_impossible():
        pytest.skip(reason)
    if as_numbers(version()) < (4, 2):
        pytest.skip("only a cluster on Khepri sets a member aside by itself")
    with closing(NetCluster(3, OURS)) as formed:
        for directory in (formed.demo.directory, *map(formed.demo.node_directory, formed.numbers)):
            layout.write(directory / setups.PLUGINS, PLUGINS, formed.owner)
        formed.form()
        yield formed


@pytest.fixture(autouse=True)
def _healthy(cluster):
    wait_until(lambda: field(cluster, 1, "verdict") == "healthy", PATIENCE_SECONDS, "the cluster is HEALTHY")


def field(cluster, number, name):
    return (cluster.status(number) or {}).get(name)


def ctl(cluster, number, *arguments):
    return cluster.ctl(number, "--longnames", *arguments)


@contextmanager
def connection_to(cluster, number):
    """Connect as the application. Its connection may not survive the fault."""
    address = f"{cluster.address(number)}:{cluster.demo.node(number).amqp_port}"
    connection = pika.BlockingConnection(
        pika.URLParameters(f"amqp://app1:{cluster.secret('application')}@{address}/app1")
    )
    try:
        yield connection
    finally:
        with suppress(pika.exceptions.AMQPError):
            connection.close()


def lose_half_of_the_probes(cluster):
    """Make the links to member 2 lossy for new connections only. Without its peers, RabbitMQ would end its links."""
    new_connections = ("-p", "tcp", "--syn", "--dport", str(cluster.demo.node(2).dist_port))
    half = ("-m", "statistic", "--mode", "random", "--probability", "0.5")
    return cluster.network.dropping([(machine(peer), machine(2)) for peer in (1, 3)], (*new_connections, *half))


def assert_only_named(cluster, obstacle, meanwhile=lambda: None):
    """Check that member 2 keeps its broker for this reason."""
    broker = cluster.broker_pid(2)

    def is_named():
        meanwhile()
        assert not field(cluster, 1, "set_aside"), "it was set aside"
        return any(obstacle in reason for reason in field(cluster, 1, "reasons") or ())

    wait_until(is_named, PATIENCE_SECONDS, obstacle)
    never(lambda: meanwhile() or field(cluster, 1, "set_aside"), UNTOUCHED_SECONDS, "it was set aside")
    assert cluster.broker_pid(2) == broker


@pytest.mark.proves("J3")
def test_a_publisher_on_another_member_keeps_the_only_copy_in_service(cluster):
    with connection_to(cluster, 2) as declaring:
        declaring.channel().queue_declare("mail", durable=True, arguments=CLASSIC_HERE)
    with connection_to(cluster, 1) as connection:
        channel = connection.channel()

        def publish():
            channel.basic_publish("", "mail", bytes(2000), PERSISTENT)

        publish()
        with faults.drop_large_packets(cluster, Roles(2, 1, 3)):
            assert_only_named(cluster, "only copy of the queue app1 mail", publish)

        def has_arrived():
            channel.basic_publish("", "mail", b"after the fault", PERSISTENT)
            return b"after the fault" in drain(channel, "mail")

        wait_until(cluster.is_united, PATIENCE_SECONDS, "the brokers see each other")
        wait_until(has_arrived, PATIENCE_SECONDS, "the queue serves its publisher again")
        channel.queue_delete("mail")


@pytest.mark.proves("H1", "J3")
def test_a_federation_link_keeps_a_member_of_an_unnamed_cluster_in_service(cluster):
    """The upstream is another exchange of this cluster, reached through member 1."""

    def upstream_queues():
        names = ctl(cluster, 1, "list_queues", "--vhost", "app1", "--silent", "name").splitlines()
        return [name for name in names if name.startswith("federation:")]

    address = f"{cluster.address(1)}:{cluster.demo.node(1).amqp_port}"
    upstream = {"uri": f"amqp://app1:{cluster.secret('application')}@{address}/app1", "exchange": "amq.topic"}
    ctl(cluster, 2, "clear_global_parameter", "cluster_name")
    ctl(cluster, 2, "set_parameter", "--vhost", "app1", "federation-upstream", "partner", json.dumps(upstream))
    policy = ("federated", "^amq.fanout$", '{"federation-upstream": "partner"}')
    ctl(cluster, 2, "set_policy", "--vhost", "app1", "--apply-to", "exchanges", *policy)
    [queue] = wait_until(upstream_queues, PATIENCE_SECONDS, "the link runs")
    assert "-> rmq2@" in queue

    with lose_half_of_the_probes(cluster):
        assert_only_named(cluster, f"the federation links on {cluster.name(2)} would lose messages")
        refused = cluster.asked(1, "drain", cluster.name(2), "--yes")
        assert refused.returncode != 0
        assert "federation links" in refused.stdout + refused.stderr

    assert queue in upstream_queues()


def test_the_count_of_a_classic_queue_outlives_the_lease_holder_that_had_it(cluster):
    """This comes last, because the member stays down."""
    with cluster.redis() as client:
        [lease] = [json.loads(client.get(key)) for key in client.keys("*:monitor:lease")]
    [holder] = [number for number in cluster.numbers if cluster.name(number) == lease["node"]]
    survivors = [number for number in cluster.numbers if number != holder]
    with connection_to(cluster, holder) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True, arguments=CLASSIC_HERE)
        for _ in range(100):
            channel.basic_publish("", "orders", b"order", PERSISTENT)
        await_ready(channel, "orders", 100)

    def copies(number):
        return field(cluster, number, "single_copies") or {}

    wait_until(lambda: all(copies(number).get("messages") == 100 for number in survivors), PATIENCE_SECONDS, "counted")
    cluster.kill(holder)
    wait_until(lambda: copies(survivors[0]).get("uncounted"), PATIENCE_SECONDS, "the queue is seen to be down")

    said = cluster.cli(survivors[0], "status").stdout
    assert "with 100 messages at the last count: app1 orders" in said, said
