"""How long one publisher stands still when the member that it is connected to is killed, or only hangs.

`rmqcluster.client` and another client publish side by side to the same queue, connected to the same member.
"""

import asyncio
import signal
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import Any

import aio_pika
from kombu.connection import Connection

from bench.client import declare, url
from bench.pause import await_calm
from bench.rivals import Cluster, Say, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.client import NotConfirmed, Publisher, Server, Servers
from rmqcluster.deploy.demo import node, proc

QUEUE = "bench.outage"
ON_DISK_SECONDS = 5.0  # RabbitMQ writes a new queue to its disks up to three seconds late
HANG_SECONDS = 12.0
BETWEEN_SECONDS = 0.005
KILL_SLACK, KILL_SECONDS = 1.1, 1.0
HANG_TARGET_SECONDS = {True: 3.0, False: 3.5}  # by whether the member leads the queue


class Pauses:
    """The longest time between two confirmed messages."""

    def __init__(self) -> None:
        self._longest, self._word_at, self.is_over = 0.0, time.monotonic(), False
        self.count = 0

    def note(self) -> None:
        now = time.monotonic()
        self._longest, self._word_at, self.count = max(self._longest, now - self._word_at), now, self.count + 1

    def longest(self) -> float:
        return max(self._longest, time.monotonic() - self._word_at)


Publish = Callable[[list[Server], Pauses], None]


def measure(kills: int, say: Say) -> list[Row]:
    """The rows of the report."""
    killed: dict[str, list[float]] = defaultdict(list)
    hung: dict[bool, dict[str, list[float]]] = {leads: defaultdict(list) for leads in (False, True)}
    ways: dict[str, Publish] = {"ours": _ours, "kombu": _kombu}
    with laid_out(RMQCLUSTER_SETTLE_SECONDS="600") as cluster:  # leaders stay where they are put
        cluster.form_supervised()
        declare(cluster.servers(1)[0], QUEUE)
        time.sleep(ON_DISK_SECONDS)
        for turn in range(kills):
            _compare(cluster, turn % 2 == 0, killed, ways, _kill, say)
        for turn in range(max(2, kills)):
            _compare(cluster, turn % 2 == 0, hung[turn % 2 == 0], ways | {"aio-pika": _aio_pika}, _hang, say)
    ours, theirs = killed["ours"], killed["kombu"]
    ratio = middle(ours) / middle(theirs)
    return [
        Row("pause when its member is killed", spread(ours),
            f"kombu: {spread(theirs)}", f"{ratio:.2f}",
            f"≤ {KILL_SLACK:g}, longest ≤ {KILL_SECONDS:g} s", ratio <= KILL_SLACK and max(ours) <= KILL_SECONDS),
        *(
            Row(f"pause when its member stalls, and {'leads' if leads else 'does not lead'} the queue",
                spread(found["ours"]), f"kombu: {spread(found['kombu'])}; aio-pika: {spread(found['aio-pika'])}", "-",
                f"longest ≤ {HANG_TARGET_SECONDS[leads]:g} s", max(found["ours"]) <= HANG_TARGET_SECONDS[leads])
            for leads, found in hung.items()
        ),
    ]  # fmt: skip


def _compare(
    cluster: Cluster,
    leads: bool,
    found: dict[str, list[float]],
    ways: dict[str, Publish],
    fault: Callable[[Cluster, int], None],
    say: Say,
) -> None:
    """All publish at the same time, through a member that `leads` their queue or not; the fault is over afterwards."""
    cluster.make_whole()
    until(lambda: _leader(cluster), "a leader of the queue")
    leader = _leader(cluster)
    victim = next(number for number in cluster.numbers if (cluster.name(number) == leader) == leads)
    servers = cluster.servers(victim, *(number for number in cluster.numbers if number != victim))
    pauses = {name: Pauses() for name in ways}
    threads = [Thread(target=publish, args=(servers, pauses[name])) for name, publish in ways.items()]
    for thread in threads:
        thread.start()
    until(lambda: min(one.count for one in pauses.values()) > 100, "both publish")
    fault(cluster, victim)
    await_calm(lambda: max(one.longest() for one in pauses.values()))
    for name, one in pauses.items():
        found[name].append(one.longest())
        one.is_over = True
    for thread in threads:
        thread.join()
    say(", ".join(f"{name} {found[name][-1]:.2f} s" for name in ways))
    cluster.start_supervised()


def _leader(cluster: Cluster) -> str | None:
    return next((one.get("leader") for one in cluster.quorum_queues(1) if one["name"] == QUEUE), None)


def _kill(cluster: Cluster, victim: int) -> None:
    cluster.kill_node(victim)


def _hang(cluster: Cluster, victim: int) -> None:
    processes = node.processes(cluster.demo, victim)
    proc.send(processes, signal.SIGSTOP)
    time.sleep(HANG_SECONDS)
    proc.send(processes, signal.SIGCONT)


def _ours(servers: list[Server], pauses: Pauses) -> None:
    chosen = Servers(servers[:1])
    with Publisher(chosen) as publisher:
        while not pauses.is_over:
            with suppress(NotConfirmed):
                publisher.publish("", QUEUE, b"").result()
                pauses.note()
                chosen.set(servers)
            time.sleep(BETWEEN_SECONDS)


def _kombu(servers: list[Server], pauses: Pauses) -> None:
    options = {"confirm_publish": True}
    connect: Any = Connection  # kombu has no types
    with connect(";".join(map(url, servers)), transport_options=options) as connection:
        producer = connection.Producer()
        while not pauses.is_over:
            policy = {"interval_start": 0, "interval_step": 0.1, "interval_max": 0.5}
            producer.publish(b"", exchange="", routing_key=QUEUE, retry=True, retry_policy=policy)
            pauses.note()
            time.sleep(BETWEEN_SECONDS)


def _aio_pika(servers: list[Server], pauses: Pauses) -> None:
    async def publish() -> None:
        async with await aio_pika.connect_robust(url(servers[0])) as connection:
            exchange = (await connection.channel()).default_exchange
            while not pauses.is_over:
                with suppress(aio_pika.exceptions.AMQPError, RuntimeError, ConnectionError):
                    await exchange.publish(aio_pika.Message(b""), QUEUE)
                    pauses.note()
                await asyncio.sleep(BETWEEN_SECONDS)

    asyncio.run(publish())
