"""What the leading scheduler does besides handing out tasks.

It submits scheduled runs, stores the logs of running tasks, keeps and resends dead letters, and removes old rows.
"""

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
from rmqcluster.tasks.errors import DatabaseUnavailable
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
from rmqcluster.tasks.storage.database import Connection, audit, translated
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.submit import insert
from rmqcluster.tasks.storage.waits import PUT_AHEAD

log = logging.getLogger("rmqcluster.scheduler")

TICK_SECONDS = 1.0
# Refused messages are summed up over this long, so that a flood of them cannot fill the audit trail.
REFUSALS_SECONDS = 10.0
AGAIN_SECONDS = 5.0  # the timeout for publishing a dead letter again
MISSED_SECONDS = 60.0  # a scheduled run that is later than this counts as missed
REMOVED_AT_ONCE = 500  # rows per table and tick; few, so that the leader's term cannot expire during the removal
DEAD_LETTER = "it was dead-lettered"
SCHEDULE = "schedule"  # the submitter's name for a scheduled run

# These are two selects, so that each can use one of the partial indexes of unfinished tasks.
_UNFINISHED = """
    select id from task where definition = %(name)s and submitted_by = %(by)s and state = 'waiting'
    union all
    select id from task where definition = %(name)s and submitted_by = %(by)s and state in ('dispatched', 'running')
    limit 1"""


class Upkeep:
    """The housekeeping of one leader, which calls it in every round. Every method may raise DatabaseUnavailable."""

    def __init__(self, connection: Connection, retention_days: int) -> None:
        self._connection = connection
        self._retention_days = retention_days
        self._due_at = self._refusals_at = 0.0
        self._requeued: dict[int, Future[Receipt]] = {}  # the dead letters that are being published, by number
        self._unscheduled: dict[str, int] = {}  # by name: the version whose lack of a next run has been reported

    def tick(self, publisher: Publisher) -> None:
        """Do the periodic work, if `TICK_SECONDS` have passed since the last time."""
        if time.monotonic() < self._due_at:
            return
        self._due_at = time.monotonic() + TICK_SECONDS
        with translated():
            self._run_schedules()
            self._connection.execute(PUT_AHEAD)  # moves tasks up the line if a running task waits for them
            self._requeue(publisher)
            self._remove_old(datetime.now(UTC))

    def note_refusals(self, refused: Counter[tuple[str, str]]) -> None:
        """Move the counts of refused messages, by account and reason, to the audit trail, at most every few seconds."""
        if not refused or time.monotonic() < self._refusals_at:
            return
        self._refusals_at = time.monotonic() + REFUSALS_SECONDS
        with translated():
            for (account, reason), count in refused.items():
                audit(self._connection, printable(account, 200), "refused", f"{count} of its messages: {reason}")
        refused.clear()

    def keep_logs(self, heard: Iterable[Heard]) -> None:
        """Store the logs of tasks that came with the workers' messages.

        Call this after the round has been recorded. The log of a result is then stored here only if that result came
        too late to count.
        """
        run_logs: list[tuple[RunLog, str, str]] = []
        for incoming in heard:
            message = incoming.message
            if isinstance(message, WorkerReport | Release):
                run_logs += [(run_log, message.worker, incoming.account) for run_log in message.logs[:LOGS_MAX]]
            elif isinstance(message, Result) and message.log and message.seconds >= LOG_SECONDS:
                run_logs.append(
                    (RunLog(message.ticket, message.seconds, message.log), message.worker, incoming.account)
                )
        for statement in logs.keeping(run_logs):
            with translated():
                self._connection.execute(statement.text, statement.values)

    def bury(self, deliveries: Iterable[Delivery]) -> list[Undelivered]:
        """Handle messages from the dead-letter queue, and return an `Undelivered` for each offer among them.

        A message that is not one of the scheduler's or the workers' is stored for the operator. The rest are dropped.
        """
        undelivered = []
        for delivery in deliveries:
            try:
                message = decode(delivery.properties.type, delivery.body)
            except ValueError:
                self.keep(delivery)
                continue
            if isinstance(message, Offer):
                undelivered.append(Undelivered(message.ticket, DEAD_LETTER))
        return undelivered

    def keep(self, one: Delivery) -> None:
        """Store a delivery in the table of dead letters, for the operator.

        Its original exchange and routing key come from the header `x-death`, which anybody may have written, so every
        part of that is checked.
        """
        deaths = (one.properties.headers or {}).get("x-death")
        first_death = deaths[-1] if isinstance(deaths, list) and deaths and isinstance(deaths[-1], dict) else {}
        keys = first_death.get("routing-keys")
        key = keys[0] if isinstance(keys, list) and keys else one.routing_key
        columns = first_death.get("exchange", ""), key, first_death.get("reason", "unknown"), one.properties.type or ""
        with translated():
            self._connection.execute(
                "insert into dead_letter (exchange, routing_key, reason, type, body) values (%s, %s, %s, %s, %s)",
                (*(printable(str(column), 255) for column in columns), one.body),
            )

    def _requeue(self, publisher: Publisher) -> None:
        """Publish the dead letters that the operator has asked to be sent again.

        Each is deleted once it is confirmed, tried again if the outcome is unknown, and left in the table if the
        brokers reject it.
        """
        for number, confirmation in list(self._requeued.items()):
            if confirmation.done():
                del self._requeued[number]
                if confirmation.exception() is None:
                    self._connection.execute("delete from dead_letter where number = %s", (number,))
                elif not isinstance(confirmation.exception(), Unknown):
                    self._connection.execute("update dead_letter set requeued = false where number = %s", (number,))
                    log.warning("dead letter %d cannot be sent again: %s", number, confirmation.exception())
        query = "select * from dead_letter where requeued and number <> all(%s) order by number limit 100"
        for row in self._connection.execute(query, (list(self._requeued),)).fetchall():
            properties = BasicProperties(type=row.type or None)
            destination = (row.exchange, row.routing_key)
            self._requeued[row.number] = publisher.publish(*destination, row.body, properties, timeout=AGAIN_SECONDS)

    def _run_schedules(self) -> None:
        """Submit the scheduled runs that are due. One that meets a lock is left for the next tick."""
        due = f"select *, now() as now from {DEFINITIONS} where next_run <= now() and enabled"  # noqa: S608
        for row in self._connection.execute(due).fetchall():
            try:
                self._run_schedule(row)
            except DatabaseUnavailable as error:
                if not isinstance(error.__cause__, LockNotAvailable):
                    raise

    def _run_schedule(self, row: Any) -> None:
        """Submit a definition's due run, and set its next one.

        Missed runs are made up for by one run, or not at all, as the definition says. The run stays due while an open
        transaction has submitted a task under the same key.
        """
        definition = of_row(row)
        try:
            next_run = definition.next_run(row.now)
        except ConfigurationError as error:  # the run stays due, for a scheduler that can read its schedule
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
        """Log and audit that a definition has no next run, once for each of its versions."""
        if self._unscheduled.get(row.name) != row.version:
            log.warning("%s has no next run: %s", row.name, reason)
            audit(self._connection, SCHEDULE, "unscheduled", f"{row.name}: {reason}")
            self._unscheduled[row.name] = row.version

    def _submit(self, definition: Definition, at: datetime) -> None:
        """Submit the run that was due at that time, unless the definition forbids overlapping an unfinished one.

        The time is the task's key, so that no run is submitted twice.
        """
        key = f"{at:%Y-%m-%dT%H:%MZ}"
        parameters = {"name": definition.name, "by": SCHEDULE}
        if definition.overlap == "skip" and (earlier := self._connection.execute(_UNFINISHED, parameters).fetchone()):
            description = f"{definition.name} at {key}: its earlier run {earlier.id.hex} has not ended"
            log.info("a scheduled run is skipped: %s", description)
            audit(self._connection, SCHEDULE, "skipped", description)
            return
        try:
            insert(self._connection, definition, definition.payload.encode(), by=SCHEDULE, key=key)
        except (OperationRefused, WrongArgument) as error:  # that key is taken, or the definition was just deleted
            log.warning("a scheduled run is left out: %s", error)

    def _remove_old(self, host_date: datetime) -> None:
        """Delete some of the rows that are too old to keep.

        Finished tasks with all that belongs to them, the audit trail and dead letters are kept for the retention
        period, and the rows of workers and waits for a day. A row has to be that old by the database's clock and by
        this host's, so that one clock that is ahead deletes nothing early.
        """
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
                f" where {column} < least(now(), %s) - %s * interval '1 day'"
                f" limit {REMOVED_AT_ONCE} for update skip locked))",
                (host_date, days),
            )
        self._connection.execute(unique_keys.REMOVE_OLD, (self._retention_days, REMOVED_AT_ONCE))
