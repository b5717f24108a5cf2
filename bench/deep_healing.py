"""Wipes one member of a deep cluster, and records what happens until it has all its replicas again."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from threading import Event

import pika

from bench.deep_cluster import SMALL_QUEUE, Backlog, LimitedBrokersAlone, LimitedCluster
from bench.rivals import Say, TooSlow, until
from bench.sides import Side
from rmqcluster.base.process.procfs import read_file
from rmqcluster.deploy.demo import layout
from tests.support.clusters.cluster import PERSISTENT

WIPED = 3
SURVIVORS = (1, 2)
BETWEEN_SECONDS = 0.1
POLL_SECONDS = 2.0
SAY_SECONDS = 20.0
LIMIT_SECONDS = 3600.0
BY_HAND_SECONDS_MAX = 600.0  # RabbitMQ alone may be killed again and again.
BLOCKED_SECONDS = 60  # A blocked publisher then connects again, so that it notices the end of a run.


@dataclass(slots=True)
class Healing:
    """The figures of one healing. Times count from the start of the wiped member."""

    seconds: float = 0.0
    is_finished: bool = True
    alarms: int = 0
    kills: int = 0
    pause_seconds: float = 0.0  # the longest time between two confirms of a publisher
    member_bytes: int = 0  # the most memory that a member used
    supervisor_bytes: int = 0
    estimates: list[tuple[float, float]] = field(default_factory=list)  # a time, and the seconds left by `status`


def heal(cluster: LimitedCluster, backlogs: Sequence[Backlog], say: Say) -> Healing:
    """Wipe a member. Wait until its replicas hold every message and, on our side, the cluster is healthy."""
    is_ours = not isinstance(cluster, LimitedBrokersAlone)
    lacking = [backlog for backlog in backlogs if backlog.kind != "classic"]
    healing = Healing()
    earlier_alarms = cluster.alarms()
    earlier_kills = cluster.kills()
    cluster.kill(WIPED)
    cluster.wipe_disk(WIPED)
    with _watched(cluster, healing):
        began_at = time.monotonic()
        said_at = 0.0
        if is_ours:
            cluster.start(WIPED)
        else:
            _replace_by_hand(cluster, lacking)
        is_healthy = not is_ours
        while lacking or not is_healthy:
            time.sleep(POLL_SECONDS)
            while lacking and cluster.holds(WIPED, lacking[0]):
                lacking.pop(0)
            healing.seconds = time.monotonic() - began_at
            if healing.seconds > LIMIT_SECONDS:
                raise TooSlow("the healing of the deep cluster")
            if is_ours:
                is_healthy = _read_status(cluster, healing)
            elif lacking and healing.seconds > BY_HAND_SECONDS_MAX:
                healing.is_finished = False
                break
            else:
                _start_if_killed(cluster)
            if healing.seconds - said_at >= SAY_SECONDS:
                said_at = healing.seconds
                say(f"{said_at:.0f} s: at most {healing.member_bytes >> 20} MiB, pause {healing.pause_seconds:.1f} s")
    healing.alarms = cluster.alarms() - earlier_alarms
    healing.kills = cluster.kills() - earlier_kills
    return healing


def _replace_by_hand(cluster: LimitedCluster, backlogs: Sequence[Backlog]) -> None:
    """Type RabbitMQ's own commands, without a pause between them."""
    name = cluster.name(WIPED)
    until(lambda: name not in cluster.seen_by(1), "a broker that has noticed the loss")
    cluster.ctl(1, "forget_cluster_node", name)
    layout.make_directory(cluster.mnesia(WIPED), cluster.owner)
    cluster.start(WIPED)
    cluster.await_members()
    for stream in (backlog for backlog in backlogs if backlog.kind == "stream"):
        cluster.ctl(1, "add_replica", "--vhost", "app1", stream.name, name, tool="rabbitmq-streams")
    until(lambda: _grow_by_hand(cluster), "replicas for all quorum queues")


def _grow_by_hand(cluster: LimitedCluster) -> bool:
    """Run `rabbitmq-queues grow`, and tell whether it succeeded for every queue."""
    _start_if_killed(cluster)
    try:
        results = cluster.ctl(1, "grow", cluster.name(WIPED), "all", tool="rabbitmq-queues")
    except (AssertionError, subprocess.TimeoutExpired):
        return False
    return "error" not in results and cluster.has_broker(WIPED)


def _start_if_killed(cluster: LimitedCluster) -> None:
    """Start the healing broker again if the kernel has killed it, as its platform would."""
    if not cluster.has_broker(WIPED):
        cluster.start(WIPED)


def _read_status(cluster: LimitedCluster, healing: Healing) -> bool:
    """Record the status' estimate and the supervisors' memory, and tell whether the cluster is healthy."""
    status = cluster.status(1) or {}
    for work in status.get("progress", ()):
        if work["kind"] == "copy" and work["seconds_left"] is not None:
            healing.estimates.append((healing.seconds, work["seconds_left"]))
    for number in cluster.numbers:
        peak_kib = read_file(cluster.supervisor_pid(number), "status").partition(b"VmHWM:")[2].split()[0]
        healing.supervisor_bytes = max(healing.supervisor_bytes, 1024 * int(peak_kib))
    return bool(status.get("verdict") == "healthy")


@contextmanager
def _watched(cluster: LimitedCluster, healing: Healing) -> Iterator[None]:
    """Within the block, publish through each surviving member, and record the pauses and the members' memory."""
    has_ended = Event()
    confirmed_at = dict.fromkeys(SURVIVORS, time.monotonic())

    def publish(number: int) -> None:
        url = f"{Side(cluster, None).direct_urls(number)[0]}&blocked_connection_timeout={BLOCKED_SECONDS}"
        while not has_ended.wait(BETWEEN_SECONDS):
            with suppress(pika.exceptions.AMQPError), pika.BlockingConnection(pika.URLParameters(url)) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                while not has_ended.wait(BETWEEN_SECONDS):
                    channel.basic_publish("", SMALL_QUEUE, b"", PERSISTENT, mandatory=True)
                    confirmed_at[number] = time.monotonic()

    def sample() -> None:
        while not has_ended.wait(BETWEEN_SECONDS):
            healing.pause_seconds = max(healing.pause_seconds, time.monotonic() - min(confirmed_at.values()))
            healing.member_bytes = max(healing.member_bytes, *map(cluster.memory_bytes, cluster.numbers))

    with ThreadPoolExecutor() as threads:
        jobs = [threads.submit(sample), *(threads.submit(publish, number) for number in SURVIVORS)]
        try:
            yield
        finally:
            has_ended.set()
        for job in jobs:
            job.result()
