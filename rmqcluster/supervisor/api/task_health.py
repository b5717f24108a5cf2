"""Finds out whether tasks can run, by asking the schedulers over HTTP.

A member cannot look into the task database itself, because it has no password for PostgreSQL. Commands and supervisors
both use this module, so they reach the same conclusion. The *leader* is the scheduler that currently dispatches tasks.

`postgres_word` checks whether PostgreSQL accepts connections, without a driver or a password. It sends the startup
message of PostgreSQL's wire protocol, and looks only at the first reply.
"""

import http.client
import math
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedConnection, ask, connect, resolved
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.task_health import HEALTHY, NOT_CONFIGURED, SchedulerReport, TaskHealth, TaskState

Address = tuple[str, int]
# The names of the services in compose.tasks.yml. Swarm resolves a service's name only while one of its containers
# runs, so a DNS lookup shows whether any does.
SCHEDULER_SERVICE = "scheduler"
WORKER_SERVICES = ("worker-small", "worker-medium", "worker-large")
NAME_SECONDS = 1.0  # the timeout of a DNS lookup
ANSWER_SECONDS = 2.0  # the timeout of a request to a scheduler
ANSWER_BYTES_MAX = 64 * 1024
SCHEDULERS_MAX = 8
READ_SECONDS = 5.0  # between two readings
WITHOUT_TASKS_SECONDS = 30.0  # between two readings, if the cluster seems to have no tasks
# A fault is notified once it has lasted this long. That has to be less than a minute, or a restarted member would
# send an all-clear before it counts a fault that still exists.
NOTIFY_AFTER_SECONDS = 40.0

POSTGRES_USER = b"user\0rmqcluster\0\0"
POSTGRES_STARTUP = (
    struct.pack("!ii", 8 + len(POSTGRES_USER), 3 << 16) + POSTGRES_USER
)  # the message's length, protocol version 3.0, and the user
POSTGRES_NOT_NOW = b"C57P03\0"  # the error code cannot_connect_now: the server is starting, recovering or stopping
POSTGRES_SECONDS = 2.0


def read_task_health(scheduler: Address | None, environ: Mapping[str, str]) -> TaskHealth:
    """Ask the schedulers behind the address `scheduler`, and return the state of tasks and of PostgreSQL.

    At most SCHEDULERS_MAX are asked. PostgreSQL is probed directly unless a scheduler confirms that it can log in.
    Every step has a timeout, and failures become part of the result instead of being raised.
    """
    if scheduler is None:
        return TaskHealth(postgres=postgres_word(environ))
    host, port = scheduler
    is_service = host == SCHEDULER_SERVICE
    names = [host, *WORKER_SERVICES] if is_service else [host]
    with ThreadPoolExecutor(SCHEDULERS_MAX) as pool:
        scheduler_addresses, *worker_addresses = pool.map(lambda name: _addresses(name, port), names)
        answers = zip(
            scheduler_addresses,
            pool.map(lambda address: _report(address, is_service), scheduler_addresses),
            strict=True,
        )
        reports = {address: report for address, report in answers if report is not None}
    # Ignore addresses that a scheduler has too: a wildcard in the host's DNS search domain gives all names the
    # same one.
    do_workers_run = any(set(addresses) - set(scheduler_addresses) for addresses in worker_addresses)
    report = conclude(list(reports.values()), do_workers_run=do_workers_run)
    lost_at = _lost_at(max(reports, key=lambda address: reports[address].leads)) if reports else None
    return TaskHealth(report, postgres_word(environ) if lost_at is None else HEALTHY, lost_at or "")


def conclude(reports: Sequence[SchedulerReport], *, do_workers_run: bool) -> SchedulerReport | None:
    """Reduce the schedulers' reports to one. Return None if there is no sign of any scheduler or worker.

    The leader's report counts, because only the leader talks to the brokers. Without a leader, the report that is
    closest to the root cause counts, which is the first in the order of `TaskState`. Workers that are reported as
    stopped, although their containers run, are a fault.
    """
    if not reports:
        return SchedulerReport(TaskState.NO_SCHEDULER) if do_workers_run else None
    best = min(reports, key=lambda report: (not report.leads, list(TaskState).index(report.state)))
    if best.state is TaskState.WORKERS_STOPPED and do_workers_run:
        return replace(best, state=TaskState.NO_WORKER)
    return best


def as_deployed(health: TaskHealth, scheduler: Address | None, store: StoreView | None) -> TaskHealth:
    """Return `health`, with a fault added if `up` has deployed schedulers but neither they nor any worker runs.

    Only the record that `up` leaves in Redis can tell such an outage from a stack that has no tasks.
    """
    is_service = scheduler is not None and scheduler[0] == SCHEDULER_SERVICE
    if health.report is None and is_service and store is not None and store.schedulers:
        return replace(health, report=SchedulerReport(TaskState.NO_SCHEDULER, "no worker runs either"))
    return health


def _addresses(name: str, port: int) -> list[Address]:
    """Resolve a name to at most `SCHEDULERS_MAX` addresses, or to none if the lookup fails."""
    try:
        return sorted(set(resolved(name, port, NAME_SECONDS)))[:SCHEDULERS_MAX]
    except OSError:
        return []


def _report(address: Address, is_service: bool) -> SchedulerReport | None:
    """Fetch a scheduler's `/health`. Return None if no scheduler is at this address, or if it hangs.

    An answer that cannot be understood, such as that of another release, gives the state UNKNOWN. So does a refused
    connection if the address `is_service`, which means that it came from the name of Swarm's scheduler service.
    """
    try:
        document = _get(address, "/health")
        state = TaskState(document["state"])
        return SchedulerReport(state, str(document["detail"]), bool(document["leads"]), bool(document["has_lasted"]))
    # If the service's name resolved, its container runs, and merely does not listen on this port.
    except ConnectionRefusedError:
        return SchedulerReport(TaskState.UNKNOWN) if is_service else None
    except OSError:
        return None
    except (http.client.HTTPException, KeyError, TypeError, ValueError):
        return SchedulerReport(TaskState.UNKNOWN)


def _lost_at(address: Address) -> str | None:
    """Ask a scheduler when the task database was found to be lost.

    Return that time, "" if the database was not lost, or None if the scheduler gave no usable answer. Any result but
    None shows that the scheduler has just logged in to PostgreSQL.
    """
    with suppress(OSError, http.client.HTTPException, KeyError, TypeError, ValueError):
        return str(_get(address, "/database")["lost_at"] or "")
    return None


def _get(address: Address, path: str) -> Any:
    """Fetch a JSON document from a scheduler. Any status other than 200 gives an empty dictionary."""
    status, body = ask(TimedConnection(*address, timeout=ANSWER_SECONDS), "GET", path, most_bytes=ANSWER_BYTES_MAX)
    return parse_json(body) if status == http.client.OK else {}


class TaskWatch:
    """Keeps a supervisor's latest reading of the tasks' health. `step` runs on a thread of its own."""

    def __init__(self, read: Callable[[], TaskHealth], monotonic: Callable[[], float] = time.monotonic) -> None:
        self._read = read
        self._monotonic = monotonic
        self._fault_since = math.inf  # infinite while there is no fault
        self._readings = 0
        self.health = TaskHealth()
        # This shows a fault only once it has lasted, so that a mere restart of PostgreSQL causes no notification.
        self.lasting_health = TaskHealth()

    def step(self) -> float:
        """Take one reading, and return the seconds until the next."""
        self.health = self._read()
        now = self._monotonic()
        self._fault_since = min(self._fault_since, now) if self.health.has_fault else math.inf
        if not self.health.has_fault or now - self._fault_since >= NOTIFY_AFTER_SECONDS:
            self.lasting_health = self.health
        self._readings += 1
        # Read often at first: whether tasks are deployed is recorded in Redis, which may not have been read yet.
        is_starting = self._readings * READ_SECONDS < WITHOUT_TASKS_SECONDS
        return READ_SECONDS if self.health.report or self.health.has_fault or is_starting else WITHOUT_TASKS_SECONDS


def postgres_word(environ: Mapping[str, str]) -> str:
    """Probe the server at POSTGRES_HOST and POSTGRES_PORT, and return a short description of its state.

    That is "healthy", "not configured" if POSTGRES_HOST is not set, or what is wrong.
    """
    host = environ.get("POSTGRES_HOST", "")
    port = environ.get("POSTGRES_PORT", "") or "5432"
    if not host:
        return NOT_CONFIGURED
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        return "unknown (POSTGRES_PORT is not a port)"
    try:
        with connect(host, int(port), POSTGRES_SECONDS) as connection:
            connection.sendall(POSTGRES_STARTUP)
            answer = connection.recv(1024)
    except OSError as error:
        return f"unreachable ({error})"
    if POSTGRES_NOT_NOW in answer:
        return "starting"
    # A request to authenticate (R) and any other error (E), such as an unknown user, both show a working server.
    return HEALTHY if answer[:1] in (b"R", b"E") else "unhealthy (it does not speak PostgreSQL's protocol)"
