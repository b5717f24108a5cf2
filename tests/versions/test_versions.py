"""The main promises on each RabbitMQ series, with one cluster for each (`make test-versions`)."""

import os
from collections.abc import Iterator
from contextlib import closing

import pytest

from rmqcluster.client import Consumer, Publisher, declare_queue
from rmqcluster.deploy.demo import rabbitmq, tasks
from rmqcluster.tasks.client import Tasks
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

SERIES = (os.environ.get("VERSIONS") or "3.10 3.13 4.1 4.2 newest").split()
QUEUE = "app1.numbers"
BATCH = 30


# Most other tests run on the newest series, so this is what a release proves of 4.2.
@pytest.fixture(params=[pytest.param(one, marks=[pytest.mark.release] if one == "4.2" else []) for one in SERIES])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    rabbitmq.choose(request.param, print)  # a series that cannot be installed fails; `Cluster` would skip it
    with closing(Cluster(series=request.param)) as made:
        yield made


@pytest.mark.proves("S8")
@pytest.mark.timeout(900)
def test_form_fail_over_replace_a_disk_and_run_tasks(cluster: Cluster) -> None:
    """An application publishes before, during and after the loss of the master and its disk, and loses nothing."""
    cluster.form()
    cluster.assert_one()
    assert cluster.api(1, "/api/overview")[1]["rabbitmq_version"].startswith(f"{cluster.demo.rabbitmq_series}.")
    servers = cluster.servers(user="app1", secret="application")
    declare_queue(QUEUE, servers=servers)
    cluster.demo = tasks.start(cluster.demo, cluster.owner, print, ("scheduler", "worker1"))
    confirmed: set[bytes] = set()

    with Publisher(servers) as publisher, Tasks(tasks.database(cluster.demo.directory), by="test") as submitter:

        def work(stage: str) -> None:
            bodies = [f"{stage} {number}".encode() for number in range(BATCH)]
            for sent in [publisher.publish(QUEUE, "", body) for body in bodies]:
                sent.result()
            confirmed.update(bodies)
            assert submitter.wait(submitter.submit("hello", stage), PATIENCE_SECONDS).state == "succeeded"

        work("formed")
        await_healthy(cluster)
        lost = cluster.redis_dump()["master"]
        [master] = [number for number in cluster.numbers if cluster.name(number) == lost]
        cluster.kill(master)
        work("degraded")
        wait_until(lambda: cluster.redis_dump()["master"] not in (lost, None), PATIENCE_SECONDS, "the master moves")

        cluster.wipe_disk(master)
        cluster.start(master)
        cluster.await_members()
        await_healthy(cluster)
        cluster.assert_one()
        cluster.kill(master % 3 + 1)  # from here on, every majority needs the new replicas
        work("replaced")

    with Consumer(QUEUE, servers=servers) as consumer:
        while confirmed:
            delivery = consumer.get(timeout=PATIENCE_SECONDS)
            confirmed.discard(delivery.body)
            delivery.ack()


def await_healthy(cluster: Cluster) -> None:
    def is_healthy() -> bool:
        return all((cluster.status(number) or {}).get("verdict") == "healthy" for number in cluster.numbers)

    wait_until(is_healthy, PATIENCE_SECONDS, "all members report a healthy cluster")
