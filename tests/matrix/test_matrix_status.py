"""Rows K of what a status says: what is wrong with queues and with Redis is told by every reader, with its fix."""

import json
import time
from collections.abc import Callable

import pika
import pytest

from rmqcluster.cluster.core.records import NO_MAJORITY
from tests.support.clusters.cluster import Cluster
from tests.support.clusters.scene import QUEUE, holder_number, queues, reasons, whole
from tests.support.common import wait_until

pytestmark = pytest.mark.mnesia
SEEN_SECONDS = 60  # what HEALTHY may rest upon is never older
LIMITED = {"x-queue-type": "quorum", "x-max-length": 2, "x-overflow": "reject-publish"}


def is_healthy(cluster: Cluster) -> bool:
    return (cluster.status(1) or {}).get("verdict") == "healthy"


@pytest.mark.proves("L6")
def test_k27_a_full_queue_is_no_health(formed: Cluster) -> None:
    """Publishers are refused: it is reported within a minute, with the queue's name, until it has room again."""
    wait_until(lambda: is_healthy(formed), SEEN_SECONDS, "the cluster is healthy")
    with formed.channel(1) as channel:
        channel.queue_declare("k27", durable=True, arguments=LIMITED)
        for _ in range(3):
            channel.basic_publish("", "k27", b"x", pika.BasicProperties(delivery_mode=2))
        wait_until(lambda: reasons(formed, 1, "FULL, publishers are refused"), SEEN_SECONDS, "it is told")
        typed = formed.cli(1, "status")
        assert typed.returncode == 1
        assert "FULL, publishers are refused: /fog k27" in typed.stdout
        assert "start the consumers of /fog k27" in typed.stdout
        channel.queue_delete("k27")
    wait_until(lambda: is_healthy(formed), SEEN_SECONDS, "it is healthy again")


def test_k28_a_missing_replica_and_a_deleted_queue_are_told_and_come_back(formed: Cluster) -> None:
    """Somebody takes a replica away, then deletes a queue of the definitions file: neither is healthy for long."""
    wait_until(lambda: is_healthy(formed), SEEN_SECONDS, "the cluster is healthy")
    by = holder_number(formed)
    away = formed.name(3)
    formed.ctl(1, "delete_member", "--vhost", "/fog", QUEUE, away, tool="rabbitmq-queues")
    quickly(lambda: reasons(formed, by, "1 queue at 2/3 replicas"), "the missing replica is told")
    wait_until(lambda: whole(formed, 1), SEEN_SECONDS, "it is there again")
    with formed.channel(1) as channel:
        channel.queue_delete(QUEUE)
    quickly(lambda: reasons(formed, by, f"DELETED: /fog {QUEUE}"), "the deleted queue is told")
    wait_until(lambda: QUEUE in queues(formed, 1) and whole(formed, 1), SEEN_SECONDS, "it is declared again")
    wait_until(lambda: is_healthy(formed), SEEN_SECONDS, "it is healthy again")


def test_k30_a_broker_that_sees_no_majority_does_not_boot(formed: Cluster) -> None:
    """RabbitMQ stops its application in a minority (`pause_minority`): that is another thing than a boot."""
    formed.pause(1)
    formed.pause(2)
    try:
        wait_until(lambda: formed.row(3).get("state") == NO_MAJORITY, SEEN_SECONDS, "it is told by its name")
    finally:
        formed.resume(1)
        formed.resume(2)
    formed.await_members()
    wait_until(lambda: is_healthy(formed), 2 * SEEN_SECONDS, "it is healthy again")


def quickly(condition: Callable[[], object], what: str) -> None:
    """It is put right within a second or two after it was seen."""
    deadline = time.monotonic() + SEEN_SECONDS
    while not condition():
        assert time.monotonic() < deadline, what
        time.sleep(0.05)


@pytest.mark.parametrize(
    ("setting", "bad", "good", "words", "fix"),
    [
        ("min-replicas-to-write", "3", "0", "has too few replicas", "bring its replicas back"),
        ("maxmemory", "1", "0", "is out of memory", "raise its maxmemory"),
    ],
)
def test_k29_a_redis_that_takes_no_writes_says_why(
    formed: Cluster, setting: str, bad: str, good: str, words: str, fix: str
) -> None:
    """It can be read all the same: neither are the members lost, nor is there nothing to do."""
    with formed.redis() as client:
        client.config_set(setting, bad)
        try:
            wait_until(lambda: reasons(formed, 1, words), SEEN_SECONDS, "a supervisor says so")
            wait_until(lambda: words in formed.cli(1, "status").stdout, SEEN_SECONDS, "the command line says so")
            found = json.loads(formed.cli(1, "status", "--json").stdout)
        finally:
            client.config_set(setting, good)
    assert any(fix in one for one in found["do"])
    assert [row["running"] for row in found["members"]] == [True, True, True]
    assert not any("LOST" in reason for reason in found["reasons"])
    wait_until(lambda: is_healthy(formed), SEEN_SECONDS, "it is healthy again")
