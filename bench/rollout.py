"""How long publishers stand still while all members are restarted: by `--demo up`, and by a plain rolling restart.

Two clusters of the same version take turns under the same load. `up` rolls out an edited rabbitmq.conf. The other
cluster has no rmqcluster, and is restarted with RabbitMQ's own commands, in the order of its upgrade guide. Pauses
count until the leaders are spread again. Cookie rotations are a group of their own.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from bench.pause import QUEUES, WARM_UP_MESSAGES, await_calm
from bench.rivals import SPREAD_POLL_SECONDS, Cluster, Say, all_mutual, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.broker.version import find_scripts
from rmqcluster.deploy.demo import node, proc, setups, state

TARGET_SECONDS = 1.0
TARGET_RATIO = 1.5
COMMAND_SECONDS = 900.0
STOP_SECONDS = 120.0
# What a broker logs as each phase begins. Its first line comes seconds into a boot, so the end of the stop stands in.
PHASES = {
    "being put into maintenance": "drain",
    "RabbitMQ is asked to stop": "stop",
    "SIGTERM received": "stop",
    "msg_store_transient' is stopped": "boot",
    "Server startup complete": "catch-up",
}
LOGGED = re.compile(rf"(\d{{4}}-\S+ [\d:.]+[+-][\d:]+) \[.*({'|'.join(PHASES)})")


@dataclass(frozen=True, slots=True)
class Round:
    pause_seconds: float
    seconds: float
    confirmed: int
    lost: int
    phase: str  # of the longest pause
    seconds_into_phase: float

    def __str__(self) -> str:
        when = f"{self.seconds_into_phase:.1f} s into the {self.phase}"
        return f"pause {self.pause_seconds:.2f} s ({when}) in {self.seconds:.0f} s"


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours: list[Round] = []
    theirs: list[Round] = []
    with laid_out(has_tls=True) as supervised, laid_out(has_tls=True) as plain:
        supervised.form_supervised()
        plain.form_plain()
        for turn in range(rounds):
            ours.append(_under_load(supervised, by_up))
            theirs.append(_under_load(plain, by_hand))
            say(f"round {turn + 1}/{rounds}: {ours[-1]}, without rmqcluster {theirs[-1]}")
    return _rows(ours, theirs)


def measure_rotations(times: int, say: Say) -> list[Row]:
    """The rows of the report."""
    rotations: list[Round] = []
    with laid_out() as cluster:
        cluster.demo = setups.pinned(cluster.demo, cluster.owner)
        cluster.form_supervised()
        for turn in range(times):
            rotations.append(_under_load(cluster, _by_rotate))
            say(f"rotation {turn + 1}/{times}: {rotations[-1]}")
    return _rotation_rows(rotations)


def _under_load(cluster: Cluster, restart: Callable[[Cluster], None]) -> Round:
    ledger = cluster.ledger(queues=QUEUES, first=1)
    ledger.declare()
    cluster.make_whole()
    before = set(map(cluster.broker, cluster.numbers))
    ledger.start()
    try:
        until(lambda: ledger.confirmed() > WARM_UP_MESSAGES, "a load that runs")
        ledger.reset_pauses()
        began = time.monotonic()
        restart(cluster)
        seconds = time.monotonic() - began
        until(lambda: cluster.is_spread_enough(1), "spread leaders", SPREAD_POLL_SECONDS)
        await_calm(ledger.longest_pause_seconds)
    finally:
        ledger.stop()
    assert before.isdisjoint(map(cluster.broker, cluster.numbers)), "every broker was restarted"
    summary = ledger.drain()
    ledger.delete()
    phase = _phase_at(cluster, began, ledger.longest_pause_began_at(), summary.longest_pause_seconds)
    return Round(summary.longest_pause_seconds, seconds, ledger.confirmed(), len(summary.lost), *phase)


def _phase_at(cluster: Cluster, began_at: float, paused_at: float, pause_seconds: float) -> tuple[str, float]:
    """The phase in the middle of a pause, and its seconds until then. After the last boot, it is the rebalance."""
    offset, moment = time.time() - time.monotonic(), paused_at + pause_seconds / 2
    logs = "\n".join(cluster.demo.log_file(number).read_text(errors="replace") for number in cluster.numbers)
    starts = sorted(
        (datetime.fromisoformat(at).timestamp() - offset, PHASES[text]) for at, text in LOGGED.findall(logs)
    )
    starts[-1:] = [(starts[-1][0], "rebalance"), (began_at, "preparation")]
    started_at, phase = max(start for start in starts if start[0] <= moment)
    return phase, moment - started_at


def by_up(cluster: Cluster) -> None:
    with (cluster.demo.directory / "rabbitmq.conf").open("a") as file:
        file.write("# edited\n")
    demo_command(cluster, "up", "--rabbitmq", "auto", "--no-tasks")


def _by_rotate(cluster: Cluster) -> None:
    before = cluster.demo.secret_file("cookie").read_text()
    demo_command(cluster, "rotate", "cookie")
    assert cluster.demo.secret_file("cookie").read_text() != before


def demo_command(cluster: Cluster, *arguments: str) -> None:
    directory = cluster.demo.directory
    try:
        _run([sys.executable, "-m", "rmqcluster", "--demo", *arguments], {**os.environ, "DEMO_DIR": str(directory)})
    finally:
        cluster.demo = state.load(directory)


def by_hand(cluster: Cluster) -> None:
    for number in cluster.numbers:
        _tool(cluster, number, "rabbitmq-upgrade", "await_online_quorum_plus_one")
        _tool(cluster, number, "rabbitmq-upgrade", "drain")
        _tool(cluster, number, "rabbitmqctl", "stop")
        assert not proc.wait_gone([cluster.broker(number)], STOP_SECONDS), "the broker stops"
        cluster.start_node(number)
        until(lambda: all_mutual(cluster.demo), "the restarted node", SPREAD_POLL_SECONDS)
    cluster.make_whole()


def _tool(cluster: Cluster, number: int, name: str, *arguments: str) -> None:
    demo = cluster.demo
    environment = node.environment(demo, demo.node(number))
    _run([find_scripts(os.environ).path(name), *arguments], environment)


def _run(argv: list[str], environment: dict[str, str] | None = None) -> None:
    done = subprocess.run(argv, env=environment, capture_output=True, text=True, timeout=COMMAND_SECONDS, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def _rows(ours: list[Round], theirs: list[Round]) -> list[Row]:
    a, b = ([one.pause_seconds for one in side] for side in (ours, theirs))
    c, d = ([one.seconds for one in side] for side in (ours, theirs))
    return [
        Row("pause of a publisher while `up` restarts three members", spread(a),
            f"by hand: {spread(b)}",
            f"{middle(a) / middle(b):.2f}", f"≤ {TARGET_RATIO:g}, and ≤ {TARGET_SECONDS:g} s",
            middle(a) <= min(TARGET_RATIO * middle(b), TARGET_SECONDS)),
        Row("phase of that pause in each round", _phases(ours), _phases(theirs), "-"),
        Row("duration of these restarts", spread(c), spread(d), f"{middle(c) / middle(d):.2f}", "-", None),
        Row("confirmed messages lost", _counts(ours), _counts(theirs), "-", "none",
            not any(one.lost for one in ours)),
    ]  # fmt: skip


def _rotation_rows(rotations: list[Round]) -> list[Row]:
    pauses = [rotation.pause_seconds for rotation in rotations]
    return [
        Row(f"pause in each of {len(pauses)} cookie rotations", spread(pauses), "-", "-",
            f"≤ {TARGET_SECONDS:g} s in all", max(pauses) <= TARGET_SECONDS),
        Row("confirmed messages lost in the rotations", _counts(rotations), "-", "-", "none",
            not any(one.lost for one in rotations)),
    ]  # fmt: skip


def _phases(rounds: list[Round]) -> str:
    return ", ".join(turn.phase for turn in rounds)


def _counts(rounds: list[Round]) -> str:
    return f"{sum(one.lost for one in rounds)} of {sum(one.confirmed for one in rounds):,}"
