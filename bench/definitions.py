"""How long `demo up` takes to add a queue, against the rolling restart that it makes for rabbitmq.conf."""

import json
import time
from collections.abc import Callable

from bench.rivals import Cluster, Say, laid_out
from bench.rollout import by_up, demo_command
from bench.table import Row, middle, spread
from rmqcluster.demo import setups

TARGET_SHARE = 0.2


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    applied: list[float] = []
    rolled: list[float] = []
    restarts = 0
    with laid_out() as cluster:
        cluster.demo = setups.pinned(cluster.demo, cluster.owner)
        cluster.form_supervised()
        for turn in range(rounds):
            before = set(map(cluster.broker, cluster.numbers))
            applied.append(_timed(cluster, _add_queue))
            restarts += len(before - set(map(cluster.broker, cluster.numbers)))
            rolled.append(_timed(cluster, by_up))
            say(f"round {turn + 1}/{rounds}: {applied[-1]:.1f} s, a rolling restart {rolled[-1]:.0f} s")
    share = middle(applied) / middle(rolled)
    return [
        Row("`up` that adds a queue", spread(applied), f"`up` that restarts three members: {spread(rolled)}",
            f"{share:.2f}", f"≤ {TARGET_SHARE:g} of that", share <= TARGET_SHARE),
        Row("brokers that it restarts", str(restarts), "-", "-", "none", not restarts),
    ]  # fmt: skip


def _timed(cluster: Cluster, change: Callable[[Cluster], None]) -> float:
    cluster.make_whole()
    began = time.monotonic()
    change(cluster)
    return time.monotonic() - began


def _add_queue(cluster: Cluster) -> None:
    file = cluster.demo.directory / setups.DEFINITIONS
    definitions = json.loads(file.read_text())
    name = f"added.{len(definitions['queues'])}"
    definitions["queues"].append(
        {"vhost": "/fog", "name": name, "durable": True, "arguments": {"x-queue-type": "quorum"}}
    )
    file.write_text(json.dumps(definitions))
    demo_command(cluster, "up", "--rabbitmq", "auto", "--no-tasks")
