"""How long publishers stand still while all members are restarted: by `demo up`, and by a plain rolling restart.

One cluster, under the same load, takes turns. `up` rolls out an edited rabbitmq.conf. The plain restart sends SIGTERM
to a supervisor, starts it again and waits until it is a member, one after the other, without a drain.
"""

import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

from bench.pause import QUEUES, WARM_UP_MESSAGES, await_calm
from bench.rivals import FORM_SECONDS, Cluster, Say, laid_out, until
from bench.table import middle, row, spread
from rmqcluster.demo import node, setups, state, watch

TARGET_SECONDS = 1.0
UP_SECONDS = 900.0


@dataclass(frozen=True, slots=True)
class Round:
    pause_seconds: float
    seconds: float
    confirmed: int
    lost: int


def measure(rounds: int, say: Say) -> list[str]:
    """The rows of the report."""
    ours: list[Round] = []
    plain: list[Round] = []
    with laid_out() as cluster:
        cluster.demo = setups.pinned(cluster.demo, cluster.owner)
        cluster.form_supervised()
        for turn in range(rounds):
            ours.append(_under_load(cluster, _by_up))
            plain.append(_under_load(cluster, _plainly))
            a, b = ours[-1], plain[-1]
            say(f"round {turn + 1}/{rounds}: pause {a.pause_seconds:.2f} s in {a.seconds:.0f} s, "
                f"plain {b.pause_seconds:.2f} s in {b.seconds:.0f} s")  # fmt: skip
    return _rows(ours, plain)


def _under_load(cluster: Cluster, restart: Callable[[Cluster], None]) -> Round:
    ledger = cluster.ledger(queues=QUEUES, first=1)
    ledger.declare()
    cluster.make_whole()
    before = {one.supervisor for one in cluster.demo.nodes}
    ledger.start()
    try:
        until(lambda: ledger.confirmed() > WARM_UP_MESSAGES, "a load that runs")
        ledger.reset_pauses()
        began = time.monotonic()
        restart(cluster)
        seconds = time.monotonic() - began
        await_calm(ledger.longest_pause_seconds)
    finally:
        ledger.stop()
    assert before.isdisjoint(one.supervisor for one in cluster.demo.nodes), "every member was restarted"
    summary = ledger.drain()
    ledger.delete()
    return Round(summary.longest_pause_seconds, seconds, ledger.confirmed(), len(summary.lost))


def _by_up(cluster: Cluster) -> None:
    directory = cluster.demo.directory
    with (directory / "rabbitmq.conf").open("a") as file:
        file.write("# edited\n")
    command = [
        sys.executable,
        "-m",
        "rmqcluster",
        "demo",
        "--dir",
        str(directory),
        "up",
        "--rabbitmq",
        "auto",
        "--no-tasks",
    ]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=UP_SECONDS, check=False)
    finally:
        cluster.demo = state.load(directory)
    assert done.returncode == 0, done.stdout + done.stderr


def _plainly(cluster: Cluster) -> None:
    for number in cluster.numbers:
        node.stop(cluster.demo, number)
        cluster.start_node(number)
        watch.await_members(cluster.demo, [number], lambda _words: None, FORM_SECONDS)


def _rows(ours: list[Round], plain: list[Round]) -> list[str]:
    a, b = ([one.pause_seconds for one in side] for side in (ours, plain))
    c, d = ([one.seconds for one in side] for side in (ours, plain))
    return [
        row("longest pause of a publisher while `up` restarts three members", spread(a),
            f"a plain rolling restart {spread(b)}", f"{middle(a) / middle(b):.2f}", f"≤ {TARGET_SECONDS:g} s",
            middle(a) <= TARGET_SECONDS),
        row("duration of these rollouts", spread(c), spread(d), f"{middle(c) / middle(d):.2f}", "-", None),
        row("in these rollouts, messages lost", _counts(ours), _counts(plain), "-", "none",
            not any(one.lost for one in ours)),
    ]  # fmt: skip


def _counts(rounds: list[Round]) -> str:
    return f"{sum(one.lost for one in rounds)} of {sum(one.confirmed for one in rounds)} confirmed"
