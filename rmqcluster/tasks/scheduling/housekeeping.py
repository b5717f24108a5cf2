"""What the leader does beside its inbox: schedules, logs, dead letters, and the end of what is old."""

import logging
import time
from collections import Counter
from collections.abc import Iterable
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta
from typing import Any

from psycopg.errors import LockNotAvailable

from rmqcluster.base.text import printable
from rmqcluster.client.consumer import Delivery
from rmqcluster.client.errors import Unknown
from rmqcluster.client.publisher import BasicProperties, Publisher, Receipt
from rmqcluster.errors import ConfigurationError, OperationRefused, WrongArgument
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import (
    LOG_SECONDS,
    LOGS_MAX,
    Offer,
    Release,
    Result,
    RunLog,
    WorkerReport,
    decode,
)
from rmqcluster.tasks.scheduling.rounds import Heard
from rmqcluster.tasks.scheduling.rules import Undelivered
from rmqcluster.tasks.storage import logs, unique_keys
from rmqcluster.tasks.storage.catalog import of_row
from rmqcluster.tasks.storage.database import Connection, DatabaseUnavailable, audit, translated
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.submit import insert
from rmqcluster.tasks.storage.waits import PUT_AHEAD

log = logging.getLogger("rmqcluster.scheduler")

TICK_SECONDS = 1.0
REFUSALS_SECONDS = 10.0  # they are summed up, so that no flood of messages fills the audit trail
AGAIN_SECONDS = 5.0  # for a dead letter that is sent again
MISSED_SECONDS = 60.0  # later than that a run counts as missed
REMOVED_AT_ONCE = 500  # every second; a term must not end during the removal
DEAD_LETTER = "it was dead-lettered"
SCHEDULE = "schedule"  # who submits a scheduled run

# Two selects, so that each has an index of tasks that have not ended.
_UNFINISHED = """
    select id from task where definition = %(name)s and submitted_by = %(by)s and state = 'waiting'
    union all
    select id from task where definition = %(name)s and submitted_by = %(by)s and state in ('dispatched', 'running')
    limit 1"""


class Upkeep:
    """Called in every round of the leader. Every method may raise DatabaseUnavailable."""

    def __init__(self, connection: Connection, retention_days: int) -> None:
        self._connection, self._retention_days = connection, retention_days
        self._due_at = self._refusals_at = 0.0
        self._requeued: dict[int, Future[Receipt]] = {}
        self._unscheduled: dict[str, int] = {}  # the version of each definition that was reported

    def tick(self, publisher: Publisher) -> None:
        if time.monotonic() < self._due_at:
            return
        self._due_at = time.monotonic() + TICK_SECONDS
        with translated():
            self._run_schedules()
            self._connection.execute(PUT_AHEAD)
            self._requeue(publisher)
            self._remove_old()

    def note_refusals(self, refused: Counter[tuple[str, str]]) -> None:
        """Now and then, move these counts by account and reason to the audit trail."""
        if not refused or time.monotonic() < self._refusals_at:
            return
        self._refusals_at = time.monotonic() + REFUSALS_SECONDS
        with translated():
            for (account, reason), count in refused.items():
                audit(self._connection, printable(account, 200), "refused", f"{count} of its messages: {reason}")
        refused.clear()

    def keep_logs(self, heard: Iterable[Heard]) -> None:
        """Call it after the round: a result's log is kept here only if the result was too late to count."""
        said: list[tuple[RunLog, str, str]] = []
        for one in heard:
            message = one.message
            if isinstance(message, WorkerReport | Release):
                said += [(part, message.worker, one.account) for part in message.logs[:LOGS_MAX]]
            elif isinstance(message, Result) and message.log and message.seconds >= LOG_SECONDS:
                said.append((RunLog(message.ticket, message.seconds, message.log), message.worker, one.account))
        for statement in logs.keeping(said):
            with translated():
                self._connection.execute(statement.text, statement.values)

    def bury(self, deliveries: Iterable[Delivery]) -> list[Undelivered]:
        """The offers that died; what is not the scheduler's is kept for the operator."""
        undelivered = []
        for one in deliveries:
            try:
                offer = decode(one.properties.type, one.body)
            except ValueError:
                self.keep(one)
                continue
            if isinstance(offer, Offer):
                undelivered.append(Undelivered(offer.ticket, DEAD_LETTER))
        return undelivered

    def keep(self, one: Delivery) -> None:
        """For the operator. Where it was published first stands in its headers, which anybody may have written."""
        deaths = (one.properties.headers or {}).get("x-death")
        first = deaths[-1] if isinstance(deaths, list) and deaths and isinstance(deaths[-1], dict) else {}
        keys = first.get("routing-keys")
        key = keys[0] if isinstance(keys, list) and keys else one.routing_key
        words = first.get("exchange", ""), key, first.get("reason", "unknown"), one.properties.type or ""
        with translated():
            self._connection.execute(
                "insert into dead_letter (exchange, routing_key, reason, type, body) values (%s, %s, %s, %s, %s)",
                (*(printable(str(word), 255) for word in words), one.body),
            )

    def _requeue(self, publisher: Publisher) -> None:
        """Those that the operator sends again, until they are confirmed or nobody would have them."""
        for number, sent in list(self._requeued.items()):
            if sent.done():
                del self._requeued[number]
                if sent.exception() is None:
                    self._connection.execute("delete from dead_letter where number = %s", (number,))
                elif not isinstance(sent.exception(), Unknown):
                    self._connection.execute("update dead_letter set requeued = false where number = %s", (number,))
                    log.warning("dead letter %d cannot be sent again: %s", number, sent.exception())
        query = "select * from dead_letter where requeued and number <> all(%s) order by number limit 100"
        for row in self._connection.execute(query, (list(self._requeued),)).fetchall():
            properties, where = BasicProperties(type=row.type or None), (row.exchange, row.routing_key)
            self._requeued[row.number] = publisher.publish(*where, row.body, properties, timeout=AGAIN_SECONDS)

    def _run_schedules(self) -> None:
        """A run that was missed is made up for once, or not at all, as its definition says."""
        due = f"select *, now() as now from {DEFINITIONS} where next_run <= now() and enabled"  # noqa: S608
        for row in self._connection.execute(due).fetchall():
            try:
                self._run_schedule(row)
            except DatabaseUnavailable as error:
                if not isinstance(error.__cause__, LockNotAvailable):
                    raise

    def _run_schedule(self, row: Any) -> None:
        """It stays due while an open transaction has submitted a task under the same key."""
        definition = of_row(row)
        try:
            next_run = definition.next_run(row.now)
        except ConfigurationError as error:  # it stays due, for a scheduler that can read it
            self._report_unscheduled(row, str(error))
            return
        is_missed = row.now - row.next_run > timedelta(seconds=MISSED_SECONDS)
        with translated(), self._connection.transaction():
            self._connection.execute("set local lock_timeout = '1ms'")
            if not (is_missed and definition.missed == "skip"):
                self._submit(definition, row.next_run.astimezone(UTC))
            values = next_run, row.name, row.next_run
            self._connection.execute("update definition set next_run = %s where name = %s and next_run = %s", values)
        if next_run is None:
            self._report_unscheduled(row, f"it is never due again in {definition.time_zone}; change its schedule")

    def _report_unscheduled(self, row: Any, reason: str) -> None:
        if self._unscheduled.get(row.name) != row.version:
            log.warning("%s has no next run: %s", row.name, reason)
            audit(self._connection, SCHEDULE, "unscheduled", f"{row.name}: {reason}")
            self._unscheduled[row.name] = row.version

    def _submit(self, definition: Definition, at: datetime) -> None:
        key, runs = f"{at:%Y-%m-%dT%H:%MZ}", {"name": definition.name, "by": SCHEDULE}
        if definition.overlap == "skip" and (earlier := self._connection.execute(_UNFINISHED, runs).fetchone()):
            words = f"{definition.name} at {key}: its earlier run {earlier.id.hex} has not ended"
            log.info("a scheduled run is skipped: %s", words)
            audit(self._connection, SCHEDULE, "skipped", words)
            return
        try:
            insert(self._connection, definition, definition.payload.encode(), by=SCHEDULE, key=key)
        except (OperationRefused, WrongArgument) as error:  # that key is taken, or the definition was just deleted
            log.warning("a scheduled run is left out: %s", error)

    def _remove_old(self) -> None:
        """Finished tasks with all that belongs to them, and the audit trail."""
        for table, column, key in (
            ("task", "finished_at", "id"),
            ("audit", "at", "number"),
            ("dead_letter", "at", "number"),
            ("worker", "seen_at", "id"),
            ("worker_extension", "seen_at", "id"),
            ("worker_ability", "seen_at", "id"),
            ("task_wait", "seen_at", "task"),
            ("attempt_log", "at", "ctid"),
        ):
            days = self._retention_days if column != "seen_at" else 1
            self._connection.execute(
                f"delete from {table} where {key} = any(array(select {key} from {table}"  # noqa: S608 - made of constants
                f" where {column} < now() - %s * interval '1 day' limit {REMOVED_AT_ONCE} for update skip locked))",
                (days,),
            )
        self._connection.execute(unique_keys.REMOVE_OLD, (self._retention_days, REMOVED_AT_ONCE))
