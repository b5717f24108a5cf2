"""Lets a scheduler find out whether tasks can run, which it reports at `/health`.

The probe runs on a thread of its own, so the scheduler can still answer while PostgreSQL hangs.
"""

import math
import time
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from threading import Event

import psycopg

from rmqcluster.base.amounts import and_more
from rmqcluster.cluster.core.task_health import SchedulerReport, TaskState
from rmqcluster.errors import RmqclusterError
from rmqcluster.tasks.explanation import stranded
from rmqcluster.tasks.storage.database import connect, execute, translated
from rmqcluster.tasks.storage.holds import IS_HELD
from rmqcluster.tasks.storage.steps import drive, listed

PROBE_SECONDS = 5.0  # the pause between probes while there is no fault
FAULT_PROBE_SECONDS = 0.5  # the pause between probes during a fault, so that a recovery shows at once
# How long a state must stay the same before the report says `has_lasted`, and how long a probe may hang.
GRACE_SECONDS = 20.0
# For how long after `note_failure` the probes report that error. Nothing clears an error: if its cause persists,
# the scheduler runs into it again within this time, and notes it anew.
FAILURE_SECONDS = 4.0

# Selects the first fields of `HealthFacts`, in their order. Housekeeping deletes the rows of workers that have been
# silent for a day, which is why the comments on those fields speak of a day.
_FACTS = """
    with reported as (select seen_at, slots, draining from worker left join worker_extension using (id, seen_at))
    select current_setting('transaction_read_only')::bool as is_read_only,
        (select leader from scheduler where until > clock_timestamp()) as leader,
        exists (select from reported
            where seen_at > now() - interval '15 seconds' and slots > 0 and draining is not true) as has_worker,
        (select draining from reported order by seen_at desc limit 1) as was_last_worker_stopped,
        case when not exists (select from reported where draining is not null) then exists (
            select from task join definition on definition.name = task.definition
            where state = 'waiting' and ready_at <= now() and enabled) end as is_task_due"""
_HELD = f"""
    select name, tasks from definition,
        lateral (select count(*) as tasks from task where task.definition = name and {IS_HELD}) as held
    where tasks > 0 order by name"""  # noqa: S608 - made of constants
# This query detects a full disk, because it needs a small temporary file, and it leaves nothing behind. An idle
# leader only rewrites existing pages, which still works on a full disk.
_NEEDS_ROOM = "set work_mem = '64kB'; select count(*) from generate_series(1, 10000)"


@dataclass(frozen=True, slots=True)
class HealthFacts:
    """What one probe has read from the database."""

    is_read_only: bool
    leader: str | None  # the id of the leading scheduler, if there is one
    has_worker: bool  # a worker that takes tasks has reported in the last 15 seconds
    # Whether the worker that reported last was draining, which means that it was stopped on purpose and did not
    # crash. None if no worker has reported for a day.
    was_last_worker_stopped: bool | None
    is_task_due: bool | None  # whether a task is waiting to run; read only if no worker has reported for a day
    stranded: Mapping[str, str] = field(default_factory=dict)  # by definition: why no worker can run its due tasks
    held: Mapping[str, int] = field(default_factory=dict)  # by definition: how many tasks a restore has held


def read_facts(database: str) -> HealthFacts:
    """Connect to the database, check that its disk has room, and read the facts. Raises DatabaseUnavailable.

    Each call opens a new connection. An old one might still work while PostgreSQL refuses new logins, and then nobody
    could submit a task.
    """
    with closing(connect(database, "rmqcluster health")) as connection, translated():
        with suppress(psycopg.errors.ConfigurationLimitExceeded):  # hitting temp_file_limit is not a full disk
            connection.execute(_NEEDS_ROOM)
        return replace(
            HealthFacts(*connection.execute(_FACTS).fetchall()[0]),
            stranded=drive(stranded(), lambda step: execute(connection, listed(step))),
            held=dict(connection.execute(_HELD).fetchall()),
        )


def judge(facts: HealthFacts, me: str, failure: SchedulerReport | None, *, has_broker: bool) -> SchedulerReport:
    """Decide from the facts whether tasks can run, and if not, why.

    `me` is this scheduler's id, and `failure` is the error that has just interrupted its work, if any.
    """
    leads = facts.leader == me
    if facts.is_read_only:
        return SchedulerReport(TaskState.NO_DATABASE, "PostgreSQL is read-only", leads)
    if failure is not None:
        return replace(failure, leads=leads)
    detail = ""
    if facts.leader is None:
        state = TaskState.NO_LEADER
    elif leads and not has_broker:
        state = TaskState.NO_BROKER
    # Having no worker is a fault only if the last one vanished without draining, or if a task is waiting for one.
    elif not facts.has_worker and (facts.was_last_worker_stopped is False or facts.is_task_due):
        state = TaskState.NO_WORKER
    elif facts.stranded:
        name, blocker = min(facts.stranded.items())
        state = TaskState.NO_SUITABLE_WORKER
        detail = f"{name}{and_more(len(facts.stranded) - 1)}: {blocker}"
    elif facts.held:
        name, count = min(facts.held.items())
        state = TaskState.HELD
        detail = f"{count} of {name}" + (f", {sum(facts.held.values())} in all" if len(facts.held) > 1 else "")
    else:
        state = TaskState.WORKING if facts.has_worker else TaskState.WORKERS_STOPPED
    return SchedulerReport(state, detail, leads)


class HealthProbe:
    """Probes the database regularly with `read`, and keeps the newest report for the HTTP threads."""

    def __init__(
        self, read: Callable[[], HealthFacts], me: str, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._read = read
        self._me = me
        self._monotonic = monotonic
        self._newest = SchedulerReport(TaskState.NO_LEADER)
        self._probed_at = monotonic()
        self._changed_at = monotonic()
        self._failure: SchedulerReport | None = None
        self._failed_at = -math.inf
        self.has_broker: Callable[[], bool] = lambda: False  # the scheduler replaces this when it leads

    def note_failure(self, state: TaskState, detail: str) -> None:
        """Record an error that has interrupted the scheduler's work, for the next probes to report."""
        self._failure = SchedulerReport(state, detail)
        self._failed_at = self._monotonic()

    def report(self) -> SchedulerReport:
        """Return the newest report without blocking. If the probe itself hangs, report that PostgreSQL is silent."""
        now = self._monotonic()
        if now - self._probed_at > PROBE_SECONDS + GRACE_SECONDS:
            return SchedulerReport(TaskState.NO_DATABASE, "PostgreSQL does not answer")
        return replace(self._newest, has_lasted=now - self._changed_at >= GRACE_SECONDS)

    def run(self, stopping: Event) -> None:
        """Probe until `stopping` is set."""
        while not stopping.wait(FAULT_PROBE_SECONDS if self._is_outage() else PROBE_SECONDS):
            self.probe()

    def _is_outage(self) -> bool:
        """Tell whether no task can run. A fault of only some tasks may last for days, and is not probed faster."""
        state = self._newest.state
        return state.is_fault and state not in (TaskState.NO_SUITABLE_WORKER, TaskState.HELD)

    def probe(self) -> None:
        """Read and judge the facts once. A change from one fault to another counts as the same outage."""
        failure = self._failure if self._monotonic() - self._failed_at < FAILURE_SECONDS else None
        try:
            report = judge(self._read(), self._me, failure, has_broker=self.has_broker())
        except (RmqclusterError, psycopg.Error) as error:
            report = SchedulerReport(TaskState.NO_DATABASE, str(error))
        self._probed_at = self._monotonic()
        is_same_outage = report.state.is_fault and self._newest.state.is_fault
        if report.state is not self._newest.state and not is_same_outage:
            self._changed_at = self._probed_at
        self._newest = report
