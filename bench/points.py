"""What the backup service costs on the deep cluster, with a directory as its destination. As root.

A point's time is the one that the service logs. Its upload includes its manifest.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import mean

from bench.cpu_time import cpu_seconds, with_descendants
from bench.deep_cluster import LimitedCluster, backlogs
from bench.hostloss import OURS
from bench.rivals import Say
from bench.saturation import Flood, floods, take_turn
from bench.sides import Side
from bench.table import Row, middle, spread
from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.directory_storage import DirectoryStorage
from tests.support.clusters.netcluster import machine
from tests.support.points import add_point

POINT_SECONDS_MAX = 2.0
UPLOAD_KIB_MAX = 100
RATE_RATIO_MIN = 0.95
MIB_MAX = 300
SHORTEST_SECONDS = 10
DEFAULT_SECONDS = 60
SAMPLES = 3
LOCAL_QUORUM = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
_POINT = re.compile(r"point (\d+) has .* took ([\d.]+) s")


@dataclass(frozen=True, slots=True)
class Service:
    process: "subprocess.Popen[str]"
    repository: Repository

    def next_point(self) -> tuple[float, float]:
        """Wait for a point, and return its seconds and its KiB."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            assert "no point was made" not in line, line
            assert "unreadable" not in line, line
            if match := _POINT.search(line):
                listing = self.repository.listing()
                summary = next(point for point in listing.points if point.number == int(match[1]))
                return float(match[2]), (
                    summary.uploaded_bytes + listing.sizes[objects.point_name(summary.number)]
                ) / 1024
        raise AssertionError("the service has ended")

    @property
    def pids(self) -> set[int]:
        return with_descendants([self.process.pid])

    def peak_mib(self) -> float:
        """Add up the peaks of its processes, among which is its Erlang VM."""
        texts = (Path(f"/proc/{pid}/status").read_text() for pid in self.pids)
        return sum(int(kib) for text in texts for kib in re.findall(r"VmHWM:\s*(\d+)", text)) / 1024


def measure(percent: int, say: Say) -> list[Row]:
    """Measure at this percentage of the full backlog, of 3,000 queues, and of 1,000 points."""
    with closing(LimitedCluster(3, OURS)) as cluster:
        cluster.form()
        rate_row = _clients_rate(cluster, DEFAULT_SECONDS if percent >= 100 else SHORTEST_SECONDS)
        say(rate_row.with_verdict())
        for backlog in backlogs(percent / 100):
            cluster.fill(backlog)
        deep_rows = _deep(cluster)
        say("\n".join(row.with_verdict() for row in deep_rows))
    with closing(LimitedCluster(3, OURS)) as cluster:
        cluster.form()
        queues_rows = _many_queues(cluster, percent)
    return [*deep_rows, rate_row, *queues_rows, _ten_times_the_points(percent)]


def _deep(cluster: LimitedCluster) -> list[Row]:
    with _service(cluster, SHORTEST_SECONDS) as service:
        first_seconds, first_kib = service.next_point()
        service.next_point()
        cpu_before = cpu_seconds(service.pids)
        seconds, kib = zip(*(service.next_point() for _ in range(SAMPLES)), strict=True)
        cpu = (cpu_seconds(service.pids) - cpu_before) / SAMPLES
        mib = service.peak_mib()
    return [
        Row(f"the first point, of {first_kib / 1024:,.0f} MiB", f"{first_seconds:.0f} s"),
        Row("a point of the unchanged backlog", spread(seconds), target=f"< {POINT_SECONDS_MAX:g} s",
            met=middle(seconds) < POINT_SECONDS_MAX),
        Row("its upload", f"{max(kib):.1f} KiB", target=f"< {UPLOAD_KIB_MAX} KiB", met=max(kib) < UPLOAD_KIB_MAX),
        Row("the service's processor time for it", f"{cpu:.2f} s"),
        Row("most memory of the service, with its Erlang VM", f"{mib:.0f} MiB", target=f"< {MIB_MAX} MiB",
            met=mib < MIB_MAX),
    ]  # fmt: skip


def _clients_rate(cluster: LimitedCluster, every_seconds: int) -> Row:
    """Flood the cluster in turns of one interval. The service is suspended in every other turn."""
    rates: dict[signal.Signals, list[float]] = {signal.SIGSTOP: [], signal.SIGCONT: []}
    with _service(cluster, every_seconds) as service, floods(Side(cluster, None), "flood", Flood()) as clients:
        service.next_point()
        for _ in range(SAMPLES):
            for number, figures in rates.items():
                service.process.send_signal(number)
                figures.append(take_turn(clients, [], every_seconds - 1))
    without, beside = (mean(figures) for figures in rates.values())
    ratio = beside / without
    return Row(f"confirms a second when saturated, with a point every {every_seconds} s", f"{beside:,.0f}",
               f"without the service: {without:,.0f}", f"{ratio:.2f}", f"≥ {RATE_RATIO_MIN}",
               ratio >= RATE_RATIO_MIN)  # fmt: skip


def _many_queues(cluster: LimitedCluster, few: int) -> list[Row]:
    """Time the points of a cluster that grows to ten times the queues, and then to thirty times."""
    rows, unchanged, counts = [], [], (few, 10 * few, 30 * few)
    for fewer, count in pairwise((0, *counts)):
        _publish_to(cluster, range(fewer, count))
        with _service(cluster, SHORTEST_SECONDS) as service:
            seconds = {"the first point": service.next_point()[0]}
            unchanged.append(middle([service.next_point()[0] for _ in range(SAMPLES)]))
            service.process.send_signal(signal.SIGSTOP)
            _publish_to(cluster, range(count))
            service.process.send_signal(signal.SIGCONT)
            seconds["a point after each has changed"] = service.next_point()[0]
        rows += [
            Row(
                f"{count:,} queues: {what}",
                f"{took:.1f} s",
                target=f"< {DEFAULT_SECONDS} s",
                met=took < DEFAULT_SECONDS,
            )
            for what, took in seconds.items()
            if count > few
        ]
    growth = _growth(f"a point of {counts[1]:,} unchanged queues", f"{few:,} queues", *unchanged[:2])
    return [growth, Row(f"a point of {counts[2]:,} unchanged queues", f"{unchanged[2]:.2f} s"), *rows]


def _publish_to(cluster: LimitedCluster, numbers: range) -> None:
    """Give each of these quorum queues ten more messages. Their leaders are spread over the members."""

    def through(member: int) -> None:
        with Side(cluster, None).connect(member) as connection:
            channel = connection.channel()
            channel.tx_select()
            for name in (f"queue-{number}" for number in numbers[member - 1 :: len(cluster.numbers)]):
                channel.queue_declare(name, durable=True, arguments=LOCAL_QUORUM)
                for _ in range(10):
                    channel.basic_publish("", name, os.urandom(200))
                channel.tx_commit()

    with ThreadPoolExecutor() as pool:
        list(pool.map(through, cluster.numbers))


def _ten_times_the_points(few: int) -> Row:
    """Time the repository's share of a point. Each point adds a message, and none expires."""
    seconds = []
    with tempfile.TemporaryDirectory() as directory:
        writer = PointWriter(DirectoryStorage(Path(directory)), BackupKey.generate())
        for number in range(10 * few):
            began_at = time.monotonic()
            add_point(writer, {"orders": {number: os.urandom(1024)}}, every_seconds=1)
            writer.expire()
            seconds.append(time.monotonic() - began_at)
    early, late = (middle(seconds[:count][-SAMPLES:]) for count in (few, 10 * few))
    return _growth(f"writing and expiring beside {10 * few:,} points", f"{few:,} points", early, late)


def _growth(what: str, peer: str, few_seconds: float, many_seconds: float) -> Row:
    ratio = many_seconds / few_seconds
    return Row(what, f"{many_seconds:.2f} s", f"{peer}: {few_seconds:.2f} s", f"{ratio:.1f}", "≤ 10", ratio <= 10)


@contextmanager
def _service(cluster: LimitedCluster, every_seconds: int) -> Iterator[Service]:
    key = BackupKey.generate()
    with tempfile.TemporaryDirectory() as directory:
        environment = cluster.environment(1) | {"BACKUP_IDENTITY": key.identity.value, "BACKUP_TO": directory}
        environment["BACKUP_EVERY_SECONDS"] = str(every_seconds)
        with cluster.network.inside(machine(1)):
            argv = [sys.executable, "-m", "rmqcluster", "backup-service"]
            process = subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True)
        with process:
            try:
                yield Service(process, Repository(DirectoryStorage(Path(directory)), key))
            finally:
                process.terminate()
                process.send_signal(signal.SIGCONT)
