"""What one member needs in memory, disk and processor time, for a small and a large workload. As root.

One cluster carries the workloads in turn. Its clients connect through the proxy, and all queues are quorum queues.
"""

import asyncio
import os
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import aio_pika
from aio_pika.abc import AbstractChannel, AbstractIncomingMessage

from bench.cpu_time import cpu_seconds, with_descendants
from bench.rivals import Say
from bench.sides import Side, formed
from bench.table import Row

BODY = os.urandom(4096)
MIB = 2**20
UNCONFIRMED_MAX = 200
BACKLOG_QUEUES = 10
WORKLOAD_SECONDS_MAX = 600


@dataclass(frozen=True, slots=True)
class SizedWorkload:
    name: str
    queues: int
    connections: int  # each has one consumer
    messages_per_second: int
    backlog: int  # messages


# The large backlog exceeds the 512 MiB of RabbitMQ's write-ahead log, whose content a broker also keeps in memory.
WORKLOADS = (SizedWorkload("small", 10, 50, 50, 10_000), SizedWorkload("large", 200, 1000, 300, 150_000))


def measure(seconds: int, say: Say) -> list[Row]:
    rows = []

    def keep(what: str, figure: str) -> None:
        rows.append(Row(what, figure))
        say(f"{what}: {figure}")

    with formed(is_ours=True) as side:
        for workload in WORKLOADS:
            asyncio.run(asyncio.wait_for(_carry(side, workload, seconds, keep), seconds + WORKLOAD_SECONDS_MAX))
    return rows


async def _carry(side: Side, workload: SizedWorkload, seconds: int, keep: Callable[[str, str], None]) -> None:
    """Measure steady traffic, then stop the consumers and measure a backlog. Their connections stay open."""
    names = [f"sizing-{number}" for number in range(workload.queues)]
    async with AsyncExitStack() as connections:
        consumers = []
        for number in range(workload.connections):
            connection = await connections.enter_async_context(await aio_pika.connect(side.urls()[0]))
            channel = await connection.channel()
            name = names[number % len(names)]
            queue = await channel.declare_queue(name, durable=True, arguments={"x-queue-type": "quorum"})
            consumers.append((queue, await queue.consume(_acknowledge)))
        rate, cores = await _steady_traffic(side, channel, names, workload.messages_per_second, seconds)
        title = f"{workload.name}: {workload.queues} queues, {workload.connections:,} connections"
        keep(f"{title}, {rate:.0f} messages/s", f"{cores:.2f} cores, {_member_mib(side, 'VmRSS'):,.0f} MiB of memory")
        await asyncio.gather(*(queue.cancel(tag) for queue, tag in consumers))
        for first in range(0, workload.backlog, UNCONFIRMED_MAX):
            await _publish(channel, names[:BACKLOG_QUEUES], range(first, first + UNCONFIRMED_MAX))
        disk = max(_disk_mib(side.cluster.demo.node_directory(number)) for number in side.cluster.numbers)
        keep(
            f"the same, with a backlog of {workload.backlog:,} messages ({workload.backlog * len(BODY) / MIB:.0f} MiB)",
            f"{_member_mib(side, 'VmHWM'):,.0f} MiB of memory at the peak, {disk:,.0f} MiB of disk",
        )
        *_, redis, proxy = side.server_pids()
        keep("beside the members", f"Redis {_mib(redis, 'VmHWM'):.0f} MiB, the proxy {_mib(proxy, 'VmHWM'):.0f} MiB")
        for name in names[:BACKLOG_QUEUES]:
            await channel.queue_delete(name)


async def _steady_traffic(
    side: Side, channel: AbstractChannel, queues: Sequence[str], rate: int, seconds: int
) -> tuple[float, float]:
    """Publish ten batches a second, and return the rate that was reached and the cores of the busiest member."""
    supervisors = [side.cluster.supervisor_pid(number) for number in side.cluster.numbers]
    cpu_before = {pid: cpu_seconds(with_descendants([pid])) for pid in supervisors}
    began = time.monotonic()
    confirmed = 0
    while (elapsed := time.monotonic() - began) < seconds:
        due = min(int(elapsed * rate), confirmed + UNCONFIRMED_MAX)
        await asyncio.gather(_publish(channel, queues, range(confirmed, due)), asyncio.sleep(0.1))
        confirmed = due
    busiest = max(cpu_seconds(with_descendants([pid])) - cpu_before[pid] for pid in supervisors)
    return confirmed / elapsed, busiest / elapsed


async def _publish(channel: AbstractChannel, queues: Sequence[str], numbers: range) -> None:
    """Publish to the queues in turn, and wait for all confirms."""
    publish = channel.default_exchange.publish
    await asyncio.gather(*(publish(aio_pika.Message(BODY), queues[number % len(queues)]) for number in numbers))


async def _acknowledge(message: AbstractIncomingMessage) -> None:
    await message.ack()


def _member_mib(side: Side, field: str) -> float:
    """Return the memory of the largest member: its broker and its supervisor."""
    cluster = side.cluster
    return max(
        _mib(cluster.broker_pid(number), field) + _mib(cluster.supervisor_pid(number), field)
        for number in cluster.numbers
    )


def _mib(pid: int, field: str) -> float:
    """Read a process's resident memory (VmRSS), or its peak (VmHWM)."""
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) / 1024


def _disk_mib(directory: Path) -> float:
    blocks = 0
    for parent, _, files in os.walk(directory):
        for file in files:
            with suppress(FileNotFoundError):  # the broker removes files meanwhile
                blocks += Path(parent, file).lstat().st_blocks
    return blocks * 512 / MIB
