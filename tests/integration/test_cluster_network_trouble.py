"""Slow links, a missing management port and a cut beyond the grace period, on three hosts behind the proxy."""

import math
import time
from functools import partial

import pika
import pytest

from bench import restraint, sides
from tests.support.clusters.netcluster import machine
from tests.support.clusters.network import why_impossible
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.everyday_clients import Harm

pytestmark = pytest.mark.slow
SHORT_GRACE = {"RMQCLUSTER_PEER_TIMEOUT_SECONDS": "1.5"}


@pytest.fixture(scope="module")
def side():
    """With the shortest grace period in use, where a needless reaction comes soonest."""
    if reason := why_impossible():
        pytest.skip(reason)
    with sides.formed(is_ours=True, settings=SHORT_GRACE) as formed:
        yield formed


@pytest.mark.release
@pytest.mark.proves("N3")
def test_a_large_message_on_slow_links_is_confirmed(side):
    with side.everyday_clients() as clients:
        assert restraint.publish_on_slow_links(side) < math.inf
        assert clients.harm(PATIENCE_SECONDS) == Harm()


def test_a_full_member_gets_no_new_clients(side):
    set_limit = partial(side.cluster.ctl, 3, "--longnames", "eval")
    side.proxy.await_open(1, 2, 3)
    set_limit("application:set_env(rabbit, connection_max, 1).")
    with side.connect(3):
        side.proxy.await_open(1, 2)
    set_limit("application:set_env(rabbit, connection_max, infinity).")
    side.proxy.await_open(1, 2, 3)


def test_a_member_without_its_management_port_keeps_its_clients(side):
    with side.everyday_clients() as clients:
        side.cluster.ctl(1, "--longnames", "eval", "application:stop(rabbitmq_management).")
        side.proxy.await_open(2, 3)
        time.sleep(5)  # the fault itself
        side.cluster.ctl(1, "--longnames", "eval", "application:start(rabbitmq_management).")
        side.proxy.await_open(1, 2, 3)
        assert clients.harm(PATIENCE_SECONDS) == Harm()


@pytest.mark.release
@pytest.mark.proves("N4")
def test_a_member_that_was_cut_off_learns_which_clients_have_left(side):
    """These have no heartbeats, and the broker has nothing to send them. A direct client keeps its socket as it was."""

    def keepalives():
        """Return the options of the socket of each connection."""
        options = "inet:getopts(Socket, [keepalive | [{raw, 6, Option, 4} || Option <- [4, 5, 6]]])"
        sockets = "Pid <- rabbit_networking:local_connections(), {links, Links} <- [process_info(Pid, links)]"
        return cluster.ctl(1, "--longnames", "eval", f"[{options} || {sockets}, Socket <- Links, is_port(Socket)].")

    cluster = side.cluster
    count = "length(rabbit_networking:local_connections())."
    direct = pika.BlockingConnection(pika.URLParameters(f"{side.direct_urls(1)[0]}?heartbeat=0"))
    usual_keepalives = keepalives()
    assert "keepalive" in usual_keepalives
    with side.only(1):
        idle = [pika.BlockingConnection(pika.URLParameters(f"{side.urls()[0]}?heartbeat=0")) for _ in range(3)]
    assert int(cluster.ctl(1, "--longnames", "eval", count)) == len(idle) + 1

    cluster.network.cable(machine(1), "down")
    records = wait_until(lambda: cluster.history("disconnect"), PATIENCE_SECONDS, "the cut is recorded")
    wait_until(lambda: side.proxy.members()[1] == (False, 0), PATIENCE_SECONDS, "the proxy has closed them")
    cluster.network.cable(machine(1), "up")

    assert f"disconnects 3 clients of {cluster.name(1)}" in records[0]
    wait_until(lambda: int(cluster.ctl(1, "--longnames", "eval", count)) == 1, PATIENCE_SECONDS, "the broker lets go")
    wait_until(lambda: keepalives() == usual_keepalives, PATIENCE_SECONDS, "the socket's options are restored")
    with direct:
        assert direct.channel().is_open
    for connection in idle:
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            connection.channel()
