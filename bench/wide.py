"""What thousands of classic queues cost: an inspection, and a restart of all members.

Each queue is durable, and has one message and two bindings, as with one queue for each device. Each member has 2 GiB.
A cluster is measured with a tenth of the queues, then grown and measured again. After that, a cluster without
rmqcluster gets the same queues, and is restarted with RabbitMQ's own commands.
"""

import base64
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pika

from bench.memory_limit import LIMIT_BYTES, MemoryGroup, limited
from bench.rivals import Cluster, Say, laid_out
from bench.rollout import COMMAND_SECONDS, by_hand, demo_command
from bench.table import Row, middle, spread
from rmqcluster.broker.erlang import direct_call
from rmqcluster.broker.replicas import inspection
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import node, setups

ROUNDS = 3  # of each read
CONNECTIONS = 24  # that declare queues at once, so that the metadata store commits them in batches
PREFIX = "device."
TARGET_READ_RATIO = 1.5
TARGET_GROWTH = 12.0  # of a time, for ten times the queues
TARGET_SUPERVISOR_MIB = 150
# What a broker logs about the store of a vhost's durable messages, at a clean stop and after any other.
STORE_STOPPED = "msg_store_persistent' is stopped"
INDEX_REBUILT = 'msg_store_persistent": rebuilding indices from scratch'


@dataclass(frozen=True, slots=True)
class Restart:
    seconds: float
    killed_brokers: int
    rebuilt_indices: int
    lost_messages: int

    @property
    def harm(self) -> tuple[int, int, int]:
        return self.killed_brokers, self.rebuilt_indices, self.lost_messages


@dataclass(frozen=True, slots=True)
class Reads:
    inspection_seconds: list[float]
    listing_seconds: list[float]
    supervisor_mib: float  # the most that any supervisor has used since its start


def measure(most: int, say: Say) -> list[Row]:
    """Return the rows of the report, for `most` queues and a tenth of them."""
    batches = [range(most // 10), range(most // 10, most)]
    reads, ours = zip(*supervised(batches, say), strict=True)
    theirs = list(alone(batches, say))
    rows = [row for results in zip((most // 10, most), reads, ours, theirs, strict=True) for row in _rows(*results)]
    growths = {
        "an inspection": middle(reads[1].inspection_seconds) / middle(reads[0].inspection_seconds),
        "the restart": ours[1].seconds / ours[0].seconds,
    }
    for what, growth in growths.items():
        label = f"ten times the queues: {what}"
        is_met = growth <= TARGET_GROWTH
        rows.append(Row(label, f"{growth:.1f} times", target=f"≤ {TARGET_GROWTH:g}", met=is_met, in_report=False))
    return rows


def supervised(batches: Sequence[range], say: Say) -> Iterator[tuple[Reads, Restart]]:
    """Form a cluster with rmqcluster, and measure it after each batch of queues was added."""
    with laid_out() as cluster, limited(cluster) as groups:
        cluster.demo = setups.pinned(cluster.demo, cluster.owner)
        cluster.form_supervised()
        for batch in batches:
            add_queues(cluster, batch)
            restart = _restart(cluster, groups, batch.stop, partial(demo_command, cluster, "restart"))
            reads = _reads(cluster, batch.stop)
            say(f"{batch.stop} queues: {restart}, {reads}")
            yield reads, restart


def alone(batches: Sequence[range], say: Say) -> Iterator[Restart]:
    """Form a cluster without rmqcluster, and restart it by hand after each batch of queues was added."""
    with laid_out() as cluster, limited(cluster) as groups:
        with (cluster.demo.directory / "rabbitmq.conf").open("a") as file:
            file.write(f"total_memory_available_override_value = {LIMIT_BYTES}\n")
        cluster.form_plain()
        for batch in batches:
            add_queues(cluster, batch)
            restart = _restart(cluster, groups, batch.stop, partial(by_hand, cluster))
            say(f"{batch.stop} queues without rmqcluster: {restart}")
            yield restart


def add_queues(cluster: Cluster, numbers: range) -> None:
    """Declare the queues with these numbers evenly on all members, each with its bindings and a confirmed message."""
    servers = cluster.servers(*cluster.numbers)
    arguments = {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"}

    def add_share(index: int) -> None:
        server = servers[index % len(servers)]
        login = pika.PlainCredentials(server.user, server.password)
        parameters = pika.ConnectionParameters(server.host, server.port, server.vhost, login)
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for number in numbers[index::CONNECTIONS]:
                name = f"{PREFIX}{number}"
                channel.queue_declare(name, durable=True, arguments=arguments)
                channel.queue_bind(name, "amq.direct", name)
                channel.queue_bind(name, "amq.topic", f"{name}.#")
                channel.basic_publish("", name, bytes(200), pika.BasicProperties(delivery_mode=2), mandatory=True)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(add_share, range(CONNECTIONS)))


def _restart(cluster: Cluster, groups: Mapping[int, MemoryGroup], size: int, restart: Callable[[], None]) -> Restart:
    """Time a restart of all members, and read from their logs whether it was clean."""
    offsets = {file: file.stat().st_size for file in map(cluster.demo.log_file, cluster.numbers)}
    old_brokers = set(map(cluster.broker, cluster.numbers))
    began_at = time.monotonic()
    restart()
    seconds = time.monotonic() - began_at
    assert old_brokers.isdisjoint(map(cluster.broker, cluster.numbers)), "every broker was restarted"
    assert all(group.holds(cluster.broker(number).pid) for number, group in groups.items()), "each has its limit"
    logs = [file.read_bytes()[offset:].decode(errors="replace") for file, offset in offsets.items()]
    killed_brokers = sum(STORE_STOPPED not in log or "is killed" in log for log in logs)
    rebuilt_indices = sum(log.count(INDEX_REBUILT) for log in logs)
    return Restart(seconds, killed_brokers, rebuilt_indices, size - _listed_messages(cluster))


def _reads(cluster: Cluster, size: int) -> Reads:
    """Time inspections and `list_queues` in turn."""
    times: dict[Callable[[Cluster], int], list[float]] = {_inspected_queues: [], _listed_messages: []}
    for _ in range(ROUNDS):
        for read, seconds in times.items():
            began_at = time.monotonic()
            count = read(cluster)
            seconds.append(time.monotonic() - began_at)
            assert count == size, f"{read.__name__}: {count} of {size}"
    supervisor_mib = max(_peak_mib(member.supervisor.pid) for member in cluster.demo.nodes if member.supervisor)
    return Reads(times[_inspected_queues], times[_listed_messages], supervisor_mib)


def _inspected_queues(cluster: Cluster) -> int:
    """Inspect the cluster and parse the answer, as a supervisor does. Return how many of our queues it has."""
    encoded = _output(cluster, *direct_call(cluster.name(1), inspection.EXPRESSION)).split('"')[1]
    report = inspection.parse(json.loads(base64.b64decode(encoded)), cluster.name(1))
    return sum(queue.name.startswith(PREFIX) for queue in report.queues)


def _listed_messages(cluster: Cluster) -> int:
    """Count the messages in our queues with `rabbitmqctl list_queues`."""
    argv = [find_scripts(os.environ).path("rabbitmqctl"), "list_queues", "--vhost", "/fog", "--silent"]
    return sum(int(line.split()[1]) for line in _output(cluster, argv).splitlines() if line.startswith(PREFIX))


def _output(cluster: Cluster, argv: list[str], content: bytes = b"") -> str:
    """Run a program in the first member's environment, with `content` as its input."""
    environment = node.environment(cluster.demo, cluster.demo.node(1))
    return subprocess.check_output(argv, input=content, env=environment, timeout=COMMAND_SECONDS).decode()


def _peak_mib(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def _rows(size: int, reads: Reads, ours: Restart, theirs: Restart) -> list[Row]:
    ratio = middle(reads.inspection_seconds) / middle(reads.listing_seconds)
    return [
        Row(f"{size:,} queues: `restart`", f"{ours.seconds:.0f} s", f"by hand: {theirs.seconds:.0f} s",
            f"{ours.seconds / theirs.seconds:.2f}"),
        Row(f"{size:,} queues: brokers killed, indices rebuilt, messages lost", ", ".join(map(str, ours.harm)),
            ", ".join(map(str, theirs.harm)), "-", "none", not any(ours.harm)),
        Row(f"{size:,} queues: one inspection", spread(reads.inspection_seconds),
            f"`rabbitmqctl list_queues`: {spread(reads.listing_seconds)}", f"{ratio:.2f}",
            f"≤ {TARGET_READ_RATIO:g}", ratio <= TARGET_READ_RATIO),
        Row(f"{size:,} queues: peak memory of a supervisor", f"{reads.supervisor_mib:.0f} MiB", "-", "-",
            f"< {TARGET_SUPERVISOR_MIB} MiB", reads.supervisor_mib < TARGET_SUPERVISOR_MIB),
    ]  # fmt: skip
