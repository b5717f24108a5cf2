"""How long publishers stand still while all members are restarted: by `demo up`, and by a plain rolling restart.

Two clusters of the same version take turns under the same load. `up` rolls out an edited rabbitmq.conf. The other
cluster has no rmqcluster, and is restarted with RabbitMQ's own commands, in the order of its upgrade guide. Pauses
count until the leaders are spread again. Then the first cluster rotates its cookie several times.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

from bench.pause import QUEUES, WARM_UP_MESSAGES, await_calm
from bench.rivals import SPREAD_POLL_SECONDS, Cluster, Say, all_mutual, laid_out, until
from bench.table import Row, middle, spread
from rmqcluster.broker.version import find_scripts
from rmqcluster.demo import node, proc, setups, state

TARGET_SECONDS = 1.0
ROTATIONS = 5
COMMAND_SECONDS = 900.0
STOP_SECONDS = 120.0


@dataclass(frozen=True, slots=True)
class Round:
    pause_seconds: float
    seconds: float
    confirmed: int
    lost: int


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    ours: list[Round] = []
    theirs: list[Round] = []
    rotations: list[Round] = []
    with laid_out() as supervised, laid_out() as plain:
        supervised.demo = setups.pinned(supervised.demo, supervised.owner)
        supervised.form_supervised()
        plain.form_plain()
        for turn in range(rounds):
            ours.append(_under_load(supervised, by_up))
            theirs.append(_under_load(plain, _by_hand))
            a, b = ours[-1], theirs[-1]
            say(f"round {turn + 1}/{rounds}: pause {a.pause_seconds:.2f} s in {a.seconds:.0f} s, "
                f"without rmqcluster {b.pause_seconds:.2f} s in {b.seconds:.0f} s")  # fmt: skip
        for turn in range(ROTATIONS):
            rotations.append(last := _under_load(supervised, _by_rotate))
            say(f"rotation {turn + 1}/{ROTATIONS}: pause {last.pause_seconds:.2f} s in {last.seconds:.0f} s")
    return _rows(ours, theirs) + _rotation_rows(rotations, theirs)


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
    return Round(summary.longest_pause_seconds, seconds, ledger.confirmed(), len(summary.lost))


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
        _run([sys.executable, "-m", "rmqcluster", "demo", "--dir", str(directory), *arguments])
    finally:
        cluster.demo = state.load(directory)


def _by_hand(cluster: Cluster) -> None:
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
            f"{middle(a) / middle(b):.2f}", f"≤ {TARGET_SECONDS:g} s", middle(a) <= TARGET_SECONDS),
        Row("duration of these restarts", spread(c), spread(d), f"{middle(c) / middle(d):.2f}", "-", None),
        Row("confirmed messages lost", _counts(ours), _counts(theirs), "-", "none",
            not any(one.lost for one in ours)),
    ]  # fmt: skip


def _rotation_rows(rotations: list[Round], theirs: list[Round]) -> list[Row]:
    a, b = ([one.pause_seconds for one in side] for side in (rotations, theirs))
    return [
        Row(f"pause in each of {len(a)} cookie rotations", spread(a), f"restart by hand: {spread(b)}",
            f"{middle(a) / middle(b):.2f}", f"≤ {TARGET_SECONDS:g} s in all", max(a) <= TARGET_SECONDS),
        Row("confirmed messages lost in the rotations", _counts(rotations), "-", "-", "none",
            not any(one.lost for one in rotations)),
    ]  # fmt: skip


def _counts(rounds: list[Round]) -> str:
    return f"{sum(one.lost for one in rounds)} of {sum(one.confirmed for one in rounds):,}"
