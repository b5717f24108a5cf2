"""A stall of 8 s costs consumers, the bus and running tasks only the wait."""

import signal
import time
from contextlib import closing
from dataclasses import replace

import pytest

from rmqcluster.client import Consumer, Publisher
from rmqcluster.client.bus import Bus
from rmqcluster.client.servers import BusSettings
from rmqcluster.client.topology import declare_queue
from rmqcluster.deploy.demo import app, node, proc, tasks
from rmqcluster.tasks import Tasks
from tests.integration.slow_link import SlowLink
from tests.integration.workers_rig import client  # noqa: F401
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.jobs import JOBS_DIRECTORY, load_jobs

# ruff: noqa: F811
pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.timeout(600)]
jobs = load_jobs("idempotent_jobs")
STALL_SECONDS = 8


@pytest.fixture(scope="module")
def deployed():
    with closing(Cluster.formed(3)) as cluster:
        cluster.demo = app.deploy(cluster.demo, cluster.owner, print, ["idempotent_jobs"], JOBS_DIRECTORY)
        with Tasks(tasks.url(cluster.demo)) as operator:
            operator.apply([replace(operator.definition("linger"), idempotent=True)])
        yield cluster


def stall(processes):
    assert processes
    proc.send(processes, signal.SIGSTOP)
    try:
        time.sleep(STALL_SECONDS)  # the fault itself
    finally:
        proc.send(processes, signal.SIGCONT)


def test_a_consumer_keeps_its_messages_and_the_bus_its_queue_while_their_member_stalls(deployed):
    queue = "app1.stalled"
    servers = deployed.servers(1, user="app1", secret="application")
    declare_queue(queue, servers)
    with Consumer(queue, servers) as consumer, closing(Bus("stalled", BusSettings(servers))) as bus:
        bus.wait(PATIENCE_SECONDS)
        with Publisher(servers) as publisher:
            for number in range(10):
                publisher.publish(queue, "", str(number))
        held = [consumer.get(PATIENCE_SECONDS) for _ in range(10)]
        channels = consumer._channel, bus._post._channel

        stall(node.processes(deployed.demo, 1))

        with Publisher(servers) as publisher:
            publisher.publish(queue, "", "later").result()
        later = consumer.get(PATIENCE_SECONDS)
        for delivery in (*held, later):
            delivery.ack()
        assert (later.body, later.redelivered) == (b"later", False)
        assert (consumer._channel, bus._post._channel) == channels


def test_a_publisher_leaves_early_twice_and_then_waits(deployed):
    server = deployed.servers(1, user="app1", secret="application").listed[0]
    with SlowLink(server) as link:
        publisher = Publisher(link.servers)
        for count in (1, 2, 3):
            wait_until(lambda count=count: link.connections == count and publisher.server, PATIENCE_SECONDS, "it opens")
            link.hang()
        time.sleep(STALL_SECONDS)  # the fault itself
        publisher.close(0)
        assert link.connections == 3


@pytest.mark.release
@pytest.mark.parametrize("part", ["members", "workers", "scheduler", "postgres"])
@pytest.mark.proves("T6")
def test_a_running_task_outlasts_a_stall(deployed, client, part):
    """The task is idempotent, because those are taken from a worker soonest."""
    demo = deployed.demo
    task = client.submit(jobs.linger)
    query = "select 1 as one from task join worker w on w.id = worker where task.id = %s and state = 'running'"
    wait_until(lambda: client.rows(f"{query} and w.running > 0", (task,)), PATIENCE_SECONDS, "it runs")
    history = client.look(task)["history"]
    logs = [demo.directory / f"{name}.log" for name in (*tasks.WORKERS, "scheduler")]
    disconnections = [log.read_text().count("no connection to") for log in logs]

    if part == "members":
        stall([process for number in deployed.numbers for process in node.processes(demo, number)])
    else:
        names = tasks.WORKERS if part == "workers" else [part]
        stall([process for name in names for process in tasks.processes(demo, name)])

    assert client.result(client.submit(jobs.cube, 3), PATIENCE_SECONDS) == 27
    [resumed] = client.rows("select now() as at")
    reported = f"{query} and w.seen_at > %s + interval '4 seconds'"
    wait_until(lambda: client.rows(reported, (task, resumed["at"])), PATIENCE_SECONDS, "its worker keeps reporting")
    assert client.look(task)["history"] == history
    if part != "members":  # publishers leave a silent member
        assert [log.read_text().count("no connection to") for log in logs] == disconnections
    client.cancel(task)
