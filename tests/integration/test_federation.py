"""Brokers that know nothing of each other, used as one."""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from threading import Thread

import pytest

from rmqcluster.client import Delivery, Federation, Servers
from tests.support.clusters.cluster import HOST, Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = pytest.mark.slow
QUEUE = "admin.jobs"
JOBS = 300


@pytest.fixture(scope="module")
def brokers() -> Iterator[list[Cluster]]:
    """Three clusters of one member each, with a queue of the same name."""
    with ExitStack() as ends:
        found = []
        for _ in range(3):
            one = Cluster(1)
            ends.callback(one.close)
            one.redis_start()
            one.start()
            found.append(one)
        for one in found:
            one.await_members()
            with one.channel(1) as channel:
                channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
        for one in found:  # RabbitMQ writes a new queue to its disk up to three seconds late
            wait_until(partial(is_written, one), PATIENCE_SECONDS, "the queue is on its disk")
        yield found


def is_written(one: Cluster) -> bool:
    registers = one.demo.node_directory(1).glob("mnesia/**/names.dets")
    return any(QUEUE.encode() in path.read_bytes() for path in registers)


def servers(brokers: list[Cluster]) -> Servers:
    return Servers(server for one in brokers for server in one.servers().listed)


def test_nothing_is_lost_while_any_broker_is_away(brokers: list[Cluster]) -> None:
    """Two of three are killed and return: each job is put somewhere, and done; what comes again has the same id."""
    done: Counter[str | None] = Counter()

    def work(jobs: Iterator[Delivery]) -> None:
        for job in jobs:
            done[job.message_id] += 1
            job.ack()

    with Federation(servers(brokers)) as federation, federation.consume(QUEUE, prefetch=10) as consumer:
        worker = Thread(target=work, args=(iter(consumer),))
        worker.start()
        wait_until(lambda: all(federation.connected().values()), PATIENCE_SECONDS, "all can be given jobs")
        sent = [federation.publish("", QUEUE, str(number)) for number in range(JOBS)]
        for one in brokers[:2]:
            one.kill()
        sent += [federation.publish("", QUEUE, str(number)) for number in range(JOBS)]
        wait_until(lambda: sum(federation.connected().values()) == 1, PATIENCE_SECONDS, "two are missed")
        for one in brokers[:2]:
            one.start()
        confirmed = {future.result(PATIENCE_SECONDS).message_id for future in sent}
        wait_until(lambda: confirmed <= set(done), PATIENCE_SECONDS, "every job is done")
        wait_until(lambda: all(federation.connected().values()), PATIENCE_SECONDS, "all are used again")
    worker.join(PATIENCE_SECONDS)
    assert len(confirmed) == 2 * JOBS
    assert len(done) == 2 * JOBS


def test_a_long_queue_does_not_keep_the_others_waiting(brokers: list[Cluster]) -> None:
    """One broker has many jobs and another few: both get their turn."""
    queue = "admin.turns"  # repeats of another test's jobs may wait in QUEUE
    for one, jobs in zip(brokers, (200, 6, 6), strict=True):
        one.heal()
        with one.channel(1) as channel:
            channel.queue_declare(queue, durable=True)
            for _ in range(jobs):
                channel.basic_publish("", queue, str(jobs))
    with Federation(servers(brokers)) as federation, federation.consume(queue) as consumer:
        came = []
        for _ in range(15):
            wait_until(lambda: len(consumer._offers) == 3, PATIENCE_SECONDS, "each has a message to offer")
            job = consumer.get(PATIENCE_SECONDS)
            came.append(job.body)
            job.ack()
    assert Counter(came) == {b"200": 5, b"6": 10}


def test_an_operator_sees_which_broker_works(brokers: list[Cluster]) -> None:
    """`rmqcluster federation show` tries each by itself, and fails when one cannot be used."""
    urls = [f"amqp://admin:{one.secret('admin')}@{HOST}:{one.demo.node(1).amqp_port}" for one in brokers]
    environment = {**os.environ, "RMQCLUSTER_SERVERS": ",".join(urls)}
    argv = [sys.executable, "-m", "rmqcluster", "federation", "show", "--queue", QUEUE, "--json"]
    brokers[0].kill()
    try:
        done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=60, check=False)
    finally:
        brokers[0].heal()
    rows = json.loads(done.stdout)
    assert (done.returncode, [bool(row["trouble"]) for row in rows]) == (1, [True, False, False])
    assert brokers[1].secret("admin") not in done.stdout
