"""Row K32: the client library under the faults that take too long for `make test`.

`CLIENT_MESSAGES=2000000 CLIENT_FAILOVERS=10` makes the test of its memory a long run.
"""

import gc
import os
import sys
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from threading import Event, Thread

import pytest

from rmqcluster.client import Consumer, Delivery, Publisher, Receipt, Unsent
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.netcluster import NetCluster
from tests.support.clusters.scene import are_on_disk, whole
from tests.support.common import PATIENCE_SECONDS, wait_until

PUBLISH_SECONDS = 240.0  # longer than any fault here
GONE_SECONDS = 60.0
MESSAGES = int(os.environ.get("CLIENT_MESSAGES", "90000"))
FAILOVERS = int(os.environ.get("CLIENT_FAILOVERS", "2"))


@pytest.fixture
def queue(networked: NetCluster) -> str:
    """An empty queue on three members. Its name is new, or the disks would seem to have it too early."""
    queue = f"admin.client-{uuid.uuid4().hex[:8]}"
    networked.heal()
    declare(networked, queue)
    wait_until(lambda: are_on_disk(networked, [queue]), PATIENCE_SECONDS, "the queue is on all disks")
    return queue


def declare(cluster: Cluster, queue: str) -> None:
    with cluster.channel(1) as channel:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})


@contextmanager
def consuming(cluster: Cluster, queue: str, work: Callable[[Delivery], object]) -> Iterator[Consumer]:
    with Consumer(queue, cluster.servers(), window=10_000) as consumer:
        Thread(target=consumer.run, args=(work,), daemon=True).start()
        yield consumer


@contextmanager
def application(cluster: Cluster, queue: str) -> Iterator[Callable[[], None]]:
    """Publishes and consumes during the block: all is confirmed and handed out once. Yields a wait for progress."""
    seen: Counter[str | None] = Counter()
    futures: list[Future[Receipt]] = []
    is_over = Event()

    def publish() -> None:
        while not is_over.wait(0.02):
            futures.append(publisher.publish("", queue, b"x", timeout=PUBLISH_SECONDS))

    def await_progress() -> None:
        wanted = len(futures) + 20
        wait_until(lambda: len(seen) > wanted, PATIENCE_SECONDS, "new messages are handed out")

    with (
        consuming(cluster, queue, lambda one: seen.update([one.message_id])),
        Publisher(cluster.servers()) as publisher,
    ):
        publishing = Thread(target=publish)
        publishing.start()
        try:
            await_progress()
            yield await_progress
            await_progress()
        finally:
            is_over.set()
            publishing.join(PUBLISH_SECONDS)
        confirmed = {future.result().message_id for future in futures}
        wait_until(lambda: set(seen) == confirmed, PATIENCE_SECONDS, "every message is handed out")
    assert set(seen.values()) == {1}


def test_k32_an_application_works_while_each_member_is_drained(networked: NetCluster, queue: str) -> None:
    """Its connections are closed and its queue's leader moves."""
    with application(networked, queue) as await_progress:
        for number in networked.numbers:
            wait_until(lambda: whole(networked, 1), PATIENCE_SECONDS, "all replicas run")
            networked.ask(number, "drain", networked.name(number), "--wait", "--yes")
            await_progress()
            networked.ask(number, "revive", networked.name(number), "--yes")


def test_k32_an_application_works_while_each_host_loses_its_power(networked: NetCluster, queue: str) -> None:
    """Nobody closes its connections."""
    with application(networked, queue) as await_progress:
        for number in networked.numbers:
            networked.lose(number)
            await_progress()
            networked.heal()


def test_k32_an_application_outlasts_a_minute_without_any_member(networked: NetCluster, queue: str) -> None:
    """What it publishes in that minute is confirmed afterwards."""
    with application(networked, queue):
        networked.kill()
        time.sleep(GONE_SECONDS)  # the fault itself
        networked.heal()


def test_k32_an_alarm_is_reported_and_is_no_loss(networked: NetCluster, queue: str) -> None:
    """The connection stays, nothing piles up in it, and what waited is confirmed without a second try."""
    with Publisher(networked.servers(1)) as publisher:
        publisher.publish("", queue, b"x").result()
        networked.ctl(1, "--longnames", "set_vm_memory_high_watermark", "0")
        try:
            waiting: list[Future[Receipt]] = []

            def is_blocked() -> bool:
                waiting.append(publisher.publish("", queue, b"x", timeout=PUBLISH_SECONDS))
                return not publisher.is_ready

            wait_until(is_blocked, PATIENCE_SECONDS, "the publisher is blocked")
            with pytest.raises(Unsent, match="alarm blocks publishers"):
                publisher.publish("", queue, b"x", timeout=10).result()
        finally:
            networked.ctl(1, "--longnames", "set_vm_memory_high_watermark", "0.6")
        assert {future.result().tries for future in waiting} == {1}


def test_k32_a_consumer_reads_a_queue_that_was_declared_again(networked: NetCluster, queue: str) -> None:
    """The broker cancels it when the queue is deleted; 3.10.8 does not if it is back at once (docs/applications.md)."""
    with Consumer(queue, networked.servers()) as consumer, Publisher(networked.servers()) as publisher:
        for body in (b"before", b"after"):
            publisher.publish("", queue, body).result()
            delivery = consumer.get(PATIENCE_SECONDS)
            delivery.ack()
            assert delivery.body == body
            with networked.channel(1) as channel:
                channel.queue_delete(queue)
            wait_until(lambda: consumer.server is None, PATIENCE_SECONDS, "it is cancelled, and finds no queue")
            declare(networked, queue)


@pytest.mark.timeout(300 + 60 * FAILOVERS + MESSAGES / 500)
def test_k32_memory_does_not_grow_through_failovers(networked: NetCluster, queue: str) -> None:
    """After the first round, which fills the consumer's window, less than one block stays per ten messages."""
    counts: Counter[str] = Counter()
    blocks = []
    with consuming(networked, queue, lambda _: counts.update(["read"])), Publisher(networked.servers()) as publisher:
        for turn in range(FAILOVERS + 1):
            for number in range(MESSAGES // (FAILOVERS + 1)):
                publisher.publish("", queue, b"x", timeout=PUBLISH_SECONDS)
                counts["published"] += 1
                if turn and number == 5000:
                    networked.kill(turn % 3 + 1)
            wait_until(lambda: counts["read"] >= counts["published"], PUBLISH_SECONDS, "all is handed out")
            networked.heal()
            gc.collect()
            blocks.append(sys.getallocatedblocks())
    print(f"{dict(counts)}; allocated blocks after each round: {blocks}")
    assert blocks[-1] - blocks[0] < MESSAGES / 10
