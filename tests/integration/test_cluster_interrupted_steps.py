"""A member is killed in the middle of a change of a Raft group, and the cluster heals without an operator."""

from contextlib import suppress

import pika
import pytest

from tests.support.clusters.cluster import Cluster, drain
from tests.support.clusters.scene import holder_number
from tests.support.common import PATIENCE_SECONDS, wait_until

pytestmark = [pytest.mark.release, pytest.mark.timeout(600)]

STREAM = {"x-queue-type": "stream"}


def await_healthy(cluster: Cluster) -> None:
    wait_until(lambda: (cluster.status(1) or {}).get("verdict") == "healthy", PATIENCE_SECONDS, "it is healthy")


def test_a_queue_grows_although_the_lease_holder_was_killed_while_it_added_the_replica(cluster: Cluster) -> None:
    cluster.form()
    with cluster.channel(1) as channel:
        channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "orders", b"one")
    await_healthy(cluster)
    holder = holder_number(cluster)
    target = max(set(cluster.numbers) - {holder})
    cluster.ask(holder, "pause")
    cluster.ctl(holder, "delete_member", "--vhost", "/fog", "orders", cluster.name(target), tool="rabbitmq-queues")
    cluster.ctl(target, "eval", "sys:suspend(ra_server_sup_sup).")
    cluster.ask(holder, "resume")
    mailbox = "process_info(whereis(ra_server_sup_sup), messages)."
    wait_until(lambda: "start_child" in cluster.ctl(target, "eval", mailbox), PATIENCE_SECONDS, "the addition begins")
    cluster.kill(holder)
    cluster.ctl(target, "eval", "sys:resume(ra_server_sup_sup).")
    cluster.start(holder)
    cluster.await_members(*cluster.numbers)

    def replica_count() -> int:
        return len(cluster.api(target, "/api/queues/%2Ffog/orders?disable_stats=true")[1].get("members", ()))

    wait_until(lambda: replica_count() == 3, PATIENCE_SECONDS, "the queue has three replicas")
    await_healthy(cluster)
    with cluster.channel(target) as channel:
        assert drain(channel, "orders") == [b"one"]


@pytest.mark.parametrize("is_deleted", [False, True], ids=["kept", "deleted"])
def test_a_member_that_was_killed_after_the_first_stream_serves_streams(cluster: Cluster, is_deleted: bool) -> None:
    cluster.form()
    [table] = cluster.mnesia(2).glob("*/coordination/*/names.dets")
    before = table.read_bytes()
    with suppress(pika.exceptions.StreamLostError), cluster.channel(2) as channel:
        channel.queue_declare("first", durable=True, arguments=STREAM)
        channel.basic_publish("", "first", b"one")
        cluster.kill(2)
    table.write_bytes(before)  # This changes nothing, unless the kill came more than half a second late.
    if is_deleted:
        with cluster.channel(1) as channel:
            channel.queue_delete("first")
    cluster.start(2)
    cluster.await_members(*cluster.numbers)

    def is_repaired() -> bool:
        return any("stream coordinator" in text for text in cluster.history("done"))

    wait_until(is_repaired, PATIENCE_SECONDS, "the stream coordinator is repaired")
    await_healthy(cluster)
    with cluster.channel(2) as channel:
        if is_deleted:
            channel.queue_declare("first", durable=True, arguments=STREAM)
            channel.basic_publish("", "first", b"one")
        channel.basic_qos(prefetch_count=1)
        deliveries = channel.consume("first", arguments={"x-stream-offset": "first"}, inactivity_timeout=60)
        assert next(deliveries)[2] == b"one"
