"""How long the demo's `up` takes to add a queue."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.rivals import Cluster, Say
from bench.table import Row, spread
from rmqcluster.deploy.demo import acts, layout, setups, state

ROOT = Path(__file__).parents[1]
COMMAND_SECONDS = 300.0


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    seconds, restarts = _edits(rounds, say)
    return [
        Row("`up` that adds a queue", spread(seconds)),
        Row("brokers that it restarts", str(restarts), target="none", met=not restarts),
    ]


def _edits(rounds: int, say: Say) -> tuple[list[float], int]:
    """The seconds of each edit, and how many brokers were restarted."""
    subprocess.run([sys.executable, "-m", "compileall", "-q", "rmqcluster"], cwd=ROOT, check=True)  # as pip does
    with TemporaryDirectory(prefix="rmqcluster-bench-") as directory:
        Path(directory).chmod(0o755)
        link, seconds = Path(directory, "demo"), list[float]()
        try:
            _up(link)
            cluster = Cluster(state.load(link), layout.find_owner())
            before = set(map(cluster.broker, cluster.numbers))
            for turn in range(rounds):
                seconds.append(_add_queue(cluster, f"added.{turn}"))
                say(f"round {turn + 1}/{rounds}: {seconds[-1]:.1f} s")
            return seconds, len(before - set(map(cluster.broker, cluster.numbers)))
        finally:
            if acts.is_there(link):
                acts.stop_everything(state.load(link), lambda _words: None)
                layout.remove(link)


def _add_queue(cluster: Cluster, name: str) -> float:
    file = cluster.demo.directory / setups.DEFINITIONS
    definitions = json.loads(file.read_text())
    definitions["queues"].append(
        {"vhost": "/fog", "name": name, "durable": True, "arguments": {"x-queue-type": "quorum"}}
    )
    file.write_text(json.dumps(definitions))
    cluster.make_whole()
    seconds = _up(cluster.demo.directory)
    assert name in {row["name"] for row in cluster.quorum_queues(1)}, "the queue was added"
    return seconds


def _up(directory: Path) -> float:
    argv = [sys.executable, "-m", "rmqcluster", "--demo", "up", "--no-tasks"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), layout.DIRECTORY_VARIABLE: str(directory)}
    began = time.monotonic()
    done = subprocess.run(
        argv, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return time.monotonic() - began
