"""Waits for Swarm services to run, and reports their progress.

If a service does not start, the error has Swarm's message, a fix if one is known, and the last lines of its log. Here,
a *task* is one container of a service.
"""

import time
from collections.abc import Collection, Mapping, Sequence

from rmqcluster.base.commands import UP
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ROLE_LABEL, SCHEDULER_ROLE, EngineUnavailable, Node, Service, SwarmTask
from rmqcluster.errors import NotRunning

POLL_SECONDS = 1.0
FAILURES_MAX = 3  # waiting ends once this many tasks of one service have failed
LOG_LINES = 15
STEADY_SECONDS = 5.0  # a task that has run for this long counts as started


# A phrase in Swarm's message -> advice for the operator.
FIXES = {
    "No such image": "that host has not loaded the image (docker save IMAGE | ssh HOST docker load), or may not "
    "pull it (docker login; docker service update --with-registry-auth SERVICE)",
    "no suitable node": "no host fulfils its placement, has its port free and memory left: docker node ls",
    "host-mode port already in use": "another container has its console port on that host: see .env, …_CONSOLE_PORT",
    "rlimit": "the engine's own limit of open files is lower: set BROKER_NOFILE in .env to what it allows",
}


def await_running(
    engine: Engine,
    stack: str,
    names: Collection[str],
    seconds: float,
    say: Say,
    old_tasks: Mapping[str, str] | None = None,
) -> None:
    """Wait until the newest task of each service runs, and is not the one whose id `old_tasks` has for it.

    Our global services have to run on every ready host where Swarm wants them, and schedulers have to finish their
    update. A task counts once its health check has succeeded. If the service has none, or has failed before, the
    task also has to stay up for `STEADY_SECONDS`. Raises NotRunning after `seconds`, or earlier if a service keeps
    failing or Swarm has paused its update.
    """
    watch = _Watch(engine, stack, names, say, old_tasks or {})
    for name in Retry(seconds, POLL_SECONDS).until_gone(watch.poll):
        raise NotRunning(watch.trouble(name, seconds))


class _Watch:
    """Polls services until they run, and prints each change of their state."""

    def __init__(
        self, engine: Engine, stack: str, names: Collection[str], say: Say, old_tasks: Mapping[str, str]
    ) -> None:
        self._engine = engine
        self._stack = stack
        self._names = names
        self._say = say
        self._old_tasks = old_tasks
        self._hosts = {node.id: node.name for node in engine.nodes()}
        self._reported: dict[str, str] = {}  # the last state that was printed, by service
        self._failed_before: dict[str, set[str]] = {}  # by service: tasks that had ended before the first poll
        self._running_since: dict[str, float] = {}  # monotonic time, by task id

    def poll(self) -> list[str]:
        """Return the services that do not run yet. Raises NotRunning for one that fails repeatedly."""
        try:
            services = self._engine.services(self._stack)
            return [name for name in self._names if not self._runs(name, services.get(name))]
        except EngineUnavailable as error:  # Swarm's managers may be electing; the deadline still applies
            self._report("Swarm", str(error))
            return list(self._names)

    def trouble(self, name: str, seconds: float) -> str:
        """Return the error message for a service that has not started within `seconds`."""
        service = self._engine.services(self._stack).get(name)
        if service is None:
            return f"{name} is not deployed. Type:  {UP}"
        tasks = self._engine.tasks(service.id)
        if service.is_on_each_host:
            tasks = tuple(task for task in on_ready_hosts(tasks, self._engine.nodes()) if not task.runs) or tasks
        explanation = explain(self._engine, self._stack, service, tasks[0] if tasks else None, self._hosts)
        return f"not within {seconds:g} s: {explanation}"

    def _runs(self, name: str, service: Service | None) -> bool:
        """Report the service's state, and tell whether it has started.

        Unless a new task runs, raises NotRunning if too many have failed, or if Swarm has paused the update.
        """
        tasks = self._engine.tasks(service.id) if service is not None else ()
        if service is not None and service.is_on_each_host:
            return self._runs_everywhere(service, tasks)
        newest = tasks[0] if tasks else None
        self._report(name, in_words(newest, self._hosts))
        failed = self._new_failures(name, tasks)
        if service is not None and newest is not None and newest.runs and newest.id != self._old_tasks.get(name):
            is_steady = self._have_stayed_up(service, [newest], tasks)
            return is_steady and not (name in self._old_tasks and _may_have_old_leader(service))
        if service is not None and (len(failed) >= FAILURES_MAX or service.update == "paused"):
            task = failed[0] if failed else newest
            raise NotRunning(explain(self._engine, self._stack, service, task, self._hosts))
        return False

    def _runs_everywhere(self, service: Service, tasks: Sequence[SwarmTask]) -> bool:
        """Do what `_runs` does for a global service, which has to run on every ready host."""
        current = on_ready_hosts(tasks, self._engine.nodes())
        not_running = [task for task in current if not task.runs]
        self._report(service.name, f"running on {len(current) - len(not_running)} of {len(current)} hosts")
        failed = self._new_failures(service.name, tasks)
        if len(failed) >= FAILURES_MAX or service.update == "paused":
            # Search all tasks: the one that paused the update may have failed before the first poll.
            cause = next((task for task in tasks if has_ended_unasked(task)), tasks[0] if tasks else None)
            raise NotRunning(explain(self._engine, self._stack, service, cause, self._hosts))
        is_outdated = service.update == "updating" or any(
            task.id == self._old_tasks.get(service.name) for task in current
        )
        return bool(current) and not not_running and not is_outdated and self._have_stayed_up(service, current, tasks)

    def _new_failures(self, name: str, tasks: Sequence[SwarmTask]) -> list[SwarmTask]:
        """Return the tasks that have ended by themselves since the service was first polled."""
        ended = [task for task in tasks if has_ended_unasked(task)]
        earlier_ids = self._failed_before.setdefault(name, {task.id for task in ended})
        return [task for task in ended if task.id not in earlier_ids]

    def _have_stayed_up(self, service: Service, running: Sequence[SwarmTask], tasks: Sequence[SwarmTask]) -> bool:
        """Tell whether the `running` tasks have been up for long enough to count as started.

        Without a health check, Swarm reports a task as running as soon as its container starts.
        """
        if _has_health_check(service) and not any(map(has_ended_unasked, tasks)):
            return True
        for task in running:
            if task.id not in self._running_since:
                age_seconds = max(0.0, self._engine.age_seconds(task) or 0.0)
                self._running_since[task.id] = time.monotonic() - age_seconds
        return all(time.monotonic() - self._running_since[task.id] >= STEADY_SECONDS for task in running)

    def _report(self, name: str, state: str) -> None:
        """Print a service's state, if it differs from the one printed last."""
        if self._reported.get(name) != state:
            self._say(f"  {name:<10} {state}")
            self._reported[name] = state


def on_ready_hosts(tasks: Sequence[SwarmTask], nodes: Sequence[Node]) -> list[SwarmTask]:
    """Pick a global service's task on each ready host where Swarm wants one: a running one, or else the newest."""
    wanted = sorted((task for task in tasks if not task.is_unwanted), key=lambda task: not task.runs)
    by_host = {task.node_id: task for task in reversed(wanted)}
    return [by_host[node.id] for node in nodes if node.is_ready and node.id in by_host]


def has_ended_unasked(task: SwarmTask) -> bool:
    """Tell whether the task ended without Swarm telling it to.

    A task that Swarm stops has the state `shutdown`, while one that exits with 0 by itself is `complete`.
    """
    return task.has_failed or task.state == "complete"


def _has_health_check(service: Service) -> bool:
    """Tell whether the service's specification has a health check. One that only its image defines is not seen."""
    check = service.spec.get("TaskTemplate", {}).get("ContainerSpec", {}).get("Healthcheck") or {}
    return check.get("Test") not in (None, [], ["NONE"])


def _may_have_old_leader(service: Service) -> bool:
    """Tell whether this is the schedulers' service, and one of the old schedulers may still be leading.

    Schedulers are replaced one by one, and only a new one sets the newly deployed password for applications.
    """
    return service.labels.get(ROLE_LABEL) == SCHEDULER_ROLE and service.update == "updating"


def in_words(task: SwarmTask | None, hosts: Mapping[str, str]) -> str:
    """Describe a task's state, as in `running on manager1` or `rejected on manager2: No such image`."""
    if task is None:
        return "waits for Swarm"
    on_host = f" on {hosts.get(task.node_id, task.node_id)}" if task.node_id else ""
    is_normal = task.state in ("running", "starting", "preparing", "assigned", "accepted", "ready", "complete")
    detail = "" if is_normal or not task.words else f": {task.words}"
    return f"{task.state}{on_host}{detail}"


def explain(engine: Engine, stack: str, service: Service, task: SwarmTask | None, hosts: Mapping[str, str]) -> str:
    """Explain why a service does not run, with Swarm's message, any known fix, and the last lines of its log."""
    lines = [f"{service.name} does not run: {in_words(task, hosts)}"]
    if task is not None and task.state == "complete":
        lines.append("its command ended with exit code 0, but has to keep running")
    if service.update == "paused":
        lines.append(f"Swarm paused its update: {service.update_words}")
    swarm_messages = " ".join([task.words if task else "", service.update_words])
    lines += [f"fix: {fix}" for phrase, fix in FIXES.items() if phrase in swarm_messages]
    try:
        log = engine.logs(service.id, LOG_LINES)
    except EngineUnavailable as error:
        log = [f"(its log cannot be read: {error})"]
    lines += [f"last lines of {service.name}:", *(f"  | {line}" for line in log)] if log else ["its log is empty"]
    full_name = f"{stack}_{service.name}"
    lines.append(f"for more: docker service ps --no-trunc {full_name}; docker service logs {full_name}")
    return "\n".join(lines)
