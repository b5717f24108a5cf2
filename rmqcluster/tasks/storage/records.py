"""Looks up, cancels and repeats single tasks."""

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
from rmqcluster.tasks.protocol.values import PREFIX
from rmqcluster.tasks.storage import unique_keys
from rmqcluster.tasks.storage.catalog import IS_DEFINED
from rmqcluster.tasks.storage.compatibility import may_read, query
from rmqcluster.tasks.storage.logs import WITHOUT_RESULT
from rmqcluster.tasks.storage.schema import DEFINITIONS, WAKE
from rmqcluster.tasks.storage.steps import Statement, Steps
from rmqcluster.tasks.storage.submit import FIRST_HISTORY, Submission, first_history_values, submit_one

SHOWN_MAX = 1000  # bytes of an input or output
# Not the token: with it, anyone who has a worker's account could speak for that attempt.
READABLE = """id, definition, key, payload, priority, state, ready_at, deadline, cancel_by, submitted_at, submitted_by,
    finished_at, attempt, worker, failures, postponed, preempted, result, error"""
# `values.is_extended`, without fetching the payload.
HAS_VALUES = f"substring(payload for {len(PREFIX)}) = decode('{PREFIX.hex()}', 'hex')"
# The id of a task's first retry follows from its own, so the primary key records that it was retried, and allows that
# only once. A retry ends later, so it is also kept longer. The id is a hash, except for bytes 1 to 4, which keep it
# near the task's own in an index, and bytes 7 to 10, which `task_ids.positional_of` reads.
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
    """An id or the beginning of one, as ids are printed. Raises WrongArgument."""
    wanted = str(task).replace("-", "").lower()
    if not _ID.fullmatch(wanted):
        raise WrongArgument(f"{task!r} is no task's id; see {Command('task list')}")
    return wanted


def find(task: str, columns: str = READABLE) -> Steps[Any]:
    """Its row, by its id or the beginning of it. Raises WrongArgument."""
    ends = [f"{digits_of(task):{fill}<32}" for fill in "0f"]
    found = yield Statement(f"select {columns} from task where id between %s and %s limit 2", ends)  # noqa: S608
    if len(found) != 1:
        raise WrongArgument(f"{'several tasks begin' if found else 'no task begins'} with {task}")
    return found[0]


def outcome(task: str) -> Steps[TaskOutcome]:
    return outcome_of((yield from find(task, "id, state, result, error")))


def cancel(task: str, by: str) -> Steps[None]:
    row = yield from find(task, "id")
    values = {"by": printable(by, 200), "id": row.id, "subject": row.id.hex, "channel": WAKE}
    if not (yield Statement(_CANCEL, values)):
        row = yield from find(task, "id, state")
        raise OperationRefused(f"task {row.id.hex} is {row.state} already")


def retry(task: str, by: str) -> Steps[str]:
    row = yield from find(task, _FOR_RETRY)
    if not State(row.state).is_final or row.state == State.SUCCEEDED:
        raise OperationRefused(f"task {row.id.hex} is {row.state}: only one that did not succeed can be tried again")
    unique_key = (yield from unique_keys.of_tasks([row.id.hex])).get(row.id.hex)
    return (yield from _submit_again(row, by, unique_key))


def first_retries(ids: Sequence[str], by: str) -> Steps[int]:
    """Retries those that were neither retried nor submitted again, if their unique key is free. Returns how many."""
    keys = yield from unique_keys.of_tasks(ids)
    values = first_history_values(by) | {"channel": WAKE}
    [made] = yield from query(Statement(_FIRST_RETRIES, values | {"ids": [task for task in ids if task not in keys]}))
    count: int = made.tasks
    latest = keys.keys() - (yield from unique_keys.superseded(list(keys)))
    for task in filter(latest.__contains__, ids):
        with suppress(OperationRefused, WrongArgument):  # another task has the key, or something was deleted
            row = yield from find(task, _FOR_RETRY)
            if not row.was_retried:
                count += (yield from _submit_again(row, by, keys[task])) == row.retry_id.hex
    return count


def _submit_again(row: Any, by: str, unique_key: str | None) -> Steps[str]:
    positional = positional_of(row.id.hex)
    submission = Submission(row.definition, by, priority=row.priority, unique_key=unique_key, positional=positional)
    return (yield from submit_one(submission, row.payload, task_id=None if row.was_retried else row.retry_id.hex))


def look(task: str) -> Steps[dict[str, Any]]:
    row = yield from find(task)
    cut = {"id": row.id.hex, "payload": row.payload[:SHOWN_MAX], "result": (row.result or b"")[:SHOWN_MAX]}
    cut["unique_key"] = (yield from unique_keys.of_tasks([row.id.hex])).get(row.id.hex)
    # First, so that a try that ends in between is not missing.
    others = (yield from rows(WITHOUT_RESULT, (row.id,))) if (yield from may_read("attempt_log")) else []
    attempts = yield from rows("select * from attempt where task = %s order by number", (row.id,))
    lines = "select attempt, at, before, after, rule, reason, actor from history where task = %s order by number"
    history = yield from rows(lines, (row.id,))
    return {"task": row._asdict() | cut, "attempts": attempts, "attempts_without_result": others, "history": history}


def rows(text: str, values: Sequence[Any] | Mapping[str, Any] = ()) -> Steps[list[dict[str, Any]]]:
    found = [row._asdict() for row in (yield from query(Statement(text, values)))]
    return [{key: one.hex if isinstance(one, UUID) else one for key, one in row.items()} for row in found]


def now() -> Steps[datetime]:
    [row] = yield Statement("select now()")
    found: datetime = row.now
    return found.astimezone(UTC)
