"""Workers that Swarm has told to stop, and that still finish their tasks: waits for them, or ends their drain."""

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from rmqcluster.base.commands import UP, Command
from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable
from rmqcluster.cluster.status.format import aligned, duration
from rmqcluster.deploy.swarm.deploy.inside import SCHEDULER, Inside
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ROLE_LABEL, WORKER_ROLE, EngineUnavailable, Service, SwarmTask
from rmqcluster.deploy.swarm.project.worker_wiring import LAST_SECONDS
from rmqcluster.errors import CommandFailed

POLL_SECONDS = 1.0
QUIET_SECONDS = 4.0  # an idle worker is gone by then, and a busy one has reported that it drains
ASK_SECONDS, REPEAT_SECONDS = 5.0, 300.0
MARGIN_SECONDS = 60.0
BRIEF_SECONDS = 10.0  # what `down` gives running tasks
END_SECONDS = 30.0
TASKS_SHOWN = 20
CANCEL = Command("task cancel ID")


def draining(engine: Engine, stack: str) -> list[SwarmTask]:
    """Also of services that were removed. What runs on a host that is down is unknown, and is not waited for."""
    found = [one for one in engine.tasks_left(stack) if one.drain_seconds is not None and one.is_unwanted]
    up = {node.id for node in engine.nodes() if node.is_up} if found else set()
    return [one for one in found if one.node_id in up]


def stop_replaced(engine: Engine, stack: str) -> None:
    """If a new worker failed at first, Swarm paused its update, and would keep the old one beside it for good.

    Raises CommandFailed.
    """

    def doubled() -> list[Service]:
        workers = [one for one in engine.services(stack).values() if one.labels.get(ROLE_LABEL) == WORKER_ROLE]
        return [one for one in workers if sum(task.runs for task in engine.tasks(one.id)) > one.replicas]

    paused = {one.id for one in doubled() if one.update == "paused"}
    for service_id in paused:
        specs.resume(engine, service_id)
    for left in Retry(END_SECONDS, POLL_SECONDS).until_gone(lambda: [one for one in doubled() if one.id in paused]):
        raise CommandFailed(f"an old worker of {left.name} was not told to stop. Type:  {UP}", timed_out=True)


def await_drained(inside: Inside, say: Say, monotonic: Callable[[], float] = time.monotonic) -> None:
    """Reports the tasks that they wait for. Raises CommandFailed for one that outlasts its grace period."""
    engine, stack = inside.engine, inside.stack
    workers = draining(engine, stack)
    seconds = max((one.drain_seconds or 0 for one in workers), default=0) + LAST_SECONDS + MARGIN_SECONDS
    ask_at, repeat_at, shown = monotonic() + QUIET_SECONDS, math.inf, None

    def poll() -> list[SwarmTask]:
        nonlocal workers
        with suppress(EngineUnavailable):  # Swarm's managers may be electing; the deadline still applies
            workers = draining(engine, stack)
        return workers

    def report(_: object) -> None:
        nonlocal ask_at, repeat_at, shown
        if monotonic() < ask_at:
            return
        tasks = _tasks(inside)
        now = len(workers), tasks and [one["id"] for one in tasks]
        if now != shown or monotonic() >= repeat_at:
            how_to_stop = f"To stop waiting: {CANCEL} ends a task; after Ctrl-C the workers drain all the same"
            hint = [how_to_stop] if shown is None or not shown[1] else []
            say("\n".join([*waiting_lines(workers, tasks, datetime.now(UTC)), *(hint if tasks != [] else ())]))
            repeat_at, shown = monotonic() + REPEAT_SECONDS, now
        ask_at = monotonic() + ASK_SECONDS

    if workers and Retry(seconds, POLL_SECONDS, monotonic=monotonic).until_gone(poll, report):
        raise CommandFailed(
            f"all is deployed, but an old worker still runs after {duration(seconds)}. See: docker stack ps {stack}",
            timed_out=True,
        )


def waiting_lines(workers: Sequence[SwarmTask], tasks: Sequence[dict[str, Any]] | None, now: datetime) -> list[str]:
    """`tasks` as `draining_tasks` prints them; None is unknown."""
    left = max(_drain_left(one, now) for one in workers)
    who = "an old worker" if len(workers) == 1 else f"{len(workers)} old workers"
    head = f"waiting for {who} to finish running tasks, at most {duration(left)} more (WORKER_DRAIN)"
    if tasks is None:
        return [head, "  which tasks is unknown: no scheduler of this version answers"]
    rows = [
        (
            *(printable(str(one[key]), 100) for key in ("name", "id", "worker")),
            f"has run {duration(one['seconds'])}",
            f"may run {duration(min(left, (one['limit'] or math.inf) - one['seconds']))} more",
        )
        for one in tasks[:TASKS_SHOWN]
    ]
    more = [f"and {len(tasks) - TASKS_SHOWN} more"] if len(tasks) > TASKS_SHOWN else []
    return [head, *(f"  {line}" for line in (*(aligned(rows) if rows else ()), *more))]


def cut_short(engine: Engine, stack: str, say: Say) -> None:
    """While the brokers still serve, so that tasks which outlast a few seconds are given back and lose no try."""
    left = Retry(BRIEF_SECONDS, POLL_SECONDS).until_gone(lambda: draining(engine, stack))
    if not left:
        return
    say(f"stopping the tasks that still run; those that may run again do so after {UP}")
    for node in sorted({one.node_id for one in left}):
        there = [one for one in left if one.node_id == node]
        argv = ["python3", "-m", "rmqcluster.swarm.end_drain", *(one.container for one in there)]
        ended = containers.on_hosts(engine, stack, there[0].image, argv, END_SECONDS, [node]).get(node)
        if ended is None or ended.code != 0:
            host = next((known.name for known in engine.nodes() if known.id == node), node)
            by_hand = f"docker kill --signal TERM {' '.join(task.container for task in there)}"
            say(f"  {host}: its workers go on ({ended.err if ended else 'no answer'}). Type there:  {by_hand}")
    Retry(END_SECONDS, POLL_SECONDS).until_gone(lambda: draining(engine, stack))


def _drain_left(worker: SwarmTask, now: datetime) -> float:
    """Swarm last changed its record of the task when it told it to stop."""
    try:
        passed = (now - datetime.fromisoformat(f"{worker.changed[:19]}+00:00")).total_seconds()
    except ValueError:
        passed = 0.0
    return (worker.drain_seconds or 0.0) - max(0.0, passed)


def _tasks(inside: Inside) -> list[dict[str, Any]] | None:
    with suppress(EngineUnavailable, ValueError):
        found = parse_json(inside.run(SCHEDULER, ["python3", "-m", "rmqcluster.swarm.draining_tasks"]).out)
        return found if isinstance(found, list) else None
    return None
