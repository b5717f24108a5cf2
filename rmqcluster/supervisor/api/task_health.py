"""Asks the schedulers whether tasks can run, since a member has no password for PostgreSQL.

Commands and supervisors all read it here, so they agree.
"""

import http.client
import math
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedConnection, ask, resolved
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.task_health import HEALTHY, SchedulerReport, TaskHealth, TaskState
from rmqcluster.supervisor.api.postgres import postgres_word

Address = tuple[str, int]
# Of compose.tasks.yml. Swarm resolves the name of a service only while one of its containers runs.
SCHEDULER_SERVICE = "scheduler"
WORKER_SERVICES = ("worker-small", "worker-medium", "worker-large")
NAME_SECONDS = 1.0
ANSWER_SECONDS = 2.0
ANSWER_BYTES_MAX = 64 * 1024
SCHEDULERS_MAX = 8
READ_SECONDS = 5.0
WITHOUT_TASKS_SECONDS = 30.0
NOTIFY_AFTER_SECONDS = 40.0  # below the minute after which a restarted member would send an all-clear


def read_task_health(scheduler: Address | None, environ: Mapping[str, str]) -> TaskHealth:
    """Take one reading. Every step has a deadline, and nothing is raised."""
    if scheduler is None:
        return TaskHealth(postgres=postgres_word(environ))
    host, port = scheduler
    is_service = host == SCHEDULER_SERVICE
    names = [host, *WORKER_SERVICES] if is_service else [host]
    with ThreadPoolExecutor(SCHEDULERS_MAX) as pool:
        schedulers, *workers = pool.map(lambda name: _addresses(name, port), names)
        answers = zip(schedulers, pool.map(lambda address: _report(address, is_service), schedulers), strict=True)
        reports = {address: report for address, report in answers if report is not None}
    # A wildcard in the host's search domain gives all names the same address.
    do_workers_run = any(set(addresses) - set(schedulers) for addresses in workers)
    report = conclude(list(reports.values()), do_workers_run=do_workers_run)
    lost_at = _lost_at(max(reports, key=lambda address: reports[address].leads)) if reports else None
    return TaskHealth(report, postgres_word(environ) if lost_at is None else HEALTHY, lost_at or "")


def conclude(reports: Sequence[SchedulerReport], *, do_workers_run: bool) -> SchedulerReport | None:
    """Believe the leader, since only it talks to the brokers; without one, take the deepest cause."""
    if not reports:
        return SchedulerReport(TaskState.NO_SCHEDULER) if do_workers_run else None
    best = min(reports, key=lambda report: (not report.leads, list(TaskState).index(report.state)))
    if best.state is TaskState.WORKERS_STOPPED and do_workers_run:
        return replace(best, state=TaskState.NO_WORKER)
    return best


def as_deployed(health: TaskHealth, scheduler: Address | None, store: StoreView | None) -> TaskHealth:
    """Without any scheduler or worker, only the record of `up` tells an outage from a stack without tasks."""
    is_service = scheduler is not None and scheduler[0] == SCHEDULER_SERVICE
    if health.report is None and is_service and store is not None and store.schedulers:
        return replace(health, report=SchedulerReport(TaskState.NO_SCHEDULER, "no worker runs either"))
    return health


def _addresses(name: str, port: int) -> list[Address]:
    try:
        return sorted(set(resolved(name, port, NAME_SECONDS)))[:SCHEDULERS_MAX]
    except OSError:
        return []


def _report(address: Address, is_service: bool) -> SchedulerReport | None:
    """None if no scheduler is there, or it hangs. What another release answers is UNKNOWN."""
    try:
        document = _get(address, "/health")
        state = TaskState(document["state"])
        return SchedulerReport(state, str(document["detail"]), bool(document["leads"]), bool(document["has_lasted"]))
    except ConnectionRefusedError:  # a service runs, though without that port
        return SchedulerReport(TaskState.UNKNOWN) if is_service else None
    except OSError:
        return None
    except (http.client.HTTPException, KeyError, TypeError, ValueError):
        return SchedulerReport(TaskState.UNKNOWN)


def _lost_at(address: Address) -> str | None:
    """None unless that scheduler has just logged in to PostgreSQL. Earlier releases answer this too."""
    with suppress(OSError, http.client.HTTPException, KeyError, TypeError, ValueError):
        return str(_get(address, "/database")["lost_at"] or "")
    return None


def _get(address: Address, path: str) -> Any:
    status, body = ask(TimedConnection(*address, timeout=ANSWER_SECONDS), "GET", path, most_bytes=ANSWER_BYTES_MAX)
    return parse_json(body) if status == http.client.OK else {}


class TaskWatch:
    """Keeps a supervisor's newest reading. `step` runs on a thread of its own."""

    def __init__(self, read: Callable[[], TaskHealth], monotonic: Callable[[], float] = time.monotonic) -> None:
        self._read = read
        self._monotonic = monotonic
        self._fault_since = math.inf
        self._readings = 0
        self.health = TaskHealth()
        self.lasting_health = TaskHealth()  # for notifications: a restart of PostgreSQL should wake nobody

    def step(self) -> float:
        self.health = self._read()
        now = self._monotonic()
        self._fault_since = min(self._fault_since, now) if self.health.has_fault else math.inf
        if not self.health.has_fault or now - self._fault_since >= NOTIFY_AFTER_SECONDS:
            self.lasting_health = self.health
        self._readings += 1
        is_starting = self._readings * READ_SECONDS < WITHOUT_TASKS_SECONDS  # Redis may not have been read yet
        return READ_SECONDS if self.health.report or self.health.has_fault or is_starting else WITHOUT_TASKS_SECONDS
