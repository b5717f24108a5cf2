"""How fast applications publish and consume with `rmqcluster.client`, pika and aio-pika: 1 KiB, one quorum queue.

Each measurement is a process time and a rate of the same Python process; the libraries take turns.
"""

import asyncio
import time
from collections.abc import AsyncIterable, Awaitable, Callable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from itertools import islice
from urllib.parse import quote

import aio_pika
import pika

from bench.rivals import Say, laid_out
from bench.table import Row, middle
from rmqcluster.client import AsyncConsumer, AsyncDelivery, AsyncPublisher, Server, Servers
from rmqcluster.client.connection import parameters
from rmqcluster.client.consumer import Consumer
from rmqcluster.client.publisher import Publisher, Receipt

IN_FLIGHT = PREFETCH = 100
BODY = b"x" * 1024
PUBLISH_SECONDS = 4.0
MESSAGES = 10_000  # to consume in one turn
QUEUE = "bench.client"
PEERS = {
    "pika": "pika, one at a time",
    "aio-pika": "aio-pika",
    "read aio-pika": "aio-pika, callback",
    "read aio-pika's iterator": "aio-pika, `async for`",
}


@dataclass(frozen=True, slots=True)
class Speed:
    per_second: float
    cpu_milliseconds: float  # of this process, for 1,000 messages


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ways: dict[str, Callable[[Server], int]] = {
        "ours": _publish,
        "asyncio": lambda server: asyncio.run(_publish_with_asyncio(server)),
        "pika": _publish_with_pika,
        "aio-pika": lambda server: asyncio.run(_publish_with_aio_pika(server)),
        "read ours": _consume,
        "read asyncio": lambda server: asyncio.run(_consume_with_asyncio(server)),
        "read aio-pika": lambda server: asyncio.run(_consume_with_aio_pika(server)),
        "read aio-pika's iterator": lambda server: asyncio.run(_iterate_with_aio_pika(server)),
    }
    speeds: dict[str, list[Speed]] = {name: [] for name in ways}
    with laid_out() as cluster:
        cluster.form_supervised()
        server = cluster.servers(1)[0]
        for turn in range(rounds):
            for name, act in ways.items():
                _prepare(server, MESSAGES if name.startswith("read") else 0)
                speeds[name].append(_speed(act, server))
                say(f"round {turn + 1}/{rounds}, {name}: {speeds[name][-1].per_second:.0f} messages/s")
    return _rows(speeds)


def rate(publish: Callable[[Server], int], server: Server) -> float:
    """Measure the messages a second that it publishes to an empty queue."""
    _prepare(server, 0)
    return _speed(publish, server).per_second


def _speed(act: Callable[[Server], int], server: Server) -> Speed:
    began, used = time.monotonic(), time.process_time()
    count = act(server)
    seconds, cpu = time.monotonic() - began, time.process_time() - used
    return Speed(count / seconds, 1e6 * cpu / count)


def _prepare(server: Server, messages: int) -> None:
    """An empty queue, or one with so many messages."""
    declare(server, QUEUE)
    with Publisher(Servers([server])) as publisher:
        wait([publisher.publish("", QUEUE, BODY) for _ in range(messages)])


def declare(server: Server, queue: str) -> None:
    """A new quorum queue of this name."""
    with pika.BlockingConnection(parameters(server, "bench", None)) as connection:
        channel = connection.channel()
        channel.queue_delete(queue)
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})


def _publish(server: Server) -> int:
    futures: list[Future[Receipt]] = []
    ends_at = time.monotonic() + PUBLISH_SECONDS
    with Publisher(Servers([server]), in_flight=IN_FLIGHT) as publisher:
        while time.monotonic() < ends_at:
            futures.append(publisher.publish("", QUEUE, BODY))
    return sum(future.exception(0) is None for future in futures)


def _publish_with_pika(server: Server) -> int:
    count, ends_at = 0, time.monotonic() + PUBLISH_SECONDS
    properties = pika.BasicProperties(delivery_mode=2)
    with pika.BlockingConnection(parameters(server, "bench", None)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        while time.monotonic() < ends_at:
            channel.basic_publish("", QUEUE, BODY, properties, mandatory=True)
            count += 1
    return count


async def _keep_in_flight(publish: Callable[[], Awaitable[object]]) -> int:
    """As many tasks as messages in flight, each waiting for its confirm."""
    ends_at = time.monotonic() + PUBLISH_SECONDS

    async def work() -> int:
        count = 0
        while time.monotonic() < ends_at:
            await publish()
            count += 1
        return count

    return sum(await asyncio.gather(*(work() for _ in range(IN_FLIGHT))))


async def _publish_with_asyncio(server: Server) -> int:
    async with AsyncPublisher(Servers([server])) as publisher:
        return await _keep_in_flight(lambda: publisher.publish("", QUEUE, BODY))


async def _publish_with_aio_pika(server: Server) -> int:
    async with await aio_pika.connect(url(server)) as connection:
        channel = await connection.channel(publisher_confirms=True)

        def publish() -> Awaitable[object]:
            message = aio_pika.Message(BODY, delivery_mode=aio_pika.DeliveryMode.PERSISTENT)
            return channel.default_exchange.publish(message, QUEUE, mandatory=True)

        return await _keep_in_flight(publish)


def _consume(server: Server) -> int:
    with Consumer(QUEUE, Servers([server]), prefetch=PREFETCH) as consumer:
        for delivery in islice(consumer, MESSAGES):
            delivery.ack()
    return MESSAGES


async def _acknowledge_all(messages: AsyncIterable[AsyncDelivery | aio_pika.abc.AbstractIncomingMessage]) -> int:
    count = 0
    async for message in messages:
        await message.ack()
        count += 1
        if count == MESSAGES:
            break
    return count


async def _consume_with_asyncio(server: Server) -> int:
    async with AsyncConsumer(QUEUE, Servers([server]), prefetch=PREFETCH) as consumer:
        return await _acknowledge_all(consumer)


async def _iterate_with_aio_pika(server: Server) -> int:
    async with await aio_pika.connect(url(server)) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=PREFETCH)
        async with (await channel.get_queue(QUEUE)).iterator() as messages:
            return await _acknowledge_all(messages)


async def _consume_with_aio_pika(server: Server) -> int:
    async with await aio_pika.connect(url(server)) as connection:
        channel = await connection.channel()
        await channel.set_qos(prefetch_count=PREFETCH)
        queue, left, done = await channel.get_queue(QUEUE), MESSAGES, asyncio.Event()

        async def on_message(message: aio_pika.abc.AbstractIncomingMessage) -> None:
            nonlocal left
            await message.ack()
            left -= 1
            if not left:
                done.set()

        act: Callable[[aio_pika.abc.AbstractIncomingMessage], Awaitable[None]] = on_message
        await queue.consume(act)
        await done.wait()
    return MESSAGES


def url(server: Server) -> str:
    address = f"{server.host}:{server.port}/{quote(server.vhost, safe='')}"
    return f"{'amqps' if server.tls else 'amqp'}://{server.user}:{quote(server.password)}@{address}"


def _rows(speeds: dict[str, list[Speed]]) -> list[Row]:
    found = []
    for what, ours, theirs, reach in (
        ("confirmed publishes", "ours", "pika", 5.0),
        ("confirmed publishes", "ours", "aio-pika", 1.2),
        ("consumed and acknowledged", "read ours", "read aio-pika", 1.2),
        ("asyncio: confirmed publishes", "asyncio", "aio-pika", 1.5),
        ("asyncio: consumed and acknowledged", "read asyncio", "read aio-pika's iterator", 1.5),
        ("asyncio: consumed and acknowledged", "read asyncio", "read aio-pika", 1.5),
    ):
        a, b = ([one.per_second for one in speeds[name]] for name in (ours, theirs))
        ratio = middle(a) / middle(b)
        found.append(Row(what, f"{middle(a):,.0f}/s", f"{PEERS[theirs]}: {middle(b):,.0f}/s", f"{ratio:.2f}",
                         f"≥ {reach:g}", ratio >= reach))  # fmt: skip
    for what, ours, theirs in (
        ("published", "ours", "aio-pika"),
        ("consumed", "read ours", "read aio-pika"),
        ("published with asyncio", "asyncio", "aio-pika"),
        ("consumed with asyncio", "read asyncio", "read aio-pika"),
    ):
        a, b = ([one.cpu_milliseconds for one in speeds[name]] for name in (ours, theirs))
        ratio = middle(a) / middle(b)
        found.append(Row(f"CPU time per 1,000 {what}", f"{middle(a):.0f} ms",
                         f"aio-pika: {middle(b):.0f} ms", f"{ratio:.2f}", "≤ 1", ratio <= 1))  # fmt: skip
    return found


OTHER_PUBLISHERS: dict[str, Callable[[Server], int]] = {
    "pika, one at a time": _publish_with_pika,
    f"aio-pika, {IN_FLIGHT} in flight": lambda server: asyncio.run(_publish_with_aio_pika(server)),
}
