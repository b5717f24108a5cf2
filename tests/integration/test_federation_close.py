"""Each return counts towards a delivery limit, so closing must cost a message only one."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from rmqcluster.client import Federation
from tests.support.clusters.cluster import Cluster, await_ready
from tests.support.common import PATIENCE_SECONDS, wait_until

QUEUE = "app1.closing"


@pytest.mark.ci
def test_a_message_that_was_on_offer_returns_once(formed: Cluster) -> None:
    formed.heal()
    servers = formed.servers()
    with formed.channel(1) as channel, Federation(servers.with_servers(servers.listed[:1])) as federation:
        channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})
        for body in (b"in work", b"on offer"):
            channel.basic_publish("", QUEUE, body)
        jobs = federation.consume(QUEUE)
        [consumer] = jobs._consumers
        job = jobs.get(PATIENCE_SECONDS)
        wait_until(lambda: jobs._offers, PATIENCE_SECONDS, "the next one is on offer")
        with ThreadPoolExecutor() as pool:
            closed = pool.submit(jobs.close)
            wait_until(lambda: len(consumer._in_work) == 1, PATIENCE_SECONDS, "the offer is withdrawn")
            consumer._connection.flush(PATIENCE_SECONDS)
            job.ack()
        closed.result()
        await_ready(channel, QUEUE, 1)
        _, properties, body = channel.basic_get(QUEUE, auto_ack=True)
        channel.queue_delete(QUEUE)
    assert (body, properties.headers["x-delivery-count"]) == (b"on offer", 1)
