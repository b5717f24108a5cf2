"""Looks up, cancels and retries individual tasks.

A `task` argument is an id or the beginning of one, and `by` names who acts. The functions that return `Steps` are
generators, which yield SQL statements and are sent the rows (see `steps.py`).
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from rmqcluster.base.commands import Command
from rmqcluster.base.text import printable
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.tasks.model import State
from rmqcluster.tasks.outcomes import TaskOutcome, outcome_of
from rmqcluster.tasks.protocol.task_ids import positional_of
from rmqcluster.tasks.protocol.values import EXACT_PREFIX
from rmqcluster.tasks.storage import unique_keys
from rmqcluster.tasks.storage.catalog import IS_DEFINED
from rmqcluster.tasks.storage.compatibility import may_read, query
from rmqcluster.tasks.storage.logs import WITHOUT_RESULT
from rmqcluster.tasks.storage.schema import DEFINITIONS, WAKE
from rmqcluster.tasks.storage.steps import Statement, Steps
from rmqcluster.tasks.storage.submission import Submission
from rmqcluster.tasks.storage.submit import FIRST_HISTORY, first_history_values, submit_one

SHOWN_MAX = 1000  # how many bytes of a payload or result `look` returns
# The columns of `task` that an application may read. The token is left out: with it, anyone who has a worker's
# account could speak for that attempt.
READABLE = """id, definition, key, payload, priority, state, ready_at, deadline, cancel_by, submitted_at, submitted_by,
    finished_at, attempt, worker, failures, postponed, preempted, result, error"""
# Whether the payload needs a worker that has `messages.VALUES`. It is SQL, so that the payload need not be fetched.
HAS_VALUES = f"substring(payload for {len(EXACT_PREFIX)}) = decode('{EXACT_PREFIX.hex()}', 'hex')"
# SQL for the id of a task's first retry. It is derived from the task's own id, so the primary key both records
# that the task was retried and allows that only once. A retry ends later than its original, so it is also kept
# longer. The id is a hash, except for bytes 1 to 4, which keep it near the original in an index, and bytes 7 to
# 10, which `task_ids.positional_of` reads.
RETRY_ID = """encode(overlay(substr(uuid_send(task.id), 1, 4) || substr(sha256(uuid_send(task.id)), 1, 12)
    placing substr(uuid_send(task.id), 7, 4) from 7), 'hex')::uuid"""
WAS_RETRIED = f"exists (select from task as retry where retry.id = {RETRY_ID})"
HAS_DEFINITION = f"definition in (select name from {DEFINITIONS} where {IS_DEFINED})"  # noqa: S608
_FOR_RETRY = f"{READABLE}, {RETRY_ID} as retry_id, {WAS_RETRIED} as was_retried"
_FIRST_RETRIES = f"""
    with made as (
        insert into task (id, definition, payload, priority, submitted_by)
        select {RETRY_ID}, definition, payload, priority, %(by)s::text from task
        where id = any(%(ids)s::uuid[]) and state in ('failed', 'cancelled', 'expired') and {HAS_DEFINITION}
        order by number on conflict do nothing returning id),
    lines as ({FIRST_HISTORY})
    select count(*) as tasks, pg_notify(%(channel)s, '') from made"""  # noqa: S608
_ID = re.compile(r"[0-9a-f]{4,32}")
_CANCEL = """
    with marked as (update task set cancel_by = %(by)s where id = %(id)s and finished_at is null returning id),
    noted as (insert into audit (actor, what, subject) select %(by)s, 'cancelled', %(subject)s from marked)
    select pg_notify(%(channel)s, '') from marked"""


def digits_of(task: str) -> str:
    """Return an id, or the beginning of one, in lower case and without hyphens. Raises WrongArgument if it is
    neither.
    """
    digits = str(task).replace("-", "").lower()
    if not _ID.fullmatch(digits):
        raise WrongArgument(f"{task!r} is no task's id; see {Command('task list')}")
    return digits


def find(task: str, columns: str = READABLE) -> Steps[Any]:
    """Return these columns of the task's row. Raises WrongArgument unless exactly one task's id begins with `task`."""
    id_range = [f"{digits_of(task):{fill}<32}" for fill in "0f"]
    matches = yield Statement(f"select {columns} from task where id between %s and %s limit 2", id_range)  # noqa: S608
    if len(matches) != 1:
        raise WrongArgument(f"{'several tasks begin' if matches else 'no task begins'} with {task}")
    return matches[0]


def outcome(task: str) -> Steps[TaskOutcome]:
    """Return the task's current state, with its output or error."""
    return outcome_of((yield from find(task, "id, state, result, error")))


def cancel(task: str, by: str) -> Steps[None]:
    """Mark the task as to be cancelled, and wake the leader, which ends it. Raises OperationRefused if it has ended."""
    row = yield from find(task, "id")
    values = {"by": printable(by, 200), "id": row.id, "subject": row.id.hex, "channel": WAKE}
    if not (yield Statement(_CANCEL, values)):
        row = yield from find(task, "id, state")
        raise OperationRefused(f"task {row.id.hex} is {row.state} already")


def retry(task: str, by: str) -> Steps[str]:
    """Submit a copy of a task that has ended without success, and return the new id.

    The copy has the same payload, priority and unique key. If another task holds that key, `submit_one` returns that
    task's id or refuses. Raises OperationRefused for a task in any other state.
    """
    row = yield from find(task, _FOR_RETRY)
    if not State(row.state).is_final or row.state == State.SUCCEEDED:
        raise OperationRefused(f"task {row.id.hex} is {row.state}: only one that did not succeed can be tried again")
    unique_key = (yield from unique_keys.of_tasks([row.id.hex])).get(row.id.hex)
    return (yield from _submit_again(row, by, unique_key))


def first_retries(ids: Sequence[str], by: str) -> Steps[int]:
    """Retry those of the tasks that have not been retried yet, and return how many were submitted.

    A task is skipped if its definition was deleted. One with a unique key is also skipped if it has been submitted
    again since, or if another task holds the key.
    """
    keys = yield from unique_keys.of_tasks(ids)
    values = first_history_values(by) | {"channel": WAKE}
    # Tasks without a unique key are retried in one statement, and the others one by one.
    [inserted] = yield from query(
        Statement(_FIRST_RETRIES, values | {"ids": [task for task in ids if task not in keys]})
    )
    count: int = inserted.tasks
    not_superseded = keys.keys() - (yield from unique_keys.superseded(list(keys)))
    for task in filter(not_superseded.__contains__, ids):
        with suppress(OperationRefused, WrongArgument):  # another task has the key, or something was deleted
            row = yield from find(task, _FOR_RETRY)
            if not row.was_retried:
                count += (yield from _submit_again(row, by, keys[task])) == row.retry_id.hex
    return count


def _submit_again(row: Any, by: str, unique_key: str | None) -> Steps[str]:
    """Submit a copy of the task in this row. Its first retry gets the id `RETRY_ID`, and any later one a new id."""
    positional = positional_of(row.id.hex)
    submission = Submission(row.definition, by, priority=row.priority, unique_key=unique_key, positional=positional)
    return (yield from submit_one(submission, row.payload, task_id=None if row.was_retried else row.retry_id.hex))


def look(task: str) -> Steps[dict[str, Any]]:
    """Return the task's row with its attempts and its history. The payload and the result are cut short."""
    row = yield from find(task)
    shown_fields = {"id": row.id.hex, "payload": row.payload[:SHOWN_MAX], "result": (row.result or b"")[:SHOWN_MAX]}
    shown_fields["unique_key"] = (yield from unique_keys.of_tasks([row.id.hex])).get(row.id.hex)
    # Read these first, so that an attempt which gets its result between the two queries is not missed by both.
    without_result = (yield from rows(WITHOUT_RESULT, (row.id,))) if (yield from may_read("attempt_log")) else []
    attempts = yield from rows("select * from attempt where task = %s order by number", (row.id,))
    history_query = (
        "select attempt, at, before, after, rule, reason, actor from history where task = %s order by number"
    )
    history = yield from rows(history_query, (row.id,))
    return {
        "task": row._asdict() | shown_fields,
        "attempts": attempts,
        "attempts_without_result": without_result,
        "history": history,
    }


def rows(text: str, values: Sequence[Any] | Mapping[str, Any] = ()) -> Steps[list[dict[str, Any]]]:
    """Run a query, and return each row as a dict by column name, with UUIDs as hexadecimal text."""
    raw_rows = [row._asdict() for row in (yield from query(Statement(text, values)))]
    return [{key: value.hex if isinstance(value, UUID) else value for key, value in row.items()} for row in raw_rows]


def now() -> Steps[datetime]:
    """Return the current time by PostgreSQL's clock, in UTC."""
    [row] = yield Statement("select now()")
    server_time: datetime = row.now
    return server_time.astimezone(UTC)
