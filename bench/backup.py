"""A backup of the deep cluster beside `messages export`, and its restore beside a shovel. As root.

Each command is timed whole, with its start and its checks of the file. A shovel is timed until its target has all.
"""

import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pika

from bench.deep_cluster import SMALL_QUEUE, Backlog, LimitedCluster, backlogs
from bench.hostloss import OURS
from bench.rivals import Say
from bench.sides import Side
from bench.table import Row
from rmqcluster.broker.erlang import as_json, json_answer
from rmqcluster.deploy.demo import layout, setups
from tests.support.clusters.netcluster import NetCluster, machine

RESTORE_RATIO_MIN = 0.7
MIB_MAX = 200
PAUSE_SECONDS_MAX = 3.0
# It reports its own peak of memory plus that of its largest child, which is the Erlang VM.
COMMAND = """
import resource, sys
from rmqcluster.cli.main import run
code = run(sys.argv[1:])
own = next(int(line.split()[1]) for line in open("/proc/self/status") if line.startswith("VmHWM"))
print(own + resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
sys.exit(code)
"""


@dataclass(slots=True)
class Run:
    seconds: float = 0.0
    mib: float = 0.0
    pause_seconds: float = 0.0  # the longest of a publisher to the queue with the most messages


def measure(percent: int, say: Say) -> list[Row]:
    """Measure at this percentage of the full backlog."""
    saved = [backlog for backlog in backlogs(percent / 100) if backlog.kind != "classic"]
    queues = [backlog for backlog in saved if backlog.kind == "quorum"]
    with closing(LimitedCluster(3, OURS)) as cluster, tempfile.TemporaryDirectory() as directory:
        layout.write(cluster.demo.directory / setups.PLUGINS, "[rabbitmq_management,rabbitmq_shovel].\n", cluster.owner)
        cluster.form()
        for backlog in (Backlog(SMALL_QUEUE, "quorum", 1, 200, 2), *saved):
            cluster.fill(backlog)
        file = f"{directory}/backup.zip"
        with _publisher(cluster, "many") as pauses:
            backup = run_command(cluster, "backup", file, "--messages", "--only", "definitions")
        backup.pause_seconds = max(pauses)
        say(f"backup: {backup}")
        export_seconds = sum(_export(cluster, backlog, Path(directory)) for backlog in saved)
        say(f"export: {export_seconds:.0f} s")
        _declare_anew(cluster, [backlog.name for backlog in queues])
        with _publisher(cluster, SMALL_QUEUE) as pauses:
            restore = run_command(cluster, "restore", file, *(f"--queue={backlog.name}" for backlog in queues))
        restore.pause_seconds = max(pauses)
        alarms = cluster.alarms() + cluster.kills()
        say(f"restore: {restore}; alarms and kills: {alarms}")
        shovel_seconds = sum(_shovel(cluster, backlog) for backlog in queues)
    return _rows(backup, export_seconds, restore, shovel_seconds, alarms)


def _rows(backup: Run, export_seconds: float, restore: Run, shovel_seconds: float, alarms: int) -> list[Row]:
    backup_ratio = backup.seconds / export_seconds
    rate_ratio = shovel_seconds / restore.seconds
    mib = max(backup.mib, restore.mib)
    pause = backup.pause_seconds
    return [
        Row("`backup --messages`", f"{backup.seconds:.0f} s", f"`messages export`: {export_seconds:.0f} s",
            f"{backup_ratio:.2f}", "≤ 1", backup_ratio <= 1),
        Row("longest pause of a publisher meanwhile", f"{pause:.1f} s", target=f"≤ {PAUSE_SECONDS_MAX:g} s",
            met=pause <= PAUSE_SECONDS_MAX),
        Row("`restore` of the quorum queues", f"{restore.seconds:.0f} s", f"shovel: {shovel_seconds:.0f} s",
            f"{rate_ratio:.2f} of its rate", f"≥ {RESTORE_RATIO_MIN}", rate_ratio >= RESTORE_RATIO_MIN),
        Row("longest pause of a publisher meanwhile", f"{restore.pause_seconds:.1f} s"),
        Row("alarms and kills for lack of memory", str(alarms), target="none", met=alarms == 0),
        Row("most memory of either command", f"{mib:.0f} MiB", target=f"< {MIB_MAX} MiB", met=mib < MIB_MAX),
    ]  # fmt: skip


def run_command(cluster: NetCluster, *words: str) -> Run:
    """Run a command beside the first member, and measure it."""
    began_at = time.monotonic()
    with cluster.network.inside(machine(1)):
        argv = [sys.executable, "-c", COMMAND, *words]
        output = subprocess.run(argv, env=cluster.environment(1), check=True, stdout=subprocess.PIPE, text=True).stdout
    return Run(time.monotonic() - began_at, int(output.split()[-1]) / 1024)


def _export(cluster: LimitedCluster, backlog: Backlog, directory: Path) -> float:
    """Export a queue with `--remove`, because a copy of a deep one does not fit into the brokers' memory."""
    file = directory / "export"
    remove = ["--remove", "--force"] if backlog.kind == "quorum" else []
    seconds = run_command(cluster, "messages", "export", backlog.name, str(file), *remove).seconds
    file.unlink()
    return seconds


def _declare_anew(cluster: LimitedCluster, queues: Sequence[str]) -> None:
    with Side(cluster, None).connect(1) as connection:
        channel = connection.channel()
        for queue in queues:
            channel.queue_delete(queue)
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})


def _shovel(cluster: LimitedCluster, backlog: Backlog) -> float:
    target = f"{backlog.name}.shovelled"
    _declare_anew(cluster, [target])
    ends = {"src-uri": "amqp:///app1", "src-queue": backlog.name, "dest-uri": "amqp:///app1", "dest-queue": target}
    names = f'<<"app1">>, <<"shovel">>, {as_json(target)}'
    definition = f"maps:to_list({as_json(ends | {'ack-mode': 'on-confirm'})})"
    began_at = time.monotonic()
    assert cluster.evaluate(1, json_answer(f"rabbit_runtime_parameters:set({names}, {definition}, none)")) == "ok"
    with Side(cluster, None).connect(1) as connection:
        channel = connection.channel()
        while channel.queue_declare(target, passive=True).method.message_count < backlog.messages:
            connection.sleep(0.1)
        seconds = time.monotonic() - began_at
        cluster.evaluate(1, json_answer(f'rabbit_runtime_parameters:clear({names}, <<"bench">>)'))
        channel.queue_delete(target)
    return seconds


@contextmanager
def _publisher(cluster: LimitedCluster, queue: str) -> Iterator[list[float]]:
    """Publish ten messages a second, and yield the list of the times that their confirms take."""
    pauses: list[float] = []
    has_ended = threading.Event()

    def publish(connection: pika.BlockingConnection) -> None:
        channel = connection.channel()
        channel.confirm_delivery()
        while not has_ended.wait(0.1):
            began_at = time.monotonic()
            channel.basic_publish("", queue, b"probe")
            pauses.append(time.monotonic() - began_at)

    with Side(cluster, None).connect(2) as connection, ThreadPoolExecutor() as pool:
        publisher = pool.submit(publish, connection)
        try:
            yield pauses
        finally:
            has_ended.set()
            publisher.result()
