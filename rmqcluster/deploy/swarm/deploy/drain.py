"""Waits for draining workers, or cuts their drain short.

A worker drains when Swarm has told it to stop, and it is still finishing its tasks. Two kinds of task appear here: a
`SwarmTask` is a worker's container, while the tasks that a worker finishes are the application's.
"""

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
from rmqcluster.deploy import remote
from rmqcluster.deploy.swarm import host_job
from rmqcluster.deploy.swarm.deploy.inside import SCHEDULER, Inside
from rmqcluster.deploy.swarm.draining_tasks import DrainingTasksRequest
from rmqcluster.deploy.swarm.engine import containers, specs
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ROLE_LABEL, WORKER_ROLE, EngineUnavailable, Service, SwarmTask
from rmqcluster.deploy.swarm.project.worker_wiring import LAST_SECONDS
from rmqcluster.errors import CommandFailed

POLL_SECONDS = 1.0
# The first report waits this long. By then an idle worker is gone, and a busy one has announced that it is
# draining.
QUIET_SECONDS = 4.0
ASK_SECONDS = 5.0  # how often a scheduler is asked for the running tasks
REPEAT_SECONDS = 300.0  # how often an unchanged report is repeated
MARGIN_SECONDS = 60.0
BRIEF_SECONDS = 10.0  # how long `down` lets running tasks go on
END_SECONDS = 30.0
TASKS_SHOWN = 20
CANCEL = Command("task cancel ID")


def draining(engine: Engine, stack: str) -> list[SwarmTask]:
    """Return the containers of the workers that are draining, including those of removed services.

    Hosts that are not up are left out: nobody knows what runs there, so it is not waited for.
    """
    stopping = [task for task in engine.tasks_left(stack) if task.drain_seconds is not None and task.is_unwanted]
    live_nodes = {node.id for node in engine.nodes() if node.is_up} if stopping else set()
    return [task for task in stopping if task.node_id in live_nodes]


def stop_replaced(engine: Engine, stack: str) -> None:
    """Make Swarm stop the old workers that still run beside their replacements.

    If a new worker failed at first, Swarm has paused the update, and would keep the old worker for good. This resumes
    such updates. Raises CommandFailed if an old worker of a resumed update is still not told to stop.
    """

    def doubled() -> list[Service]:
        """Return the worker services that run more containers than they have replicas."""
        workers = [
            service for service in engine.services(stack).values() if service.labels.get(ROLE_LABEL) == WORKER_ROLE
        ]
        return [
            service for service in workers if sum(task.runs for task in engine.tasks(service.id)) > service.replicas
        ]

    paused_ids = {service.id for service in doubled() if service.update == "paused"}
    for service_id in paused_ids:
        specs.resume(engine, service_id)
    retry = Retry(END_SECONDS, POLL_SECONDS)
    for stuck in retry.until_gone(lambda: [service for service in doubled() if service.id in paused_ids]):
        raise CommandFailed(f"an old worker of {stuck.name} was not told to stop. Type:  {UP}", timed_out=True)


def await_drained(inside: Inside, say: Say, monotonic: Callable[[], float] = time.monotonic) -> None:
    """Wait until no worker is draining, and report meanwhile which tasks they are waiting for.

    Raises CommandFailed if a worker outlasts its stop grace period.
    """
    engine = inside.engine
    stack = inside.stack
    workers = draining(engine, stack)
    seconds = max((worker.drain_seconds or 0 for worker in workers), default=0) + LAST_SECONDS + MARGIN_SECONDS
    ask_at = monotonic() + QUIET_SECONDS
    repeat_at = math.inf
    last_state = None

    def poll() -> list[SwarmTask]:
        nonlocal workers
        with suppress(EngineUnavailable):  # Swarm's managers may be electing; the deadline still applies
            workers = draining(engine, stack)
        return workers

    def report(_: object) -> None:
        """Print the running tasks if they or the number of workers have changed, or after REPEAT_SECONDS."""
        nonlocal ask_at, repeat_at, last_state
        if monotonic() < ask_at:
            return
        tasks = _tasks(inside)
        state = len(workers), tasks and [task["id"] for task in tasks]
        if state != last_state or monotonic() >= repeat_at:
            how_to_stop = f"To stop waiting: {CANCEL} ends a task; after Ctrl-C the workers drain all the same"
            # The hint is shown unless the last report already listed tasks.
            hint = [how_to_stop] if last_state is None or not last_state[1] else []
            say("\n".join([*waiting_lines(workers, tasks, datetime.now(UTC)), *(hint if tasks != [] else ())]))
            repeat_at = monotonic() + REPEAT_SECONDS
            last_state = state
        ask_at = monotonic() + ASK_SECONDS

    if workers and Retry(seconds, POLL_SECONDS, monotonic=monotonic).until_gone(poll, report):
        raise CommandFailed(
            f"all is deployed, but an old worker still runs after {duration(seconds)}. See: docker stack ps {stack}",
            timed_out=True,
        )


def waiting_lines(workers: Sequence[SwarmTask], tasks: Sequence[dict[str, Any]] | None, now: datetime) -> list[str]:
    """Return the lines that say how long the workers may still drain, and which tasks they run.

    `tasks` is the result of `draining_tasks.find`, or None if that is unknown.
    """
    seconds_left = max(_drain_left(worker, now) for worker in workers)
    subject = "an old worker" if len(workers) == 1 else f"{len(workers)} old workers"
    heading = f"waiting for {subject} to finish running tasks, at most {duration(seconds_left)} more (WORKER_DRAIN)"
    if tasks is None:
        return [heading, "  which tasks is unknown: no scheduler of this version answers"]
    rows = [
        (
            *(printable(str(task[key]), 100) for key in ("name", "id", "worker")),
            f"has run {duration(task['seconds'])}",
            f"may run {duration(min(seconds_left, (task['limit'] or math.inf) - task['seconds']))} more",
        )
        for task in tasks[:TASKS_SHOWN]
    ]
    overflow = [f"and {len(tasks) - TASKS_SHOWN} more"] if len(tasks) > TASKS_SHOWN else []
    return [heading, *(f"  {line}" for line in (*(aligned(rows) if rows else ()), *overflow))]


def cut_short(engine: Engine, stack: str, say: Say) -> None:
    """Give draining workers a few seconds, and then make them stop the tasks that still run.

    Call this while the brokers still serve, so that those tasks are given back and do not lose a try.
    """
    remaining = Retry(BRIEF_SECONDS, POLL_SECONDS).until_gone(lambda: draining(engine, stack))
    if not remaining:
        return
    say(f"stopping the tasks that still run; those that may run again do so after {UP}")
    for node in sorted({task.node_id for task in remaining}):
        on_node = [task for task in remaining if task.node_id == node]
        argv = host_job.command(host_job.end_drain, *(task.container for task in on_node))
        outcome = containers.on_hosts(engine, stack, on_node[0].image, argv, END_SECONDS, [node]).get(node)
        if outcome is None or outcome.code != 0:
            host = next((candidate.name for candidate in engine.nodes() if candidate.id == node), node)
            kill_command = f"docker kill --signal TERM {' '.join(task.container for task in on_node)}"
            say(f"  {host}: its workers go on ({outcome.err if outcome else 'no answer'}). Type there:  {kill_command}")
    Retry(END_SECONDS, POLL_SECONDS).until_gone(lambda: draining(engine, stack))


def _drain_left(worker: SwarmTask, now: datetime) -> float:
    """Return the seconds that remain of a worker's drain.

    The drain began when Swarm told the worker to stop, which is when Swarm last changed its record of the container.
    """
    try:
        elapsed = (now - datetime.fromisoformat(f"{worker.changed[:19]}+00:00")).total_seconds()
    except ValueError:
        elapsed = 0.0
    return (worker.drain_seconds or 0.0) - max(0.0, elapsed)


def _tasks(inside: Inside) -> list[dict[str, Any]] | None:
    """Ask a scheduler for the tasks that run on draining workers. Return None if no scheduler can tell."""
    with suppress(EngineUnavailable, ValueError, KeyError, TypeError):
        answer = inside.run(SCHEDULER, ["python3", *remote.job_arguments(DrainingTasksRequest())])
        return list(parse_json(answer.out)["tasks"])
    return None
