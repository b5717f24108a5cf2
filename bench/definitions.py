"""How long `demo up` takes to add a queue, beside an earlier release. Each has a demo of its own making, in turn."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.rivals import Cluster, Say
from bench.table import Row, middle, spread
from bench.watching import EARLIER_COMMIT, EARLIER_RELEASE, ROOT
from rmqcluster.deploy.demo import acts, layout, setups, state

TARGET = 0.5
COMMAND_SECONDS = 300.0


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours, restarts = _edits(ROOT, rounds, say)
    with TemporaryDirectory() as release:
        packed = subprocess.run(["git", "archive", EARLIER_COMMIT], cwd=ROOT, stdout=subprocess.PIPE, check=True)
        subprocess.run(["tar", "-x"], cwd=release, input=packed.stdout, check=True)
        Path(release).chmod(0o755)
        earlier, earlier_restarts = _edits(Path(release), rounds, lambda words: say(f"{EARLIER_RELEASE}, {words}"))
    ratio = middle(ours) / middle(earlier)
    return [
        Row("`up` that adds a queue", spread(ours), f"{EARLIER_RELEASE}: {spread(earlier)}",
            f"{ratio:.2f}", f"≤ {TARGET:g}", ratio <= TARGET),
        Row("brokers that it restarts", str(restarts), str(earlier_restarts), "-", "none", not restarts),
    ]  # fmt: skip


def _edits(source: Path, rounds: int, say: Say) -> tuple[list[float], int]:
    """The seconds of each edit with the rmqcluster in `source`, and how many brokers were restarted."""
    subprocess.run([sys.executable, "-m", "compileall", "-q", "rmqcluster"], cwd=source, check=True)  # as pip does
    with TemporaryDirectory(prefix="rmqcluster-bench-") as directory:
        Path(directory).chmod(0o755)
        link, seconds = Path(directory, "demo"), list[float]()
        try:
            _up(source, link)
            cluster = Cluster(state.load(link), layout.find_owner())
            before = set(map(cluster.broker, cluster.numbers))
            for turn in range(rounds):
                seconds.append(_add_queue(source, cluster, f"added.{turn}"))
                say(f"round {turn + 1}/{rounds}: {seconds[-1]:.1f} s")
            return seconds, len(before - set(map(cluster.broker, cluster.numbers)))
        finally:
            if acts.is_there(link):
                acts.stop_everything(state.load(link), lambda _words: None)
                layout.remove(link)


def _add_queue(source: Path, cluster: Cluster, name: str) -> float:
    file = cluster.demo.directory / setups.DEFINITIONS
    definitions = json.loads(file.read_text())
    definitions["queues"].append(
        {"vhost": "/fog", "name": name, "durable": True, "arguments": {"x-queue-type": "quorum"}}
    )
    file.write_text(json.dumps(definitions))
    cluster.make_whole()
    seconds = _up(source, cluster.demo.directory)
    assert name in {row["name"] for row in cluster.quorum_queues(1)}, "the queue was added"
    return seconds


def _up(source: Path, directory: Path) -> float:
    argv = [sys.executable, "-m", "rmqcluster", "demo", "--dir", str(directory), "up", "--no-tasks"]
    environment, began = {**os.environ, "PYTHONPATH": str(source)}, time.monotonic()
    done = subprocess.run(
        argv, cwd=source, env=environment, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return time.monotonic() - began
