"""The asyncio classes on real brokers, with an application's account."""

import asyncio
import random
from collections import Counter
from contextlib import suppress

import pytest

from rmqcluster.client import AsyncConsumer, AsyncPublisher, Backoff, DeadLetters, Refused, Returned, declare_queue
from rmqcluster.client.topology import messages_in
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS

pytestmark = pytest.mark.slow

QUEUE = "app1.asyncio"
MESSAGES = 1500


@pytest.fixture
def servers(formed: Cluster):
    formed.heal()
    servers = formed.servers(user="app1", secret="application")
    declare_queue(QUEUE, servers)
    yield servers
    formed.heal()
    with formed.channel(1) as channel:
        for name in (QUEUE, f"{QUEUE}.dead-letters"):
            channel.queue_delete(name)
            channel.exchange_delete(name)


def test_nothing_is_lost_while_receives_time_out_and_members_are_killed(formed: Cluster, servers) -> None:
    """First the publisher's member, then the consumer's."""
    seen, confirmed = Counter(), set()

    async def read(consumer):
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(random.random() / 500):
                    delivery = await consumer.get()
                seen[delivery.message_id] += 1
                await delivery.ack()

    async def publish(publisher):
        confirmed.add((await publisher.publish(QUEUE, "", "x", timeout=2 * PATIENCE_SECONDS)).message_id)

    async def until(condition):
        async with asyncio.timeout(PATIENCE_SECONDS):
            while not condition():
                await asyncio.sleep(0.005)

    async def main():
        async with (
            AsyncPublisher(servers, in_flight=20) as publisher,
            AsyncConsumer(QUEUE, servers, window=10_000) as consumer,
        ):
            reader = asyncio.create_task(read(consumer))
            for client in (publisher, consumer):
                await asyncio.to_thread(formed.heal)
                calls, some = asyncio.gather(*(publish(publisher) for _ in range(MESSAGES))), len(seen) + 100
                await until(lambda some=some: len(seen) > some)
                [number] = [n for n in formed.numbers if formed.demo.node(n).amqp_port == client.server.port]
                assert not calls.done()
                formed.kill(number)
                await calls
                await until(lambda: set(seen) == confirmed)
            reader.cancel()

    asyncio.run(main())
    assert (len(confirmed), set(seen.values())) == (2 * MESSAGES, {1})


def test_errors_and_dead_letters_are_those_of_the_threaded_classes(servers) -> None:
    tried = Counter()

    async def handle(delivery):
        tried[delivery.body] += 1
        if delivery.body == b"hopeless":
            await delivery.dead_letter("why")
        elif delivery.body == b"poison":
            raise ValueError("bad")

    async def main():
        async with AsyncPublisher(servers) as publisher, AsyncConsumer(QUEUE, servers) as consumer:
            with pytest.raises(Returned):
                await publisher.publish("app1.missing", "", "x")
            with pytest.raises(Refused):
                await publisher.publish("", QUEUE, "x")
            await asyncio.gather(*(publisher.publish(QUEUE, "", body) for body in ("hopeless", "poison", "good")))
            running = asyncio.create_task(consumer.run(handle, 2, backoff=Backoff(2, 0.05)))
            async with asyncio.timeout(PATIENCE_SECONDS):
                while await asyncio.to_thread(DeadLetters(QUEUE, servers).count) < 2:
                    await asyncio.sleep(0.2)
        await running

    asyncio.run(main())
    assert tried == {b"hopeless": 1, b"poison": 3, b"good": 1}
    assert {one.reason for one in DeadLetters(QUEUE, servers).list()} == {"why", "ValueError('bad')"}
    assert messages_in(servers, QUEUE) == 0
