"""Inserts new tasks into the database, with a single statement for one task or for many.

The functions that return `Steps` are generators, which yield SQL statements and are sent the rows (see `steps`).
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.commands import Command
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, OperationRefused, WrongArgument
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX
from rmqcluster.tasks.protocol.positions import is_same_call
from rmqcluster.tasks.protocol.task_ids import is_from_earlier_release, new_id, positional_of
from rmqcluster.tasks.protocol.values import EXACT_PREFIX, without_types
from rmqcluster.tasks.storage import catalog, unique_keys
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.database import Connection, execute
from rmqcluster.tasks.storage.schema import DEFINITIONS, STARTING, WAKE
from rmqcluster.tasks.storage.steps import Interval, Statement, Steps, drive, listed
from rmqcluster.tasks.storage.submission import Submission, check_same_zone

# The limits of one `map`, whose statement must end within the server's timeout.
MAP_TASKS_MAX = 250_000
MAP_BYTES_MAX = 256 * 1024 * 1024
AT_ONCE = 200  # how many payloads are encoded before an event loop gets its turn
KEY_TRIES = 10  # a submission with a key is tried again, since the key's holder may give it up between two statements

# Writes the first line of each new task's history. It is part of every statement that inserts tasks in a CTE
# named `made`, and takes the parameters of `first_history_values`.
FIRST_HISTORY = """
    insert into history (task, attempt, after, rule, reason, actor)
    select id, 0, 'waiting', %(rule)s, %(reason)s, %(by)s::text from made"""
# An SQL condition: the definition has the function that the submission expects. A function with a fixed name also
# fits if the definition has it in another module, or has had it before.
_FITS = """%(function)s::text is null or (function <> '' and (%(function)s::text in (function, '')
    or (%(may_have_moved)s and (split_part(%(function)s::text, ':', 2) = split_part(function, ':', 2)
        or coalesce(content->'former_functions' ? %(function)s::text, false)))))"""
# The payloads are sent as one value, which the server cuts up, because the driver is slow to encode an array of
# them. The subselects hide the lengths of the arrays, or the server would plan the statement again each time. A
# conflict means that the key is taken, or that the batch is being sent again after a lost reply.
_TEMPLATE = """
    with defined as (
        select name, coalesce(content->>'priority', 'normal') as priority, function, content->>'run' as run,
            {fits} as fits
        from {definitions}, coalesce(content->>'function', '') as function where name = %(name)s and {is_defined}),
    admitted as ({admitted}),
    made as (
        insert into task (id, definition, key, payload, priority, ready_at, deadline, submitted_by)
        select id, name, %(key)s, substring(%(payloads)b::bytea from start for size), coalesce(%(priority)s, priority),
            coalesce(%(not_before)s::timestamptz,
                statement_timestamp() + make_interval(secs => %(not_before_seconds)s::float8), now()),
            coalesce(%(deadline)s::timestamptz,
                statement_timestamp() + make_interval(secs => %(deadline_seconds)s::float8)), %(by)s::text
        from defined, admitted, unnest((select %(ids)s::uuid[]), (select %(starts)s::int[]), (select %(sizes)s::int[]))
            as given (id, start, size) where fits
        on conflict do nothing returning id),
    lines as ({first_history})
    select function, run, fits, is_new, case when is_new then pg_notify(%(channel)s, '') end as woken
    from defined, (select exists (select from made) as is_new) as outcome"""
_PARTS = {"fits": _FITS, "definitions": DEFINITIONS, "is_defined": catalog.IS_DEFINED, "first_history": FIRST_HISTORY}
_INSERT = _TEMPLATE.format(**_PARTS, admitted="select")
_INSERT_UNIQUE = _TEMPLATE.format(**_PARTS, admitted=unique_keys.TAKE)
_WITH_KEY = "select id, payload from task where definition = %s and key = %s"
# Sent before a large batch. A plan that was made while `task` was small would read that whole table to check the
# foreign key of each history line.
_REPLAN = Statement("discard plans")


@dataclass(frozen=True, slots=True)
class TaskBatch:
    """Tasks that have been checked and given their ids, but are not stored yet.

    All payloads are concatenated in `joined`. `starts`, which count from 1 as SQL does, and `sizes` locate each of
    them. Both hold numbers as text, ready for an SQL array.
    """

    submission: Submission
    ids: list[str] = field(default_factory=list)
    starts: list[str] = field(default_factory=list)
    sizes: list[str] = field(default_factory=list)
    joined: bytearray = field(default_factory=bytearray)

    @property
    def payloads(self) -> list[bytes]:
        spans = zip(map(int, self.starts), map(int, self.sizes), strict=True)
        return [bytes(self.joined[start - 1 : start - 1 + size]) for start, size in spans]

    def add(self, task: str, payload: bytes | bytearray) -> None:
        self.ids.append(task)
        self.starts.append(str(len(self.joined) + 1))
        self.sizes.append(str(len(payload)))
        self.joined.extend(payload)

    def only(self, tasks: Iterable[str]) -> "TaskBatch":
        """Return a batch with just these of the tasks."""
        wanted = set(tasks)
        part = TaskBatch(self.submission)
        for task, start, size in zip(self.ids, map(int, self.starts), map(int, self.sizes), strict=True):
            if task in wanted:
                part.add(task, self.joined[start - 1 : start - 1 + size])
        return part


def submit_one(submission: Submission, payload: bytes, *, task_id: str | None = None) -> Steps[str]:
    """Submit one task, and return its id. `task_id` replaces the random id.

    If another task holds its key and has the same payload, that task's id is returned instead. Raises OperationRefused
    if the holder has another payload.
    """
    batch = yield from batch_of(submission, [payload])
    batch.ids[0] = task_id or batch.ids[0]
    name = submission.name
    key = submission.key or submission.unique_key
    for _ in range(KEY_TRIES):
        if submission.unique_key is not None:
            yield from unique_keys.free_if_ended(name, submission.unique_key)
        if (yield from store(batch)) or key is None:
            return batch.ids[0]
        for holder in (yield Statement(_WITH_KEY if submission.key else unique_keys.HOLDER, (name, key))):
            check_same_task(submission, payload, holder.id.hex, holder.payload)
            return str(holder.id.hex)
    raise OperationRefused(f"the key {key} of {name} kept passing to other tasks, so nothing was submitted; try again")


def check_same_task(submission: Submission, payload: bytes, holder: str, holders_payload: bytes) -> None:
    """Raise OperationRefused unless `holder`, the task that has the submission's key, was given the same arguments."""
    if payload.startswith(EXACT_PREFIX) and is_from_earlier_release(holder):
        payload, holders_payload = without_types(payload), without_types(holders_payload)
    if is_same_call(payload, holders_payload, min(submission.positional, positional_of(holder))):
        return
    advice = "give a key of its own" + ("" if submission.key else f", or wait until task {holder} has ended")
    key = submission.key or submission.unique_key
    raise OperationRefused(f"another task {submission.name} has the key {key}, with another payload: {advice}")


def submit_all(submission: Submission, payloads: Iterable[bytes]) -> Steps[list[str]]:
    """Submit a task for each payload, and return their ids in order, or an empty list if the key is taken.

    Raises WrongArgument if the definition is missing or has another function.
    """
    batch = yield from batch_of(submission, payloads)
    return batch.ids if (yield from store(batch)) else []


def batch_of(submission: Submission, payloads: Iterable[bytes]) -> Steps[TaskBatch]:
    """Collect the payloads into a batch, and give each task an id. Raises ConfigurationError if they are too large.

    This needs no database: its only steps are pauses that let an event loop do other work.
    """
    batch = TaskBatch(submission)
    for payload in payloads:
        if len(payload) > PAYLOAD_BYTES_MAX:
            raise ConfigurationError(f"the payload has {len(payload)} bytes; {PAYLOAD_BYTES_MAX} are possible")
        batch.add(new_id(submission.positional), payload)
        if len(batch.ids) > MAP_TASKS_MAX or len(batch.joined) > MAP_BYTES_MAX:
            limit = f"{MAP_TASKS_MAX} tasks with {MAP_BYTES_MAX >> 20} MiB of payloads"
            raise ConfigurationError(f"one map takes up to {limit}, so nothing was submitted; split it")
        if len(batch.ids) % AT_ONCE == 0:
            yield Interval()
    return batch


def store(batch: TaskBatch) -> Steps[bool]:
    """Insert the batch, and tell whether any task was new. It is safe to repeat.

    Raises WrongArgument if the definition is missing or has another function, and ConfigurationError for a naive time
    that PostgreSQL would read differently.
    """
    submission = batch.submission
    for option, naive in submission.naive_times().items():
        [row] = yield Statement("select %s::timestamptz as as_stored", (naive,))
        check_same_zone(option, naive, row.as_stored)
    arrays = {"ids": batch.ids, "starts": batch.starts, "sizes": batch.sizes}
    values = {
        **{name: getattr(submission, name) for name in Submission.__slots__},
        **submission.times(),
        **{name: f"{{{','.join(array)}}}" for name, array in arrays.items()},
        **first_history_values(submission.by),
        "payloads": batch.joined,
        "channel": WAKE,
    }
    statement = Statement(_INSERT if submission.unique_key is None else _INSERT_UNIQUE, values, is_frequent=True)
    rows = yield from query(statement, after=[_REPLAN] if len(batch.ids) > AT_ONCE else [])
    if not rows and submission.function is None:
        yield from catalog.refuse_unknown(submission.name)
    if not rows or not rows[0].fits:
        raise WrongArgument(_misfit(submission, rows[0] if rows else None))
    return bool(rows[0].is_new)


def first_history_values(by: str) -> dict[str, Any]:
    """Return the SQL parameters of `FIRST_HISTORY`."""
    rule, reason = STARTING
    return {"rule": rule, "reason": reason, "by": printable(by, 200)}


def _misfit(submission: Submission, defined: Any) -> str:
    """Return the message for a function whose definition is missing, or whose row `defined` runs something else."""
    name = submission.name
    command = f"{Command('task definitions apply')} --app {submission.module}"
    if defined is None:
        return (
            f"the task {name} is not defined yet. Deploy {submission.module} with `app` or `dev`; in a Django project, "
            f"they find what an app's tasks.py imports. Do you start the workers yourself? Type: {command}"
        )
    return (
        f"the task {name} is defined to run {defined.function or defined.run}, not this function of "
        f"{submission.module}. If the function has moved, restart this process with the new code. "
        f'Otherwise give it another name with @task(name="…"), or replace the definition: {command}'
    )


def insert(connection: Connection, definition: Definition, payload: bytes, *, by: str, key: str | None = None) -> str:
    """Submit one task on a scheduler's own connection, as a schedule does, and return its id."""
    steps = submit_one(Submission(definition.name, by, key), payload)
    return drive(steps, lambda step: execute(connection, listed(step)))
