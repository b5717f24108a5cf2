"""The leader's side of PostgreSQL: reads what is to be done, and records what was decided."""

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

GAP_SECONDS = 60.0  # without a leader: an outage, or a backup of that age
TERM_SECONDS = 3.0  # a leader that is not heard of for so long is replaced
SKIP_SECONDS = 10.0  # after a locked row was met, so long are waiting tasks read without those that are locked

_TASK = f"""id, definition, priority, state, attempt, token, worker, account, failures, postponed, preempted, cancel_by,
    {HAS_VALUES} as has_values, {SEPARATIONS} as separations, {LOSSES} as losses"""
_LEAD = """
    update scheduler set leader = %(me)s, until = clock_timestamp() + %(seconds)s * interval '1 second',
        epoch = epoch + (leader <> %(me)s)::int
    from (select nullif(until, '-infinity') as ended from scheduler) as last
    where leader = %(me)s or until < clock_timestamp() returning epoch, until, last.ended"""
# Plans are kept, and one that was made for an empty table would read it whole when it holds a million tasks.
_PLANS = "set enable_seqscan = off; set jit = off; set plan_cache_mode = force_generic_plan"
_STAMP = "select md5(string_agg(concat_ws(' ', name, version, enabled), ',' order by name)) as stamp from definition"
# Not of a definition that has changed since it was read: a change holds for the very next submission.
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
# A leader of an earlier release, or a restore, has ended these attempts.
_STALE = """
    delete from reservation r
    where not exists (select from task where (id, token, state) = (r.task, r.token, 'running'))"""
_ENDINGS = f"""
    select {_TASK} from task where cancel_by is not null and finished_at is null
    union all
    select {_TASK} from task where deadline < now() and finished_at is null and cancel_by is null limit 1000"""  # noqa: S608
# One statement, so one round trip; without `kept` it changes nothing.
# It waits for no task's row: an application's open transaction may hold one for any time.
# A backup from this very term has the same leader and epoch: only `until` shows that it was restored.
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
    """`TaskStore` of the leader, and the leadership itself. Every method may raise DatabaseUnavailable."""

    def __init__(self, connection: Connection, me: str, account: str = "") -> None:
        self._connection, self._me, self._account, self._epoch = connection, me, account, 0
        self._until: datetime | None = None
        self._stamp, self._skips_until = "", 0.0
        self._definitions: dict[str, Definition] = {}
        self._enabled: dict[str, int] = {}  # their versions

    def lead(self) -> bool:
        """Become the leader if there is none."""
        with translated():
            found = self._connection.execute(_LEAD, {"me": self._me, "seconds": TERM_SECONDS}).fetchone()
            if found is None:
                return False
            self._epoch, self._until = found.epoch, found.until
            self._connection.execute(_PLANS)
            self._connection.execute(_STALE)
            audit(self._connection, "scheduler", "leads", f"{self._me[:8]}, epoch {found.epoch}")
            if found.ended is not None and (found.until - found.ended).total_seconds() > GAP_SECONDS:
                words = (
                    f"no scheduler has written here since {found.ended.astimezone(UTC):%Y-%m-%d %H:%M:%SZ}. If this is "
                    "a restored backup, later submissions are lost, and tasks that ended later may run again"
                )
                log.warning("PostgreSQL: %s", words)
                audit(self._connection, "scheduler", "gap", words)
        return True

    def definitions(self) -> Mapping[str, Definition]:
        self._refresh()
        return {name: self._definitions[name] for name in self._enabled}

    def definition(self, name: str) -> Definition:
        """Also one that is not enabled."""
        if name not in self._definitions:  # it is new
            self._refresh()
        return self._definitions[name]

    def resign(self) -> None:
        """Another one may lead at once."""
        with translated():
            query = "update scheduler set until = clock_timestamp() where leader = %s and epoch = %s"
            self._connection.execute(query, (self._me, self._epoch))

    def _refresh(self) -> None:
        with translated():
            [(stamp,)] = self._connection.execute(_STAMP)
            if stamp != self._stamp:
                rows = self._connection.execute(f"select * from {DEFINITIONS}").fetchall()  # noqa: S608
                self._definitions, self._stamp = {row.name: of_row(row) for row in rows}, stamp
                self._enabled = {row.name: row.version for row in rows if row.enabled}

    def offered(self) -> list[Task]:
        with translated():
            rows = self._connection.execute(_OFFERED).fetchall()
        return [replace(self._task(row), is_reserved=row.is_reserved and row.state == State.RUNNING) for row in rows]

    def endings(self) -> list[tuple[Task, Cancelled | TimeOver]]:
        with translated():
            rows = self._connection.execute(_ENDINGS).fetchall()
        return [(self._task(row), Cancelled(row.cancel_by) if row.cancel_by else TimeOver()) for row in rows]

    def waiting(self, most: Mapping[str, int], plain: Container[str] = ()) -> list[Task]:
        wanted = list(most), list(most.values()), [self._enabled.get(name, 0) for name in most]
        # Not always, since each row that is read so is written to as well.
        query = _WAITING.format(locking="for no key update skip locked" if time.monotonic() < self._skips_until else "")
        with translated():
            rows = self._connection.execute(query, (*wanted, [name in plain for name in most], list(PRIORITIES)))
            return [self._task(row) for row in rows]

    def inputs(self, ids: Sequence[str]) -> dict[str, tuple[bytes, str]]:
        """Payload and key of these tasks."""
        with translated():
            rows = self._connection.execute(
                "select id, payload, key from task where id = any(%s::uuid[])", (list(ids),), binary=True
            )
            return {row.id.hex: (row.payload, row.key or "") for row in rows}

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        """What only moves a task on may be lost with the server: its worker says it again.

        An end may not, nor the start of what may be started once.
        """
        latest = list({change.task.id: change for change in changes}.values())
        starts_once = any(one.task.retries == 0 and one.task.state is State.RUNNING for one in changes)
        reserved = [one.task for one in latest if one.task.is_reserved]
        values = {
            "term": TERM_SECONDS,
            "me": self._me,
            "epoch": self._epoch,
            "until": self._until,
            "channel": FINISHED,
            "is_durable": starts_once or any(one.task.state.is_final for one in changes),
            "ids": f"{{{','.join(one.task.id for one in latest)}}}",
            "tasks": json.dumps([_row(one, number) for number, one in enumerate(latest, 2)]),
            "reserved": json.dumps([{"task": one.id, "token": one.token} for one in reserved]),
            "reserved_ids": f"{{{','.join(one.id for one in reserved)}}}",
            "outputs": [b"", *map(_output, latest)],  # the first gives the array its type
            "history": json.dumps([_line(one) for one in changes if one.task.state is not one.before]),
            "attempts": json.dumps([_attempt(one.task, one.result) for one in changes if one.result is not None]),
        }
        with translated():
            found = self._connection.execute(_COMMIT, values).fetchone()
            if found is None:
                raise Deposed("another scheduler leads now, or the database was restored")
            self._until = found.until
            if reports:  # a statement of their own: they are rare, and say nothing that another leader would deny
                with self._connection.transaction(), self._connection.cursor() as cursor:
                    cursor.execute("set local synchronous_commit to off")
                    cursor.executemany(_WORKER, [_worker(one, self._account) for one in reports])
        if found.locked:
            if time.monotonic() >= self._skips_until:
                log.info("task %s waits for a transaction that has locked its row", found.locked[0].hex)
            self._skips_until = time.monotonic() + SKIP_SECONDS
            raise RowsLocked(frozenset(one.hex for one in found.locked))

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
            definition.needs_of(has_values=row.has_values),
            concurrency=concurrency_after(row.separations, definition.concurrency),
            separations=row.separations,
            losses=row.losses,
            is_idempotent=definition.idempotent and definition.retries > 0 and row.losses < FREE_LOSSES_MAX,
        )


def _row(change: Change, output: int) -> dict[str, Any]:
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
    """What it wrote if it has succeeded, and the exception of a function that has failed for good."""
    state, result = change.task.state, change.result
    is_kept = result is not None and (state is State.SUCCEEDED or (state is State.FAILED and result.raised))
    return result.output if result is not None and is_kept else None


def _line(change: Change) -> dict[str, Any]:
    task, verdict = change.task, change.verdict
    step = {"task": task.id, "attempt": task.attempt, "before": change.before, "after": task.state}
    return step | {"rule": verdict.rule, "reason": verdict.reason, "actor": change.actor}


def _attempt(task: Task, result: Result) -> dict[str, Any]:
    columns = "worker", "error", "exit_code", "seconds", "cpu_seconds", "memory_bytes", "log"
    return {"task": task.id, "number": task.attempt} | {name: getattr(result, name) for name in columns}


def _worker(heard: Heard, account: str) -> tuple[Any, ...]:
    one = heard.message
    assert isinstance(one, WorkerReport)
    abilities = list(one.abilities), one.trusts == account, list(one.functions), list(one.secrets), one.draining
    return one.worker, one.name, heard.account, one.tier, one.slots, len(one.granted), one.protections, *abilities
