"""How many needless elections each poll interval of RabbitMQ's failure detector causes among many quorum queues.

No broker fails, so every new Raft term is needless. The intervals take turns on one cluster. At the end a broker
really freezes, and each queue that it leads needs one election.
"""

import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from pathlib import Path

from bench.pause import QUEUES, await_calm
from bench.queues import grow
from bench.rivals import LIMIT_SECONDS, Cluster, Say, laid_out
from bench.table import Row
from rmqcluster.broker.conf.failure_detector import POLL_MILLISECONDS
from rmqcluster.broker.erlang import direct_call
from rmqcluster.client.ledger import Ledger
from rmqcluster.deploy.demo import node, proc

PEERS = {5000: "RabbitMQ's 5 s", 2000: "2 s"}
INTERVALS = (POLL_MILLISECONDS, *PEERS)
ROUNDS = 2
REST_SECONDS, STARVED_SECONDS, FROZEN_SECONDS = 20.0, 30.0, 8.0
STALL_SECONDS = (0.5, 1.0, 1.0)  # of each broker, in each round
BETWEEN_STALLS_SECONDS = (1.5, 2.5)  # at random, so that stalls do not keep step with the polls

_REPLICAS = "[element(1, amqqueue:get_pid(Q)) || Q <- rabbit_amqqueue:list_by_type(quorum)]"
_TERMS = f"""[io_lib:format("~ts=~b ", [Name, maps:get(term, ra:key_metrics({{Name, node()}}))])
    || Name <- {_REPLICAS}]"""
_LED = f"""integer_to_list(length([Name || Name <- {_REPLICAS},
    ra_leaderboard:lookup_leader(Name) =:= {{Name, node()}}]))"""
_REBALANCE = 'atom_to_list(element(1, rabbit_amqqueue:rebalance(quorum, <<".*">>, <<".*">>)))'
# The detector and every replica copy the interval when they start, so it is replaced in their states. If a version
# keeps it in another field, the match with `Old` fails.
_SWITCH = f"""
{{ok, Old}} = application:get_env(aten, poll_interval),
Swap = fun(Index, Record) -> Old = element(Index, Record), setelement(Index, Record, New) end,
sys:replace_state(aten_detector, fun(Detector) -> Swap(3, Detector) end),
[sys:replace_state(Name, fun({{Role, State}}) ->
    Conf = element(2, State), {{Role, setelement(2, State, Swap(tuple_size(Conf) - 1, Conf))}} end, 60000)
    || Name <- {_REPLICAS}],
atom_to_list(application:set_env(aten, poll_interval, New))"""

Strain = Callable[[Cluster], None]


def measure(size: int, say: Say) -> list[Row]:
    """The rows of the report. Raises TooSlow."""
    with laid_out(RMQCLUSTER_SETTLE_SECONDS="3600") as cluster:  # a rebalance would raise terms too
        cluster.form_supervised()
        ledger = cluster.ledger(queues=QUEUES, first=1)
        ledger.declare()
        _switch(cluster, POLL_MILLISECONDS)  # on a version where it cannot work, fail before the long part
        say(f"growing from {len(_terms(cluster))} to {size:,} queues")
        grow(cluster, size)
        rows = _compare(cluster, f"in {REST_SECONDS:g} s at rest", lambda _: time.sleep(REST_SECONDS), None, say)
        ledger.start()
        try:
            stalls = ROUNDS * len(STALL_SECONDS) * len(cluster.numbers)
            rows += _compare(cluster, f"in {stalls} stalls of up to {max(STALL_SECONDS):g} s", _stall, ledger, say)
            rows += _compare(cluster, f"in {ROUNDS * STARVED_SECONDS:g} s of CPU starvation", _starve, ledger, say)
            return rows + _compare(
                cluster, f"in {ROUNDS} freezes of {FROZEN_SECONDS:g} s", _freeze_busiest, ledger, say
            )
        finally:
            ledger.stop()


def _compare(cluster: Cluster, when: str, strain: Strain, ledger: Ledger | None, say: Say) -> list[Row]:
    """One round without a load, otherwise `ROUNDS`."""
    elections, pauses = Counter[int](), defaultdict[int, float](float)
    for interval in INTERVALS * (ROUNDS if ledger else 1):
        count, pause = _observe(cluster, interval, strain, ledger)
        elections[interval] += count
        pauses[interval] = max(pauses[interval], pause)
        say(f"{when}, polling every {interval} ms: {count} elections, pause {pause:.2f} s")
    rows = [_row(f"elections {when}", {interval: f"{count:,}" for interval, count in elections.items()})]
    if ledger:
        rows.append(_row("longest pause meanwhile", {interval: f"{pause:.1f} s" for interval, pause in pauses.items()}))
    return rows


def _row(what: str, figures: dict[int, str]) -> Row:
    peers = "; ".join(f"{name}: {figures[interval]}" for interval, name in PEERS.items())
    return Row(what, figures[POLL_MILLISECONDS], peers)


def _freeze_busiest(cluster: Cluster) -> None:
    """The management API takes too long to list so many queues."""
    victim = max(cluster.numbers, key=lambda number: int(_evaluate(cluster, number, _LED)))
    _freeze(cluster, victim, FROZEN_SECONDS)


def _observe(cluster: Cluster, interval: int, strain: Strain, ledger: Ledger | None) -> tuple[int, float]:
    """The elections and the longest pause that the strain causes."""
    _switch(cluster, interval)
    assert _evaluate(cluster, 1, _REBALANCE) == "ok", "each round begins with spread leaders"
    before = _terms(cluster)
    if ledger:
        ledger.reset_pauses()
    strain(cluster)
    if ledger:
        time.sleep(interval / 1000 + 1)  # a follower's election timer may still run
        await_calm(ledger.longest_pause_seconds)
    pause = ledger.longest_pause_seconds() if ledger else 0.0
    return (_terms(cluster) - before).total(), pause


def _stall(cluster: Cluster) -> None:
    for seconds, number in product(STALL_SECONDS, cluster.numbers):
        time.sleep(random.uniform(*BETWEEN_STALLS_SECONDS))
        _freeze(cluster, number, seconds)


def _freeze(cluster: Cluster, number: int, seconds: float) -> None:
    broker = cluster.broker(number)
    proc.send([broker], signal.SIGSTOP)
    try:
        time.sleep(seconds)
    finally:
        proc.send([broker], signal.SIGCONT)


def _starve(cluster: Cluster) -> None:
    """All brokers share one core with a busy loop."""
    cores = os.sched_getaffinity(0)
    spin = f"import signal\nsignal.alarm({STARVED_SECONDS:.0f})\nwhile True: pass"
    with subprocess.Popen([sys.executable, "-c", spin], start_new_session=True) as loop:
        try:
            os.sched_setaffinity(loop.pid, {max(cores)})
            _pin(cluster, {max(cores)})
            loop.wait(LIMIT_SECONDS)
        finally:
            loop.kill()
            _pin(cluster, cores)


def _pin(cluster: Cluster, cores: set[int]) -> None:
    for number in cluster.numbers:
        for thread in Path(f"/proc/{cluster.broker(number).pid}/task").iterdir():
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)


def _switch(cluster: Cluster, interval: int) -> None:
    for number in cluster.numbers:
        _evaluate(cluster, number, f"New = {interval}, {_SWITCH}")


def _terms(cluster: Cluster) -> Counter[str]:
    """The highest term among the replicas of each queue."""
    terms = Counter[str]()
    for number in cluster.numbers:
        pairs = (word.rpartition("=") for word in _evaluate(cluster, number, _TERMS).split())
        terms |= Counter({name: int(term) for name, _, term in pairs})
    return terms


def _evaluate(cluster: Cluster, number: int, expression: str) -> str:
    argv, program = direct_call(cluster.name(number), " ".join(expression.split()))
    environment = node.environment(cluster.demo, cluster.demo.node(number))
    done = subprocess.run(argv, input=program, env=environment, capture_output=True, timeout=LIMIT_SECONDS, check=False)
    printed = re.match(r'<<"(.*)">>', done.stdout.decode())
    assert printed, f"{cluster.name(number)} could not evaluate {expression}: {done.stdout + done.stderr!r}"
    return printed[1]
