"""How long a member with damaged files takes to be whole again, beside a wiped one, and how long a stuck part takes."""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

from bench.rivals import SPREAD_POLL_SECONDS, Cluster, Say, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.deploy.demo import node, watch

MEMBER = 3
STUCK_SECONDS_MAX = 90.0
STOP_REPLICA = (
    "{Name, _} = amqqueue:get_pid(hd(rabbit_amqqueue:list())), ra:stop_server(quorum_queues, {Name, node()})."
)


def _delete_logs(volume: Path) -> None:
    for log in volume.glob("*/quorum/*/*.wal"):
        log.unlink()


def _zero_flags(volume: Path) -> None:
    for flags in volume.glob("*-feature_flags"):
        flags.write_bytes(bytes(flags.stat().st_size))


WIPED = "a wiped disk"
HARMS: dict[str, Callable[[Path], None]] = {
    WIPED: shutil.rmtree,
    "a deleted log": _delete_logs,
    "zeroed feature flags": _zero_flags,
}


def measure(rounds: int, say: Say) -> list[Row]:
    rebuilds: dict[str, list[float]] = {what: [] for what in HARMS}
    restarts = []
    with laid_out() as cluster:
        cluster.form_supervised()
        for _ in range(rounds):
            for what, harm in HARMS.items():
                rebuilds[what].append(_rebuild(cluster, harm))
                say(f"{what}: {rebuilds[what][-1]:.1f} s")
            restarts.append(_restart_replica(cluster))
    wiped = rebuilds.pop(WIPED)
    rows = []
    for what, times in rebuilds.items():
        ratio = middle(times) / middle(wiped)
        title = f"start with {what} until fully replicated"
        rows.append(Row(title, spread(times), f"{WIPED}: {spread(wiped)}", f"{ratio:.2f}", "≤ 2", ratio <= 2))
    target = f"≤ {STUCK_SECONDS_MAX:g} s"
    is_met = max(restarts) <= STUCK_SECONDS_MAX
    return [*rows, Row("a stopped replica until it runs again", spread(restarts), target=target, met=is_met)]


def _rebuild(cluster: Cluster, harm: Callable[[Path], None]) -> float:
    volume = cluster.demo.node_directory(MEMBER) / "mnesia"
    own = volume / "rmqcluster" / cluster.name(MEMBER)
    until(lambda: watch.await_healthy(cluster.demo, 1.0) and (own / "progress.json").exists(), "a healthy cluster")
    cluster.kill_node(MEMBER)
    (own / "last-damage").unlink(missing_ok=True)
    harm(volume)
    cluster.start_node(MEMBER)
    return _await_repair(cluster)


def _restart_replica(cluster: Cluster) -> float:
    environment = node.environment(cluster.demo, cluster.demo.node(MEMBER))
    argv = [find_scripts(os.environ).path("rabbitmqctl"), "eval", STOP_REPLICA]
    subprocess.run(argv, env=environment, check=True, capture_output=True, timeout=60)
    return _await_repair(cluster)


def _await_repair(cluster: Cluster) -> float:
    store = cluster.store()

    def successes() -> set[str]:
        return {event.id for event in store.recent_events(50) if event.code == Code.REPAIR and event.kind == "done"}

    earlier = successes()
    return until(lambda: successes() - earlier, "a repair", SPREAD_POLL_SECONDS)
