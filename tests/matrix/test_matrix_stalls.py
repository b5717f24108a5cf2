"""One part stands still, or takes long: the others go on, and it comes back with every confirmed message."""

import re
import time
from contextlib import ExitStack, closing

import pytest

from rmqcluster.base.timed_http import TimedConnection, ask
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.netcluster import BACK_SECONDS, NetCluster, machine
from tests.support.clusters.network import why_impossible
from tests.support.clusters.scene import RECOVERY_SECONDS, broker_pid, goes_on, identity, queues, under_load, whole
from tests.support.common import PATIENCE_SECONDS, wait_until

SILENT_SECONDS = 10.0
MANY_QUEUES = 500
GROWTH_SECONDS = 900
PEER_DOWN = re.compile(r"node \S+ down: ")
ON_BOTH_STORES = pytest.mark.parametrize("series", ["4.1", "4.2"], ids=["mnesia", "khepri"])


@pytest.fixture
def cleanup():
    with ExitStack() as stack:
        yield stack


def readiness(cluster, number):
    connection = TimedConnection(cluster.address(number), cluster.demo.node(number).http_port, timeout=10)
    return ask(connection, "GET", "/readyz")[1].decode().strip()


def test_k31_a_frozen_broker_is_restarted_while_the_others_stay_ready(cleanup):
    cluster = cleanup.enter_context(closing(Cluster(3, {"RMQCLUSTER_FROZEN_SECONDS": "10"})))
    cluster.form()
    with under_load(cluster):
        before, disks, states = cluster.broker_pids(), identity(cluster), set()

        def is_restarted():
            assert [readiness(cluster, 1), readiness(cluster, 2)] == ["ready", "ready"]
            states.add((cluster.row(3).get("state"), readiness(cluster, 3) == "ready"))
            return broker_pid(cluster, 3) not in (before[3], None)

        cluster.pause_process(before[3])
        wait_until(is_restarted, PATIENCE_SECONDS, "the frozen broker is restarted")

    assert ("frozen", False) in states
    assert [cluster.broker_pid(1), cluster.broker_pid(2)] == [before[1], before[2]]
    assert identity(cluster) == disks


@ON_BOTH_STORES
def test_d9_a_short_peer_timeout_drops_a_silent_host_which_returns_by_itself(cleanup, series):
    cluster = hosts(cleanup, series, {"RMQCLUSTER_PEER_TIMEOUT_SECONDS": "1.5"})
    disks = identity(cluster)
    with under_load(cluster) as load:
        assert dropped_during_silence(cluster)
        goes_on(load, RECOVERY_SECONDS)
        wait_until(lambda: cluster.is_united() and whole(cluster, 3), BACK_SECONDS, "it is back with its replicas")

    assert identity(cluster) == disks


@ON_BOTH_STORES
def test_d9_a_longer_peer_timeout_rides_out_a_silent_host(cleanup, series):
    cluster = hosts(cleanup, series, {"RMQCLUSTER_PEER_TIMEOUT_SECONDS": "35"})
    before = cluster.broker_pids(), peer_losses(cluster)
    with under_load(cluster):
        assert not dropped_during_silence(cluster)

    assert (cluster.broker_pids(), peer_losses(cluster)) == before


@pytest.mark.timeout(2 * GROWTH_SECONDS)
def test_k15_hundreds_of_queues_grow_onto_a_late_member(cleanup):
    cluster = cleanup.enter_context(closing(Cluster()))
    cluster.redis_start()
    cluster.start(1, 2)
    cluster.await_members(1, 2)
    with cluster.channel(1) as channel:
        for number in range(MANY_QUEUES):
            channel.queue_declare(f"many.{number}", durable=True, arguments={"x-queue-type": "quorum"})
    before = len(cluster.history("done"))
    cluster.start(3)

    def has_grown():
        assert [text for kind in ("failed", "waiting") for text in cluster.history(kind) if "nodedown" in text] == []
        assert cluster.history("unknown") == [], "a batch timed out"
        return any("every queue has its replicas" in text for text in cluster.history("done")[before:])

    wait_until(has_grown, GROWTH_SECONDS, "the growth ends")
    wait_until(lambda: whole(cluster, 1), PATIENCE_SECONDS, "every queue has three replicas")
    assert len(queues(cluster, 1)) >= MANY_QUEUES


def hosts(cleanup, series, settings):
    if reason := why_impossible():
        pytest.skip(reason)
    cluster = cleanup.enter_context(closing(NetCluster(3, settings)))
    cluster.use_series(series)
    cluster.form()
    return cluster


def dropped_during_silence(cluster):
    """Like a paused virtual machine: nothing runs on the third host, and not even its kernel answers."""
    before = peer_losses(cluster)
    cluster.pause(3)
    cluster.isolate(3)
    cluster.network.cable(machine(3), "down")
    time.sleep(SILENT_SECONDS)  # the fault itself
    dropped = peer_losses(cluster) != before
    cluster.network.cable(machine(3), "up")
    cluster.network.heal()
    cluster.resume(3)
    return dropped


def peer_losses(cluster):
    return [line for number in cluster.numbers for line in cluster.log(number, 100_000) if PEER_DOWN.search(line)]
