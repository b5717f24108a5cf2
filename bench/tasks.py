"""Function tasks beside Celery and Procrastinate, very many tasks, and the loss of a scheduler or a worker."""

import signal
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench import task_queues
from bench.rivals import Say, laid_out, until
from bench.table import Row, middle
from bench.task_queues import SLOTS, TaskQueue
from rmqcluster.base.process.procfs import ProcessId
from rmqcluster.deploy.demo import app, proc, state, tasks
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.definition import Definition

TASKS = 2000  # in each round
SINGLE, IDLE_SECONDS = 40, 0.03  # one after the other, and the pause between them
COUNT_SECONDS, COUNT_ONE_SECONDS = 0.05, 0.001  # between two counts of what is done
MANY, VERY_MANY, DRAIN_SECONDS = 10_000, 100_000, 10.0
MEMORY_MIB, DISPATCH_SECONDS, TAKEN_SECONDS = 120, 5.0, 18.0
IDEMPOTENT_SECONDS, RATE_RATIO, LATENCY_RATIO = 3.0, 1.3, 1.7
OURS, IDEMPOTENT, RIVAL = "rmqcluster", "rmqcluster, idempotent", "Celery, results in PostgreSQL"
ONE_BY_ONE = f"{TASKS:,} tasks in {SLOTS} slots, submitted one by one"
TOGETHER = "the same, submitted together (`map`, `group`, `batch_defer`)"
COUNTED = "one task on an idle system, until it is stored as done"
AWAITED = "the same, until the library returns its result"
Figures = dict[str, dict[str, list[float]]]  # what -> whose -> each measurement


def measure(rounds: int, say: Say) -> list[Row]:
    """The rows of the report."""
    with laid_out(has_tls=True) as cluster:
        cluster.form_supervised()
        demo, module = _with_function(cluster.demo, cluster.owner, say)
        figures: Figures = defaultdict(lambda: defaultdict(list))
        with task_queues.rmqcluster(demo, module) as ours:
            with ExitStack() as ends:
                sides = {
                    OURS: ours,
                    IDEMPOTENT: ends.enter_context(task_queues.rmqcluster(demo, module, "idempotent_square")),
                    RIVAL: ends.enter_context(task_queues.celery(demo, results_in_redis=False)),
                    "Celery, results in Redis": ends.enter_context(task_queues.celery(demo, results_in_redis=True)),
                    "Procrastinate": ends.enter_context(task_queues.procrastinate(demo)),
                }
                for _ in range(rounds):
                    for name, side in sides.items():
                        _round(side, name, figures)
                        say(
                            f"{name}: " + ", ".join(f"{middle(one[name]):.1f}" for one in figures.values() if one[name])
                        )
            rows = [line for what, found in figures.items() for line in _compared(what, found)]
            rows += _very_many(demo, ours, say)
        rows.append(_leader_lost(demo, say))
        rows += [_worker_lost(demo, cluster.owner, say, idempotent=idempotent) for idempotent in (False, True)]
    return rows


def _with_function(demo: DemoState, owner: Owner, say: Say) -> tuple[DemoState, Path]:
    module = demo.directory / "project" / "squares.py"
    module.parent.mkdir()
    module.write_text(task_queues.OURS)
    return app.deploy(
        demo, owner, say, [module.stem], module.parent, names=("scheduler", "scheduler2", "worker1")
    ), module


def _round(side: TaskQueue, name: str, figures: Figures) -> None:
    def seconds(submit: Callable[[], Sequence[Any]], every_seconds: float) -> float:
        began, ids = time.monotonic(), submit()
        if len(ids) > 1:  # counting all of them again and again would take a tenth of the machine
            until(lambda: side.done(ids[-1:]) == 1, f"the last result of {name}", every_seconds)
        until(lambda: side.done(ids) == len(ids), f"the results of {name}", every_seconds)
        return time.monotonic() - began

    seconds(lambda: side.submit_all(range(20)), COUNT_SECONDS)  # every slot is warm
    figures[ONE_BY_ONE][name].append(TASKS / seconds(lambda: list(map(side.submit, range(TASKS))), COUNT_SECONDS))
    figures[TOGETHER][name].append(TASKS / seconds(lambda: side.submit_all(range(TASKS)), COUNT_SECONDS))
    for number in range(SINGLE):
        time.sleep(IDLE_SECONDS)
        figures[COUNTED][name].append(1000 * seconds(lambda: [side.submit(7)], COUNT_ONE_SECONDS))
        if side.call is not None:
            time.sleep(IDLE_SECONDS)
            began = time.monotonic()
            assert side.call(number) == number * number
            figures[AWAITED][name].append(1000 * (time.monotonic() - began))


def _compared(what: str, found: Mapping[str, list[float]]) -> list[Row]:
    is_rate, rows = what in (ONE_BY_ONE, TOGETHER), list[Row]()

    def shown(values: list[float]) -> str:
        if is_rate:
            return f"{middle(values):.0f}/s ({min(values):.0f} to {max(values):.0f})"
        return f"{middle(values):.0f} ms (p95 {statistics.quantiles(values, n=20)[-1]:.0f})"

    peers = {name: theirs for name, theirs in found.items() if name not in (OURS, IDEMPOTENT) and theirs}
    for name, theirs in peers.items():
        ratio = middle(found[OURS]) / middle(theirs)
        target = (f"≥ {RATE_RATIO}", ratio >= RATE_RATIO) if is_rate else (f"≤ {LATENCY_RATIO}", ratio <= LATENCY_RATIO)
        ours = ("", "") if rows else (what, shown(found[OURS]))
        rows.append(Row(*ours, f"{name}: {shown(theirs)}", f"{ratio:.2f}", *(target if name == RIVAL else ("-", None))))
    best = max(peers, key=lambda name: middle(peers[name])) if is_rate else RIVAL
    ratio = middle(found[IDEMPOTENT]) / middle(peers[best])
    figures = shown(found[IDEMPOTENT]), f"{best}: {shown(peers[best])}", f"{ratio:.2f}"
    return [*rows, Row("with `idempotent=True`", *figures, *(("> 1", ratio > 1) if is_rate else ("-", None)))]


def _very_many(demo: DemoState, ours: TaskQueue, say: Say) -> list[Row]:
    """They are submitted while none of them runs; then the workers begin."""

    def rate(submit: Callable[[range], Sequence[Any]], count: int) -> float:
        began = time.monotonic()
        assert len(submit(range(count))) == count
        return count / (time.monotonic() - began)

    with Tasks(tasks.url(demo), by="bench") as operator:
        operator.enable("square", False)
        single = rate(lambda numbers: list(map(ours.submit, numbers)), MANY)
        many, very_many = rate(ours.submit_all, MANY), rate(ours.submit_all, VERY_MANY)
        query = "select count(*) as done from task where finished_at is not null"
        before, began = operator.rows(query)[0]["done"], time.monotonic()
        operator.enable("square", True)
        time.sleep(DRAIN_SECONDS)
        worked = (operator.rows(query)[0]["done"] - before) / (time.monotonic() - began)
        operator.enable("square", False)
        active = "select 1 as one from task where state in ('dispatched', 'running') limit 1"
        until(lambda: not operator.rows(active), "the last tasks")
    memory = max(_peak_mib(one) for one in _schedulers(demo))
    say(f"submissions/s: {single:.0f}, map {many:.0f} and {very_many:.0f}; {worked:.0f}/s; scheduler {memory:.0f} MiB")
    return [
        Row(f"submitting {MANY:,} tasks with `map`", f"{many:,.0f}/s", f"one by one: {single:,.0f}/s",
            f"{many / single:.1f}", "≥ 5", many >= 5 * single),
        Row(f"submitting {VERY_MANY:,} tasks with `map`", f"{very_many:,.0f}/s", f"{MANY:,} tasks: {many:,.0f}/s",
            f"{very_many / many:.2f}", "linear (≥ 0.8)", very_many >= 0.8 * many),
        Row("tasks completed while this backlog waits", f"{worked:.0f}/s"),
        Row("scheduler's peak memory", f"{memory:.0f} MiB", "-", "-", f"≤ {MEMORY_MIB} MiB", memory <= MEMORY_MIB),
    ]  # fmt: skip


def _schedulers(demo: DemoState) -> list[ProcessId]:
    return [one for name in ("scheduler", "scheduler2") for one in tasks.processes(demo, name)]


def _peak_mib(process: ProcessId) -> float:
    return int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def _leader_lost(demo: DemoState, say: Say) -> Row:
    """From the kill of the scheduler that leads until the next task is offered."""
    with Tasks(tasks.database(demo.directory), by="bench") as ours:
        leader = max(("scheduler", "scheduler2"), key=lambda name: _led_at(demo.directory / f"{name}.log"))
        proc.end(tasks.processes(demo, leader), term_seconds=0)
        began = time.monotonic()
        ours.wait(ours.submit("hello"), 60)
    seconds = time.monotonic() - began
    say(f"the leader was lost for {seconds:.1f} s")
    return Row("SIGKILL of the leading scheduler until the next task has ended", f"{seconds:.1f} s", "-", "-",
               f"≤ {DISPATCH_SECONDS:g} s", seconds <= DISPATCH_SECONDS)  # fmt: skip


def _led_at(log: Path) -> str:
    """When it became the leader, as its log says; "" if it never did."""
    return max((line for line in log.read_text().splitlines() if "leads now" in line), default="")


def _worker_lost(demo: DemoState, owner: Owner, say: Say, *, idempotent: bool) -> Row:
    """From the kill of a worker until its tasks run on another one, with the default backoff."""
    (tasks.programs(demo) / "slow").write_text("#!/bin/sh\nsleep 600\n")
    (tasks.programs(demo) / "slow").chmod(0o755)
    victim, heir = ("worker2", "worker1") if idempotent else ("worker1", "worker2")
    with Tasks(tasks.database(demo.directory), by="bench") as ours:

        def workers() -> list[str]:
            running = "select worker from task where definition = 'slow' and state = 'running'"
            return [row["worker"] for row in ours.rows(running)]

        ours.apply([Definition("slow", "slow", idempotent=idempotent)])
        held, known = [ours.submit("slow") for _ in range(SLOTS)], len(ours.rows("select id from worker"))
        until(lambda: len(workers()) == SLOTS, "running tasks")
        [first] = set(workers())
        demo = tasks.start(state.load(demo.directory), owner, say, (heir,))
        until(lambda: len(ours.rows("select id from worker")) > known, "the other worker")
        time.sleep(1)
        proc.send(tasks.processes(demo, victim), signal.SIGKILL)
        seconds = until(lambda: sum(worker != first for worker in workers()) == SLOTS, "tasks that run elsewhere")
        for task in held:
            ours.cancel(task)
        until(lambda: not workers(), "their end")
    say(f"tasks of a lost worker ran elsewhere after {seconds:.1f} s")
    what = "with `idempotent=True`" if idempotent else "SIGKILL of a worker until its tasks run elsewhere"
    target = IDEMPOTENT_SECONDS if idempotent else TAKEN_SECONDS
    return Row(what, f"{seconds:.1f} s", "-", "-", f"≤ {target:g} s", seconds <= target)
