"""The product's HAProxy: whom it disconnects, and whom it never does."""

import time
from contextlib import ExitStack, contextmanager

import pika
import pytest
from pika.exceptions import AMQPConnectionError

from rmqcluster.deploy.demo import proxy as demo_proxy
from rmqcluster.deploy.demo.state import HOST
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.supervisor.api.health import LIVE_SECONDS
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.proxy_rig import proxy_of

pytestmark = pytest.mark.skipif(not demo_proxy.is_installed(), reason="HAProxy is not installed")


@pytest.fixture
def members(formed):
    formed.heal()
    yield formed
    formed.heal()


@contextmanager
def connected(cluster, proxy, count=3):
    """Without heartbeats, so that only the proxy can end them."""
    url = f"amqp://app1:{cluster.secret('application')}@{HOST}:{proxy.ports['amqp']}/app1?heartbeat=0"
    with ExitStack() as ends:
        connections = [ends.enter_context(pika.BlockingConnection(pika.URLParameters(url))) for _ in range(count)]
        yield connections


def survivors(connections):
    count = 0
    for connection in connections:
        try:
            connection.channel().close()
        except AMQPConnectionError:
            continue
        count += 1
    return count


@pytest.mark.ci
@pytest.mark.proves("N2", "N4")
def test_only_the_clients_of_a_frozen_broker_are_disconnected(members):
    with proxy_of(members) as proxy:
        proxy.await_open(1, 2, 3)
        with connected(members, proxy) as connections:
            broker = members.broker_pid(2)
            members.pause_process(broker)
            try:
                wait_until(lambda: proxy.members()[2] == (False, 0), PATIENCE_SECONDS, "its client is disconnected")
                assert members.name(2) not in members.ctl(1, "eval", "nodes().")
                assert survivors(connections) == 2
            finally:
                members.resume_process(broker)
        [record] = wait_until(lambda: members.history("disconnect"), PATIENCE_SECONDS, "the history has the cut")
        assert f"disconnects 1 client of {members.name(2)}" in record
        proxy.await_open(1, 2, 3)


@pytest.mark.slow
def test_no_client_is_cut_off_while_the_brokers_serve(members):
    with proxy_of(members) as proxy:
        proxy.await_open(1, 2, 3)
        with connected(members, proxy) as connections:
            logged = members.log(1, 100_000)
            time.sleep(5)
            assert len(members.log(1, 100_000)) - len(logged) < 5, "the checks fill the broker's log"

            for number in 2 * members.numbers:
                members.pause(number)
                time.sleep(1)
                members.resume(number)
            assert survivors(connections) == 3, "after stalls of a second"

            for pids in ([proxy.pid], [members.supervisor_pid(number) for number in members.numbers]):
                list(map(members.pause_process, pids))
                time.sleep(LIVE_SECONDS + 2)
                if proxy.pid not in pids:
                    with connected(members, proxy) as newcomers:
                        assert survivors(newcomers) == 3
                list(map(members.resume_process, pids))
                time.sleep(3)
                assert survivors(connections) == 3, f"after the hang of {pids}"

            members.redis_kill()
            time.sleep(LIVE_SECONDS)
            with connected(members, proxy) as newcomers:
                members.redis_start()
                members.await_members()
                assert survivors(connections + newcomers) == 6, "after an outage of Redis"


@pytest.mark.slow
@pytest.mark.timeout(200 + 2 * PATIENCE_SECONDS)
def test_an_idle_connection_without_heartbeats_lasts(members):
    with proxy_of(members) as proxy, connected(members, proxy) as connections:
        time.sleep(200)
        assert survivors(connections) == 3


@pytest.mark.slow
def test_clients_are_served_although_no_check_gets_through(members):
    [closed] = free_ports(1, members.demo.ports())
    with proxy_of(members, management_port=closed, http_port=closed) as proxy:
        wait_until(lambda: "'probes' has no server available" in proxy.log(), PATIENCE_SECONDS, "all probes fail")
        proxy.await_open(1, 2, 3)
        with connected(members, proxy) as connections:
            time.sleep(2)
            assert survivors(connections) == 3


@pytest.mark.slow
def test_the_log_leads_from_a_connection_at_the_broker_to_its_client(members):
    with proxy_of(members) as proxy, connected(members, proxy, 1) as [connection]:
        own_port = connection._impl._transport._sock.getsockname()[1]
        rows = map(str.split, members.ctl(1, "list_connections", "-s", "user", "peer_port").splitlines())
        [seen_port] = [row[1] for row in rows if row[0] == "app1"]
        assert f"client {HOST}:{own_port} is {HOST}:{seen_port} at amqp/rmq" in proxy.log()
