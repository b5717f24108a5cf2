"""The leading scheduler's access to PostgreSQL: it reads what is to be done, and records what was decided.

The leadership is the single row of the table `scheduler`. It expires at `until`, and every commit renews it and checks
that it is still held.
"""

import json
import logging
import time
from collections.abc import Container, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.losses import FREE_LOSSES_MAX, LOSSES
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import Result, WorkerReport
from rmqcluster.tasks.protocol.queues import PRIORITIES
from rmqcluster.tasks.scheduling.rounds import Change, Heard, RowsLocked
from rmqcluster.tasks.scheduling.rules import Cancelled, TimeOver
from rmqcluster.tasks.separation import SEPARATIONS, concurrency_after
from rmqcluster.tasks.storage.catalog import of_row
from rmqcluster.tasks.storage.database import Connection, Deposed, audit, translated
from rmqcluster.tasks.storage.records import HAS_VALUES
from rmqcluster.tasks.storage.schema import DEFINITIONS, FINISHED

log = logging.getLogger("rmqcluster.scheduler")

GAP_SECONDS = 60.0  # a longer time without a leader is reported: it means an outage, or a restored backup
TERM_SECONDS = 3.0  # a leader that has not renewed its leadership for this long is replaced
SKIP_SECONDS = 10.0  # for this long after meeting a locked row, waiting tasks are read with `skip locked`

_TASK = f"""id, definition, priority, state, attempt, token, worker, account, failures, postponed, preempted, cancel_by,
    {HAS_VALUES} as has_values, {SEPARATIONS} as separations, {LOSSES} as losses"""
_LEAD = """
    update scheduler set leader = %(me)s, until = clock_timestamp() + %(seconds)s * interval '1 second',
        epoch = epoch + (leader <> %(me)s)::int
    from (select nullif(until, '-infinity') as ended from scheduler) as last
    where leader = %(me)s or until < clock_timestamp() returning epoch, until, last.ended"""
# Force plans that use indexes. Plans are cached, and one that was made for an empty table would still read the
# whole table when it holds a million tasks.
_PLANS = "set enable_seqscan = off; set jit = off; set plan_cache_mode = force_generic_plan"
_STAMP = "select md5(string_agg(concat_ws(' ', name, version, enabled), ',' order by name)) as stamp from definition"
# Selects the due tasks. It skips a definition that has changed since the leader read it, so that a change already
# applies to the very next submission.
_WAITING = f"""
    select due.* from unnest(%s::text[], %s::int[], %s::int[], %s::bool[]) as wanted (name, most, version, is_plain)
    join definition using (name, version)
    cross join unnest(%s::text[]) as line (line)
    cross join lateral (
        select {_TASK}, ready_at, number from task where task.definition = wanted.name and priority = line.line
            and state = 'waiting' and ready_at <= now() and cancel_by is null and not (is_plain and {HAS_VALUES})
        order by ready_at, number limit wanted.most {{locking}}) as due
    where enabled order by ready_at, number"""  # noqa: S608 - made of constants
_OFFERED = f"""
    select {_TASK}, exists (select from reservation r where (r.task, r.token) = (id, task.token)) as is_reserved
    from task where state in ('dispatched', 'running') order by number"""  # noqa: S608
# Removes the reservations of attempts that a restore has ended, or a leader that did not know them.
_STALE = """
    delete from reservation r
    where not exists (select from task where (id, token, state) = (r.task, r.token, 'running'))"""
_ENDINGS = f"""
    select {_TASK} from task where cancel_by is not null and finished_at is null
    union all
    select {_TASK} from task where deadline < now() and finished_at is null and cancel_by is null limit 1000"""  # noqa: S608
# Records a round in one statement, and so in one round trip. It changes nothing unless `kept` renews the
# leadership.
# It never waits for a task's row, because an application's open transaction may hold one for any length of time.
# It also compares `until`: a backup from this very term has the same leader and epoch, so only that shows a restore.
_COMMIT = """
    with kept as (
        update scheduler set until = clock_timestamp() + %(term)s * interval '1 second'
        where leader = %(me)s and epoch = %(epoch)s and until = %(until)s returning until),
    free as (
        select id from task where id = any(%(ids)s::uuid[]) and exists (select from kept)
        for no key update skip locked),
    changed as (
        update task set state = c.state, attempt = c.attempt, token = c.token, worker = c.worker, account = c.account,
            failures = c.failures, postponed = c.postponed, preempted = c.preempted, error = c.error,
            ready_at = case when c.delay > 0 then now() + c.delay * interval '1 second' else ready_at end,
            finished_at = case when c.is_final then now() end, result = (%(outputs)b::bytea[])[c.output]
        from json_to_recordset(%(tasks)s) as c (id uuid, state text, attempt int, token text, worker text,
            account text, failures int, postponed int, preempted int, error text, delay float8, is_final bool,
            output int)
        where task.id = c.id and task.id = any(array(table free))  -- the join alone may read the whole table
        returning case when c.is_final then pg_notify(%(channel)s, replace(c.id::text, '-', '')) end),
    reserved as (
        insert into reservation select c.* from json_to_recordset(%(reserved)s) as c (task uuid, token text)
        where c.task in (table free) on conflict (task) do update set token = excluded.token),
    unreserved as (
        delete from reservation where task = any(array(table free except select unnest(%(reserved_ids)s::uuid[])))),
    lines as (
        insert into history (task, attempt, before, after, rule, reason, actor)
        select c.* from json_to_recordset(%(history)s)
            as c (task uuid, attempt int, before text, after text, rule int, reason text, actor text)
        where c.task = any(array(table free))),
    attempts as (
        insert into attempt (task, number, worker, error, exit_code, seconds, cpu_seconds, memory_bytes, log)
        select c.* from json_to_recordset(%(attempts)s) as c (task uuid, number int, worker text, error text,
            exit_code int, seconds float8, cpu_seconds float8, memory_bytes bigint, log text)
        where c.task in (table free) on conflict do nothing)
    select until, array(select id from task where id = any(array(select unnest(%(ids)s::uuid[]) except table free)))
        as locked, case when not %(is_durable)s then set_config('synchronous_commit', 'off', true) end from kept"""
_WORKER = """
    with reported as (
        insert into worker values (%s, %s, %s, %s, %s, %s, %s, now())
        on conflict (id) do update set slots = excluded.slots, running = excluded.running,
            protections = excluded.protections, seen_at = excluded.seen_at returning id, seen_at),
    able as (
        insert into worker_ability select id, %s, seen_at from reported
        on conflict (id) do update set words = excluded.words, seen_at = excluded.seen_at)
    insert into worker_extension select id, %s, %s, %s, %s, seen_at from reported
    on conflict (id) do update set takes_direct_offers = excluded.takes_direct_offers, functions = excluded.functions,
        secrets = excluded.secrets, draining = excluded.draining, seen_at = excluded.seen_at"""


class PostgresStore:
    """The leader's `TaskStore`, which also takes and gives up the leadership.

    `me` is this scheduler's id, and `account` its RabbitMQ account. Every method may raise DatabaseUnavailable.
    """

    def __init__(self, connection: Connection, me: str, account: str = "") -> None:
        self._connection = connection
        self._me = me
        self._account = account
        self._epoch = 0
        self._until: datetime | None = None
        self._stamp = ""  # a hash of the definitions' versions, which shows when to read them again
        self._skips_until = 0.0
        self._definitions: dict[str, Definition] = {}
        self._enabled: dict[str, int] = {}  # the versions of the enabled definitions, by name

    def lead(self) -> bool:
        """Become the leader unless another scheduler is, and tell whether that succeeded."""
        with translated():
            term = self._connection.execute(_LEAD, {"me": self._me, "seconds": TERM_SECONDS}).fetchone()
            if term is None:
                return False
            self._epoch = term.epoch
            self._until = term.until
            self._connection.execute(_PLANS)
            self._connection.execute(_STALE)
            audit(self._connection, "scheduler", "leads", f"{self._me[:8]}, epoch {term.epoch}")
            if term.ended is not None and (term.until - term.ended).total_seconds() > GAP_SECONDS:
                warning = (
                    f"no scheduler has written here since {term.ended.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}. If this is "
                    "a restored backup, later submissions are lost, and tasks that ended later may run again"
                )
                log.warning("PostgreSQL: %s", warning)
                audit(self._connection, "scheduler", "gap", warning)
        return True

    def definitions(self) -> Mapping[str, Definition]:
        """Return the enabled definitions by name."""
        self._refresh()
        return {name: self._definitions[name] for name in self._enabled}

    def definition(self, name: str) -> Definition:
        """Return the definition with this name, even if it is disabled."""
        if name not in self._definitions:  # it was added since the last refresh
            self._refresh()
        return self._definitions[name]

    def resign(self) -> None:
        """Give up the leadership, so that another scheduler can take over at once."""
        with translated():
            query = "update scheduler set until = clock_timestamp() where leader = %s and epoch = %s"
            self._connection.execute(query, (self._me, self._epoch))

    def _refresh(self) -> None:
        """Read the definitions again if any of them has changed."""
        with translated():
            [(stamp,)] = self._connection.execute(_STAMP)
            if stamp != self._stamp:
                rows = self._connection.execute(f"select * from {DEFINITIONS}").fetchall()  # noqa: S608
                self._definitions = {row.name: of_row(row) for row in rows}
                self._stamp = stamp
                self._enabled = {row.name: row.version for row in rows if row.enabled}

    def offered(self) -> list[Task]:
        """Return all tasks that are dispatched or running, the oldest first."""
        with translated():
            rows = self._connection.execute(_OFFERED).fetchall()
        return [replace(self._task(row), is_reserved=row.is_reserved and row.state == State.RUNNING) for row in rows]

    def endings(self) -> list[tuple[Task, Cancelled | TimeOver]]:
        """Return up to 1,000 unfinished tasks that were cancelled or are past their deadline, each with that event."""
        with translated():
            rows = self._connection.execute(_ENDINGS).fetchall()
        return [(self._task(row), Cancelled(row.cancel_by) if row.cancel_by else TimeOver()) for row in rows]

    def waiting(self, most: Mapping[str, int], plain: Container[str] = ()) -> list[Task]:
        """Return due tasks, up to `most[name]` for each definition and priority. See `TaskStore.waiting`."""
        wanted = list(most), list(most.values()), [self._enabled.get(name, 0) for name in most]
        # Skip locked rows only for a while after meeting one, because locking a row writes to it.
        query = _WAITING.format(locking="for no key update skip locked" if time.monotonic() < self._skips_until else "")
        with translated():
            rows = self._connection.execute(query, (*wanted, [name in plain for name in most], list(PRIORITIES)))
            return [self._task(row) for row in rows]

    def inputs(self, ids: Sequence[str]) -> dict[str, tuple[bytes, str]]:
        """Return the payload and the key of each of these tasks, by id."""
        with translated():
            rows = self._connection.execute(
                "select id, payload, key from task where id = any(%s::uuid[])", (list(ids),), binary=True
            )
            return {row.id.hex: (row.payload, row.key or "") for row in rows}

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        """Record the changes and the workers' reports, and renew the leadership.

        The commit waits for the disk only if a task ends, or if one that may run only once starts. Any other change may
        be lost in a crash of PostgreSQL, because the task's worker repeats it.

        Raises Deposed if the leadership is lost, and RowsLocked, after recording the rest, for tasks that are locked.
        """
        latest = list({change.task.id: change for change in changes}.values())
        starts_once = any(change.task.retries == 0 and change.task.state is State.RUNNING for change in changes)
        reserved = [change.task for change in latest if change.task.is_reserved]
        values = {
            "term": TERM_SECONDS,
            "me": self._me,
            "epoch": self._epoch,
            "until": self._until,
            "channel": FINISHED,
            "is_durable": starts_once or any(change.task.state.is_final for change in changes),
            "ids": f"{{{','.join(change.task.id for change in latest)}}}",
            "tasks": json.dumps([_task_row(change, number) for number, change in enumerate(latest, 2)]),
            "reserved": json.dumps([{"task": task.id, "token": task.token} for task in reserved]),
            "reserved_ids": f"{{{','.join(task.id for task in reserved)}}}",
            # The first item only gives the array its type, so the tasks' outputs count from 2.
            "outputs": [b"", *map(_output, latest)],
            "history": json.dumps(
                [_history_row(change) for change in changes if change.task.state is not change.before]
            ),
            "attempts": json.dumps(
                [_attempt_row(change.task, change.result) for change in changes if change.result is not None]
            ),
        }
        with translated():
            outcome = self._connection.execute(_COMMIT, values).fetchone()
            if outcome is None:
                raise Deposed("another scheduler leads now, or the database was restored")
            self._until = outcome.until
            # Reports get their own transaction without the check of the leadership: they are rare, and another
            # leader would record the same.
            if reports:
                with self._connection.transaction(), self._connection.cursor() as cursor:
                    cursor.execute("set local synchronous_commit to off")
                    cursor.executemany(_WORKER, [_worker_values(report, self._account) for report in reports])
        if outcome.locked:
            if time.monotonic() >= self._skips_until:
                log.info("task %s waits for a transaction that has locked its row", outcome.locked[0].hex)
            self._skips_until = time.monotonic() + SKIP_SECONDS
            raise RowsLocked(frozenset(task_id.hex for task_id in outcome.locked))

    def _task(self, row: Any) -> Task:
        """Build a task from its row and its definition."""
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
            definition.needs_of(has_values=row.has_values),
            concurrency=concurrency_after(row.separations, definition.concurrency),
            separations=row.separations,
            losses=row.losses,
            is_idempotent=definition.idempotent and definition.retries > 0 and row.losses < FREE_LOSSES_MAX,
        )


def _task_row(change: Change, output: int) -> dict[str, Any]:
    """Return the new values of a task's row for `_COMMIT`. `output` is the place of its result in the array
    `outputs`.
    """
    task = change.task
    has_failed = task.state.is_final and task.state is not State.SUCCEEDED
    columns = "id", "state", "attempt", "token", "worker", "account", "failures", "postponed", "preempted"
    return {name: getattr(task, name) for name in columns} | {
        "error": change.verdict.reason if has_failed else None,
        "delay": change.verdict.delay_seconds,
        "is_final": task.state.is_final,
        "output": output,
    }


def _output(change: Change) -> bytes | None:
    """Return what to store as the task's result: its output, or the exception of a function that has failed for
    good.
    """
    state = change.task.state
    result = change.result
    is_kept = result is not None and (state is State.SUCCEEDED or (state is State.FAILED and result.raised))
    return result.output if result is not None and is_kept else None


def _history_row(change: Change) -> dict[str, Any]:
    task = change.task
    verdict = change.verdict
    step = {"task": task.id, "attempt": task.attempt, "before": change.before, "after": task.state}
    return step | {"rule": verdict.rule, "reason": verdict.reason, "actor": change.actor}


def _attempt_row(task: Task, result: Result) -> dict[str, Any]:
    columns = "worker", "error", "exit_code", "seconds", "cpu_seconds", "memory_bytes", "log"
    return {"task": task.id, "number": task.attempt} | {name: getattr(result, name) for name in columns}


def _worker_values(heard: Heard, account: str) -> tuple[Any, ...]:
    """Return the parameters of `_WORKER` for a worker's report. `account` is the scheduler's own."""
    report = heard.message
    assert isinstance(report, WorkerReport)
    abilities = (
        list(report.abilities),
        report.trusts == account,
        list(report.functions),
        list(report.secrets),
        report.draining,
    )
    return (
        report.worker,
        report.name,
        heard.account,
        report.tier,
        report.slots,
        len(report.granted),
        report.protections,
        *abilities,
    )
