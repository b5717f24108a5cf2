"""The leader's side of PostgreSQL: reads what is to be done, and records what was decided."""

import logging
import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from rmqcluster.tasks.database import Connection, Deposed, audit, translated
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.leader import Change, Heard
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.rules import Cancelled, TimeOver
from rmqcluster.worker.messages import WorkerReport
from rmqcluster.worker.queues import PRIORITIES

log = logging.getLogger("rmqcluster.scheduler")

GAP_SECONDS = 60.0  # without a leader: an outage, or a backup of that age
TERM_SECONDS = 3.0  # a leader that is not heard of for so long is replaced
DEFINITIONS_SECONDS = 1.0  # how old they may be
WAKE, FINISHED = "rmqcluster_tasks", "rmqcluster_finished"  # channels: work for the leader; a task has ended
STARTING = 0, "submitted"  # rule and reason of the first line of a history

_TASK = "id, definition, priority, state, attempt, token, worker, account, failures, postponed, preempted, cancel_by"
_LEAD = """
    update scheduler set leader = %(me)s, until = clock_timestamp() + %(seconds)s * interval '1 second',
        epoch = epoch + (leader <> %(me)s)::int
    from (select nullif(until, '-infinity') as ended from scheduler) as last
    where leader = %(me)s or until < clock_timestamp() returning epoch, until, last.ended"""
# A backup from this very term has the same leader and epoch: only `until` shows that it was restored.
_KEEP = """
    update scheduler set until = clock_timestamp() + %s * interval '1 second'
    where leader = %s and epoch = %s and until = %s returning until"""
_WAITING = f"""
    select {_TASK} from unnest(%s::text[], %s::int[]) as wanted (definition_name, most)
    cross join unnest(%s::text[]) as line (line)
    cross join lateral (
        select * from task where definition = wanted.definition_name and priority = line.line and state = 'waiting'
            and ready_at <= now() and cancel_by is null
        order by ready_at, number limit wanted.most) as due
    order by ready_at, number"""  # noqa: S608 - made of constants
_ENDINGS = f"""
    select {_TASK} from task where cancel_by is not null and finished_at is null
    union all
    select {_TASK} from task where deadline < now() and finished_at is null and cancel_by is null limit 1000"""  # noqa: S608
_CHANGE = """
    update task set state = %s, attempt = %s, token = %s, worker = %s, account = %s, failures = %s, postponed = %s,
        preempted = %s, ready_at = case when %s > 0 then now() + %s * interval '1 second' else ready_at end,
        finished_at = case when %s then now() end, result = %s, error = %s
    where id = %s"""
_HISTORY = "insert into history (task, attempt, before, after, rule, reason, actor) values (%s, %s, %s, %s, %s, %s, %s)"
_ATTEMPT = """
    insert into attempt (task, number, worker, error, exit_code, seconds, cpu_seconds, memory_bytes, log)
    values (%s, %s, %s, %s, %s, %s, %s, %s, %s) on conflict do nothing"""
_WORKER = """
    insert into worker values (%s, %s, %s, %s, %s, %s, %s, now())
    on conflict (id) do update set slots = excluded.slots, running = excluded.running,
        protections = excluded.protections, seen_at = excluded.seen_at"""


class PostgresStore:
    """`TaskStore` of the leader, and the leadership itself. Every method may raise DatabaseUnavailable."""

    def __init__(self, connection: Connection, me: str) -> None:
        self._connection, self._me, self._epoch = connection, me, 0
        self._until: datetime | None = None
        self._definitions: dict[str, tuple[Definition, bool]] = {}
        self._read_at = float("-inf")

    def lead(self) -> bool:
        """Become the leader if there is none."""
        with translated():
            found = self._connection.execute(_LEAD, {"me": self._me, "seconds": TERM_SECONDS}).fetchone()
            if found is None:
                return False
            self._epoch, self._until = found.epoch, found.until
            audit(self._connection, "scheduler", "leads", f"{self._me[:8]}, epoch {found.epoch}")
            if found.ended is not None and (found.until - found.ended).total_seconds() > GAP_SECONDS:
                words = (
                    f"no scheduler has written here since {found.ended.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}. If this is "
                    "a restored backup, later submissions are lost, and tasks that ended later may run again"
                )
                log.warning("PostgreSQL: %s", words)
                audit(self._connection, "scheduler", "gap", words)
        return True

    def keep(self) -> None:
        """Go on leading. Raises Deposed."""
        with translated():
            found = self._connection.execute(_KEEP, (TERM_SECONDS, self._me, self._epoch, self._until)).fetchone()
        if found is None:
            raise Deposed("another scheduler leads now, or the database was restored")
        self._until = found.until

    def definitions(self) -> Mapping[str, Definition]:
        return {name: one for name, (one, enabled) in self._all_definitions().items() if enabled}

    def definition(self, name: str) -> Definition:
        """Also one that is not enabled."""
        if name not in self._definitions:  # it is new
            self._read_at = float("-inf")
        return self._all_definitions()[name][0]

    def resign(self) -> None:
        """Another one may lead at once."""
        with translated():
            query = "update scheduler set until = clock_timestamp() where leader = %s and epoch = %s"
            self._connection.execute(query, (self._me, self._epoch))

    def _all_definitions(self) -> Mapping[str, tuple[Definition, bool]]:
        if time.monotonic() - self._read_at > DEFINITIONS_SECONDS:
            with translated():
                rows = self._connection.execute("select name, content, enabled from definition").fetchall()
            self._definitions = {row.name: (Definition(row.name, **row.content), row.enabled) for row in rows}
            self._read_at = time.monotonic()
        return self._definitions

    def offered(self) -> list[Task]:
        return self._tasks(f"select {_TASK} from task where state in ('dispatched', 'running') order by number")  # noqa: S608

    def endings(self) -> list[tuple[Task, Cancelled | TimeOver]]:
        with translated():
            rows = self._connection.execute(_ENDINGS).fetchall()
        return [(self._task(row), Cancelled(row.cancel_by) if row.cancel_by else TimeOver()) for row in rows]

    def waiting(self, most: Mapping[str, int]) -> list[Task]:
        return self._tasks(_WAITING, (list(most), list(most.values()), list(PRIORITIES)))

    def inputs(self, ids: Sequence[str]) -> dict[str, tuple[bytes, str]]:
        """Payload and key of these tasks."""
        with translated():
            rows = self._connection.execute(
                "select id, payload, key from task where id = any(%s::uuid[])", (list(ids),)
            )
            return {row.id.hex: (row.payload, row.key or "") for row in rows}

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        """What only moves a task on may be lost with the server: its worker says it again.

        An end may not, nor the start of what may be started once.
        """
        ends = [change.task.id for change in changes if change.task.state.is_final]
        starts_once = any(one.task.retries == 0 and one.task.state is State.RUNNING for one in changes)
        with translated(), self._connection.transaction():
            self.keep()
            with self._connection.pipeline(), self._connection.cursor() as cursor:
                if not ends and not starts_once:
                    cursor.execute("set local synchronous_commit to off")
                cursor.executemany(_CHANGE, [_row(change) for change in changes])
                cursor.executemany(_HISTORY, [_line(change) for change in changes])
                cursor.executemany(_ATTEMPT, list(_attempts(changes)))
                cursor.executemany(_WORKER, [_worker(one) for one in reports])
                cursor.executemany("select pg_notify(%s, %s)", [(FINISHED, one) for one in ends])

    def _tasks(self, query: str, values: Sequence[Any] = ()) -> list[Task]:
        with translated():
            return [self._task(row) for row in self._connection.execute(query, values)]

    def _task(self, row: Any) -> Task:
        definition = self.definition(row.definition)
        return Task(
            row.id.hex,
            row.definition,
            definition.tier,
            row.priority,
            definition.retries,
            definition.backoff_seconds,
            State(row.state),
            row.attempt,
            row.token,
            row.worker,
            row.account,
            row.failures,
            row.postponed,
            row.preempted,
        )


def _row(change: Change) -> tuple[Any, ...]:
    task, result = change.task, change.result
    output = result.output if result is not None and task.state is State.SUCCEEDED else None
    error = change.verdict.reason if task.state.is_final and task.state is not State.SUCCEEDED else None
    counts = task.failures, task.postponed, task.preempted
    attempt = task.attempt, task.token, task.worker, task.account
    delay = change.verdict.delay_seconds
    return task.state, *attempt, *counts, delay, delay, task.state.is_final, output, error, task.id


def _line(change: Change) -> tuple[Any, ...]:
    verdict = change.verdict
    return (
        change.task.id,
        change.task.attempt,
        change.before,
        change.task.state,
        verdict.rule,
        verdict.reason,
        change.actor,
    )


def _attempts(changes: Iterable[Change]) -> Iterable[tuple[Any, ...]]:
    for change in changes:
        if (one := change.result) is not None:
            used = one.exit_code, one.seconds, one.cpu_seconds, one.memory_bytes
            yield change.task.id, change.task.attempt, one.worker, one.error, *used, one.log


def _worker(heard: Heard) -> tuple[Any, ...]:
    one = heard.message
    assert isinstance(one, WorkerReport)
    return one.worker, one.name, heard.account, one.tier, one.slots, len(one.granted), one.protections
