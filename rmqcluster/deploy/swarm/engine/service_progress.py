"""Waits for services to run, and reports progress; if they do not, the task's error and the last lines of its log."""

import time
from collections.abc import Collection, Mapping, Sequence

from rmqcluster.base.commands import UP
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm.engine.client import Engine
from rmqcluster.deploy.swarm.facts import ROLE_LABEL, SCHEDULER_ROLE, EngineUnavailable, Node, Service, SwarmTask
from rmqcluster.errors import NotRunning

POLL_SECONDS = 1.0
FAILURES_MAX = 3  # failed tasks of one service after which waiting ends
LOG_LINES = 15
STEADY_SECONDS = 5.0  # a task that has run for so long has started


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
    """Wait until each service has a running task, other than the one in `old_tasks`. Raises NotRunning.

    A task counts once its health check has succeeded. If the service has none, or has failed before, the task also
    has to stay up for `STEADY_SECONDS`.
    """
    watch = _Watch(engine, stack, names, say, old_tasks or {})
    for name in Retry(seconds, POLL_SECONDS).until_gone(watch.poll):
        raise NotRunning(watch.trouble(name, seconds))


class _Watch:
    """Polls services, and reports changes."""

    def __init__(
        self, engine: Engine, stack: str, names: Collection[str], say: Say, old_tasks: Mapping[str, str]
    ) -> None:
        self._engine, self._stack, self._names, self._say, self._old = engine, stack, names, say, old_tasks
        self._hosts = {node.id: node.name for node in engine.nodes()}
        self._reported: dict[str, str] = {}
        self._failed_before: dict[str, set[str]] = {}
        self._running_since: dict[str, float] = {}  # by task

    def poll(self) -> list[str]:
        """The services that are still waited for. Raises NotRunning for one that fails repeatedly."""
        try:
            services = self._engine.services(self._stack)
            return [name for name in self._names if not self._runs(name, services.get(name))]
        except EngineUnavailable as error:  # Swarm's managers may be electing; the deadline still applies
            self._tell("Swarm", str(error))
            return list(self._names)

    def trouble(self, name: str, seconds: float) -> str:
        service = self._engine.services(self._stack).get(name)
        if service is None:
            return f"{name} is not deployed. Type:  {UP}"
        tasks = self._engine.tasks(service.id)
        if service.is_proxy:
            tasks = tuple(task for task in on_ready_hosts(tasks, self._engine.nodes()) if not task.runs) or tasks
        words = explain(self._engine, self._stack, service, tasks[0] if tasks else None, self._hosts)
        return f"not within {seconds:g} s: {words}"

    def _runs(self, name: str, service: Service | None) -> bool:
        tasks = self._engine.tasks(service.id) if service is not None else ()
        if service is not None and service.is_proxy:
            return self._runs_everywhere(service, tasks)
        newest = tasks[0] if tasks else None
        self._tell(name, in_words(newest, self._hosts))
        failed = self._new_failures(name, tasks)
        if service is not None and newest is not None and newest.runs and newest.id != self._old.get(name):
            is_steady = self._stay_up(service, [newest], tasks)
            return is_steady and not (name in self._old and _may_have_old_leader(service))
        if service is not None and (len(failed) >= FAILURES_MAX or service.update == "paused"):
            task = failed[0] if failed else newest
            raise NotRunning(explain(self._engine, self._stack, service, task, self._hosts))
        return False

    def _runs_everywhere(self, service: Service, tasks: Sequence[SwarmTask]) -> bool:
        current = on_ready_hosts(tasks, self._engine.nodes())
        lacking = [task for task in current if not task.runs]
        self._tell(service.name, f"running on {len(current) - len(lacking)} of {len(current)} hosts")
        failed = self._new_failures(service.name, tasks)
        if len(failed) >= FAILURES_MAX or service.update == "paused":
            # The one that paused the update may have failed before the first poll.
            cause = next((task for task in tasks if _has_ended_unasked(task)), tasks[0] if tasks else None)
            raise NotRunning(explain(self._engine, self._stack, service, cause, self._hosts))
        is_outdated = service.update == "updating" or any(task.id == self._old.get(service.name) for task in current)
        return bool(current) and not lacking and not is_outdated and self._stay_up(service, current, tasks)

    def _new_failures(self, name: str, tasks: Sequence[SwarmTask]) -> list[SwarmTask]:
        ended = [task for task in tasks if _has_ended_unasked(task)]
        before = self._failed_before.setdefault(name, {task.id for task in ended})
        return [task for task in ended if task.id not in before]

    def _stay_up(self, service: Service, running: Sequence[SwarmTask], tasks: Sequence[SwarmTask]) -> bool:
        """Have these tasks run for long enough? Without a health check, Swarm calls a task running once it starts."""
        if _has_health_check(service) and not any(map(_has_ended_unasked, tasks)):
            return True
        for task in running:
            if task.id not in self._running_since:
                age_seconds = max(0.0, self._engine.age_seconds(task) or 0.0)
                self._running_since[task.id] = time.monotonic() - age_seconds
        return all(time.monotonic() - self._running_since[task.id] >= STEADY_SECONDS for task in running)

    def _tell(self, name: str, words: str) -> None:
        if self._reported.get(name) != words:
            self._say(f"  {name:<10} {words}")
            self._reported[name] = words


def on_ready_hosts(tasks: Sequence[SwarmTask], nodes: Sequence[Node]) -> list[SwarmTask]:
    """Pick a global service's task on each ready host where Swarm wants one: one that runs, else the newest."""
    wanted = sorted((task for task in tasks if not task.is_unwanted), key=lambda task: not task.runs)
    by_host = {task.node_id: task for task in reversed(wanted)}
    return [by_host[node.id] for node in nodes if node.is_ready and node.id in by_host]


def _has_ended_unasked(task: SwarmTask) -> bool:
    """A task that Swarm stops is `shutdown`. One that exits with 0 by itself is `complete`."""
    return task.has_failed or task.state == "complete"


def _has_health_check(service: Service) -> bool:
    """Does its description have one? That of an image is not seen here."""
    check = service.spec.get("TaskTemplate", {}).get("ContainerSpec", {}).get("Healthcheck") or {}
    return check.get("Test") not in (None, [], ["NONE"])


def _may_have_old_leader(service: Service) -> bool:
    """Schedulers are replaced one by one, and only a new one sets the applications' password that was deployed."""
    return service.labels.get(ROLE_LABEL) == SCHEDULER_ROLE and service.update == "updating"


def in_words(task: SwarmTask | None, hosts: Mapping[str, str]) -> str:
    """`running on manager1`, `rejected on manager2: No such image`."""
    if task is None:
        return "waits for Swarm"
    where = f" on {hosts.get(task.node_id, task.node_id)}" if task.node_id else ""
    calm = task.state in ("running", "starting", "preparing", "assigned", "accepted", "ready", "complete")
    words = "" if calm or not task.words else f": {task.words}"
    return f"{task.state}{where}{words}"


def explain(engine: Engine, stack: str, service: Service, task: SwarmTask | None, hosts: Mapping[str, str]) -> str:
    """The service, Swarm's message on its task, the fix, and the last lines of its log."""
    lines = [f"{service.name} does not run: {in_words(task, hosts)}"]
    if task is not None and task.state == "complete":
        lines.append("its command ended with exit code 0, but has to keep running")
    if service.update == "paused":
        lines.append(f"Swarm paused its update: {service.update_words}")
    words = " ".join([task.words if task else "", service.update_words])
    lines += [f"fix: {fix}" for part, fix in FIXES.items() if part in words]
    try:
        said = engine.logs(service.id, LOG_LINES)
    except EngineUnavailable as error:
        said = [f"(its log cannot be read: {error})"]
    lines += [f"last lines of {service.name}:", *(f"  | {line}" for line in said)] if said else ["its log is empty"]
    full = f"{stack}_{service.name}"
    lines.append(f"for more: docker service ps --no-trunc {full}; docker service logs {full}")
    return "\n".join(lines)
