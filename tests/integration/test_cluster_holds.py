"""Holds whose end depends on RabbitMQ's files: the DO lines lead to HEALTHY, and every message can be read.

`tests/sim/test_sim_holds*.py` follow the advice of all other holds.
"""

import json
from pathlib import Path

import pytest

from tests.support.clusters.advice import follow_advice
from tests.support.clusters.cluster import PERSISTENT, Cluster, await_ready
from tests.support.clusters.shared import shared
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]
SEGMENT_ENTRIES = 4096
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture
def cluster(request):
    """Not the one that all modules share: a recovery gives it another id."""
    made = shared(request, Cluster.formed)
    assert follow_advice(made, 1) == []
    return made


def publish(cluster, number, queue, count):
    bodies = [f"{queue} {n} of {count}".encode() for n in range(count)]
    with cluster.channel(number) as confirming:
        before = confirming.queue_declare(queue, durable=True, arguments=QUORUM).method.message_count
        channel = confirming.connection.channel()
        for body in bodies[:-1]:
            channel.basic_publish("", queue, body, PERSISTENT)
        await_ready(channel, queue, before + count - 1)
        confirming.basic_publish("", queue, bodies[-1], PERSISTENT)
    return bodies


def consume(cluster, number, queue):
    with cluster.channel(number) as channel:
        count = channel.queue_declare(queue, passive=True).method.message_count
        channel.basic_qos(prefetch_count=1000)
        deliveries = channel.consume(queue, inactivity_timeout=PATIENCE_SECONDS)
        bodies = []
        for _, (method, _, body) in zip(range(count), deliveries, strict=False):
            channel.basic_ack(method.delivery_tag)
            bodies.append(body)
        channel.cancel()
        channel.queue_delete(queue)
    return bodies


def recorded(cluster, number):
    progress = cluster.mnesia(number) / "rmqcluster" / cluster.name(number) / "progress.json"
    return json.loads(progress.read_text())["record"]["systems"]["quorum"]


def flush(cluster, *numbers):
    """Moves the logs' entries into segments, and waits until the supervisors have recorded that."""
    for number in numbers:
        cluster.ctl(number, "eval", "ra_log_wal:force_roll_over(ra_log_wal).")

    def is_recorded(number):
        newest = max(int(log.stem) for log in cluster.mnesia(number).glob("*/quorum/*/*.wal"))
        return recorded(cluster, number)["flushed_before"] == newest

    wait_until(lambda: all(map(is_recorded, numbers)), PATIENCE_SECONDS, "the segments are recorded")


def segments(cluster, number, queue) -> list[Path]:
    configs = cluster.mnesia(number).glob("*/quorum/*/*/config")
    [config] = [config for config in configs if f"_{queue}'".encode() in config.read_bytes()]
    return sorted(config.parent.glob("*.segment"))


@pytest.mark.proves("R2")
def test_b19_two_members_damaged_in_different_queues_lose_nothing(cluster):
    """Booted as they are, their replicas would crash, or count as sound."""
    sent = {queue: publish(cluster, 1, queue, 2 * SEGMENT_ENTRIES + 10) for queue in ("first", "second")}
    flush(cluster, 2, 3)
    cluster.kill(2, 3)
    segments(cluster, 2, "first")[1].unlink()
    segments(cluster, 3, "second")[1].unlink()
    cluster.start(2, 3)
    wait_until(lambda: all(cluster.row(n, by=1).get("held") for n in (2, 3)), PATIENCE_SECONDS, "both are held")

    assert [words.split()[0] for words in follow_advice(cluster, 1)] == ["recover", "replace", "replace"]
    assert {queue: consume(cluster, 2, queue) for queue in sent} == sent
    cluster.assert_one()
    for number in (2, 3):
        assert list(cluster.mnesia(number).glob("rmqcluster/*/kept-*/*/quorum"))


def test_a_member_with_another_cookie_joins_as_advised(cluster):
    cookie_file = cluster.demo.node_directory(3) / ".erlang.cookie"
    cluster.kill(3)
    cluster.wipe_disk(3)
    cookie_file.unlink()
    cluster.start(3, extra={"RABBITMQ_ERLANG_COOKIE_FILE": str(cluster.write_secret("other", "ANOTHERCOOKIE"))})
    wait_until(lambda: cluster.row(3).get("held_kind") == "cookie", PATIENCE_SECONDS, "it is held")
    advice = " ".join(cluster.status(3)["do"])

    assert "set the same RABBITMQ_ERLANG_COOKIE" in advice
    cluster.kill(3)
    if f"delete {cookie_file.name}" in advice:
        cookie_file.unlink()
    cluster.start(3)

    cluster.await_members()
    assert follow_advice(cluster, 1) == []
