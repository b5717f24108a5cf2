"""Ten libraries with their default settings work while a member is away, and none is left waiting afterwards."""

import shutil
import signal
import time
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from random import Random

import pytest

from rmqcluster.base.retry import Retry
from rmqcluster.client.topology import through_any
from rmqcluster.deploy.demo import layout, setups
from tests.robustness.scene import SOON_SECONDS, Scene
from tests.robustness.sites import lived_in_site
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.network import why_impossible
from tests.support.common import series_with_khepri, wait_until
from tests.support.drivers.on_hosts import HostsDriver
from tests.support.drivers.validator import await_whole, validated
from tests.support.other_clients import fleet
from tests.support.other_clients.fleet import BESIDE, SIDES
from tests.support.proxy_rig import proxy_of

pytestmark = [
    pytest.mark.broker,
    pytest.mark.timeout(1200),
    pytest.mark.xdist_group("other-clients"),
    pytest.mark.proves("C1", "C2", "C3"),
]

VHOST = "app1"
PLUGINS = "[rabbitmq_management,rabbitmq_shovel,rabbitmq_mqtt,rabbitmq_stomp,rabbitmq_stream].\n"
# On all addresses; the demo would choose ports on loopback.
LISTENERS = "mqtt.listeners.tcp.1 = 1883\nstomp.listeners.tcp.1 = 61613\nstream.listeners.tcp.1 = 5552\n"
AWAY_SECONDS = 120.0
CLOSING_SECONDS = 45.0  # RabbitMQ gives an idle client 30 s to confirm the close
# It picks its members itself, so it may use a silent one from either side.
STREAMS = ("rstream",)


@pytest.fixture(scope="module")
def variables(tmp_path_factory):
    if reason := why_impossible() or (not shutil.which("npm") and "Node.js and npm are not installed"):
        pytest.skip(reason)
    return fleet.install(tmp_path_factory.mktemp("libraries"))


@pytest.fixture(scope="module")
def cluster(variables):
    with closing(NetCluster(settings={"RMQCLUSTER_QUORUM_VHOSTS": VHOST}, series=series_with_khepri())) as cluster:
        layout.write(cluster.demo.directory / setups.PLUGINS, PLUGINS, cluster.owner)
        for number in cluster.numbers:
            layout.write(cluster.demo.node_directory(number) / "conf.d/70-listeners.conf", LISTENERS, cluster.owner)
            lines = f"stream.advertised_host = {cluster.address(number)}\n"
            layout.write(cluster.demo.node_directory(number) / "conf.d/70-clients.conf", lines, cluster.owner)
        cluster.form()
        yield cluster


@pytest.fixture(scope="module")
def site(cluster):
    with lived_in_site("khepri", lambda: nullcontext(HostsDriver(cluster))) as site:
        local = {"pattern": "^(aio_pika|amqplib|rstream)", "definition": {"queue-leader-locator": "client-local"}}
        site.home.api("PUT", f"policies/{VHOST}/local", local)
        yield site


def declare_here(channel):
    """These queues are lost with the member, whichever side their clients are on."""
    channel.queue_declare("rhea", durable=True)
    channel.queue_delete("rstream")
    channel.queue_declare("rstream", durable=True, arguments={"x-queue-type": "stream"})
    for side in SIDES:
        for library, auto_delete in (("aio_pika", True), ("amqplib", False)):
            channel.queue_delete(f"{library}.{side}")
            channel.queue_declare(f"{library}.{side}", auto_delete=auto_delete)


@pytest.fixture
def strike(cluster, site, variables, tmp_path):
    """The block strikes the lease holder. Afterwards the cluster is whole, and every client is served."""

    @contextmanager
    def block(*, is_proxied=False):
        with validated(site.driver, site.traffic) as allowance:
            scene = Scene(site.driver, allowance, Random(0))
            node = scene.lease_holder()
            servers = cluster.servers(user="app1", secret="application")
            by_node = dict(zip(scene.nodes, servers.listed, strict=True))
            members = [replace(by_node[name], vhost=VHOST) for name in (node, *scene.others(node))]
            through_any(servers.with_servers(members[:1]), declare_here, "the queues were not declared")
            with ExitStack() as ends:
                proxy = ends.enter_context(proxy_of(cluster, {"mqtt": 1883, "stomp": 61613})) if is_proxied else None
                with proxy.only(scene.nodes.index(node) + 1) if proxy else nullcontext():
                    clients = ends.enter_context(fleet.running(tmp_path, members, fleet.LIBRARIES, variables, proxy))
                yield scene, node, clients
                site.driver.heal()
                await_whole(site.driver)
                clients.assert_served("after the fault")
        site.home.assert_waiting()

    return block


def await_removal(scene, node):
    lookup = f'rabbit_amqqueue:exists(rabbit_misc:r(<<"{VHOST}">>, queue, <<"pika.{fleet.STRUCK}">>)).'
    other = scene.any_but(node)
    wait_until(lambda: "false" in scene.driver.rabbitmqctl(other, "eval", lookup), SOON_SECONDS, "its queue is removed")


@pytest.mark.release
def test_a_member_is_killed_and_stays_away(strike):
    with strike() as (scene, node, clients):
        returns_at = time.monotonic() + AWAY_SECONDS
        scene.kill(node)
        clients.assert_served("while it is away")
        time.sleep(max(0, returns_at - time.monotonic()))
        clients.assert_served("two minutes later")


def test_a_broker_crashes_and_is_started_again(strike):
    with strike() as (scene, node, clients):
        scene.may_restart(node)
        scene.driver.signal_broker(node, signal.SIGKILL)
        clients.assert_served("after the crash")


def test_a_member_is_frozen_and_the_proxy_moves_its_clients(strike):
    """When it wakes up, its old queues have the names of the new ones."""
    with strike(is_proxied=True) as (scene, node, clients):
        scene.driver.freeze(node)
        clients.assert_served("while it is frozen", but=STREAMS)


def test_a_member_loses_its_peers_and_the_proxy_moves_its_clients(strike, cluster):
    """The proxy still reaches it, and so does Redis."""
    with strike(is_proxied=True) as (scene, node, clients):
        cluster.isolate(scene.nodes.index(node) + 1, redis=False)
        clients.assert_served("while it is cut off", but=STREAMS)


def test_a_member_is_cut_off_and_its_clients_stay(strike):
    """It disconnects them when it returns, although Redis is gone."""
    with strike() as (scene, node, clients):
        scene.driver.isolate_host(node)
        await_removal(scene, node)
        clients.assert_served("beside it", [BESIDE], but=STREAMS)
        scene.driver.kill_redis()
        scene.driver.reconnect()
        clients.assert_served("without Redis")


@pytest.mark.release
@pytest.mark.proves("C4")
def test_a_member_is_drained(strike):
    with strike() as (scene, node, clients):
        said = scene.ask("drain", node, "--yes").stdout
        try:
            assert "no client, no leader" in said
            assert scene.driver.api(scene.any_but(node), f"queues/{VHOST}/rstream?disable_stats=true")["node"] != node
            connections = '[C || C <- rabbit_connection_tracking:list_on_node(node()), element(4, C) =:= <<"app1">>].'
            left = Retry(CLOSING_SECONDS, 2.0).until_gone(
                lambda: scene.driver.rabbitmqctl(node, "eval", connections).strip("[]\n")
            )
            assert not left
            clients.assert_served("while it is drained")
        finally:
            scene.ask("revive", node)


def test_the_members_restart_in_turn(strike):
    with strike() as (scene, first, clients):
        for node in (first, *scene.others(first)):
            scene.may_restart(node)
            scene.driver.stop(node)
            clients.assert_served(f"while {node} is stopped")
            scene.driver.start(node)
            await_whole(scene.driver)
