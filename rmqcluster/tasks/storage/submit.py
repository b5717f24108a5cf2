"""How tasks come into being: one statement, for one or for many."""

import os
import time
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from rmqcluster.commands import Command
from rmqcluster.errors import ConfigurationError, OperationRefused, WrongArgument
from rmqcluster.protocol.messages import PAYLOAD_BYTES_MAX
from rmqcluster.protocol.queues import PRIORITIES
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.storage import catalog
from rmqcluster.tasks.storage.compatibility import DEFINITIONS, query
from rmqcluster.tasks.storage.database import Connection, execute
from rmqcluster.tasks.storage.schema import STARTING, WAKE
from rmqcluster.tasks.storage.steps import Interval, Statement, Steps, drive, listed
from rmqcluster.text import printable

MAP_TASKS_MAX, MAP_BYTES_MAX = 250_000, 256 * 1024 * 1024  # the statement must end within its timeout
AT_ONCE = 200  # payloads that are encoded before an event loop gets its turn
ANY_FUNCTION = ""

# The payloads are one value, cut up by the server: a driver takes long to encode an array of them.
# The subselects hide the lengths of the arrays, or the server would plan the statement again each time.
_INSERT = f"""
    with defined as (
        select name, coalesce(content->>'priority', 'normal') as priority, function, content->>'run' as run,
            %(function)s::text is null or (function <> '' and %(function)s::text in (function, '')) as fits
        from {DEFINITIONS}, coalesce(content->>'function', '') as function where name = %(name)s),
    made as (
        insert into task (id, definition, key, payload, priority, ready_at, deadline, submitted_by)
        select id, name, %(key)s, substring(%(payloads)b::bytea from start for size), coalesce(%(priority)s, priority),
            coalesce(%(not_before)s::timestamptz, now()), %(deadline)s::timestamptz, %(by)s::text
        from defined, unnest((select %(ids)s::uuid[]), (select %(starts)s::int[]), (select %(sizes)s::int[]))
            as given (id, start, size) where fits
        on conflict (definition, key) where key is not null do nothing returning id),
    lines as (
        insert into history (task, attempt, after, rule, reason, actor)
        select id, 0, 'waiting', %(rule)s, %(reason)s, %(by)s::text from made)
    select function, run, fits, is_new, case when is_new then pg_notify(%(channel)s, '') end as woken
    from defined, (select exists (select from made) as is_new) as outcome"""  # noqa: S608 - made of constants
_SAME = "select replace(id::text, '-', '') as id from task where definition = %s and key = %s and payload = %b"
# A plan that was made for a small table would read it whole to check the foreign key of each history line.
_REPLAN = Statement("discard plans")


@dataclass(frozen=True, slots=True)
class Submission:
    """What the tasks of one statement share. Raises ConfigurationError for what no task can be."""

    name: str
    by: str
    key: str | None = None
    priority: str | None = None
    not_before: datetime | None = None
    deadline: datetime | None = None
    function: str | None = None  # that the definition must have, if any
    module: str = ""  # of that function

    def __post_init__(self) -> None:
        key = self.key
        if key is not None and not (isinstance(key, str) and key.isprintable() and 0 < len(key.encode()) <= 1000):
            raise ConfigurationError("a key has up to 1000 bytes of printable text")
        if self.priority is not None and self.priority not in PRIORITIES:
            raise ConfigurationError(f"there is no priority {self.priority!r}; give {', '.join(PRIORITIES)}")


def submit_one(submission: Submission, payload: bytes) -> Steps[str]:
    """The id of the new task, or of the one that was submitted before under this key with the same payload.

    Raises OperationRefused when that one is another.
    """
    if made := (yield from submit_all(submission, [payload])):
        return made[0]
    name, key = submission.name, submission.key
    if not (found := (yield Statement(_SAME, (name, key, payload)))):
        raise OperationRefused(f"another task {name} has the key {key}, with another payload: give a key of its own")
    return str(found[0].id)


def submit_all(submission: Submission, payloads: Iterable[bytes]) -> Steps[list[str]]:
    """Their ids in order; none if the key is taken. Raises WrongArgument unless the definition is the expected one."""
    ids, starts, sizes, joined = [], [], [], bytearray()
    for payload in payloads:
        if len(payload) > PAYLOAD_BYTES_MAX:
            raise ConfigurationError(f"the payload has {len(payload)} bytes; {PAYLOAD_BYTES_MAX} are possible")
        ids.append(new_id())
        starts.append(str(len(joined) + 1))
        sizes.append(str(len(payload)))
        joined += payload
        if len(ids) > MAP_TASKS_MAX or len(joined) > MAP_BYTES_MAX:
            most = f"{MAP_TASKS_MAX} tasks with {MAP_BYTES_MAX >> 20} MiB of payloads"
            raise ConfigurationError(f"one map takes up to {most}, so nothing was submitted; split it")
        if len(ids) % AT_ONCE == 0:
            yield Interval()
    values = {
        **{name: getattr(submission, name) for name in Submission.__slots__},
        **{name: f"{{{','.join(one)}}}" for name, one in (("ids", ids), ("starts", starts), ("sizes", sizes))},
        **dict(zip(("rule", "reason"), STARTING, strict=True)),
        **{"payloads": joined, "by": printable(submission.by, 200), "channel": WAKE},  # noqa: PIE800
    }
    rows = yield from query(Statement(_INSERT, values, is_frequent=True), after=[_REPLAN] if len(ids) > AT_ONCE else [])
    if not rows and submission.function is None:
        yield from catalog.refuse_unknown(submission.name)
    if not rows or not rows[0].fits:
        raise WrongArgument(_misfit(submission, rows[0] if rows else None))
    return ids if rows[0].is_new else []


def _misfit(submission: Submission, defined: Any) -> str:
    name, command = submission.name, f"{Command('task definitions apply')} --app {submission.module}"
    if defined is None:
        return f"the task {name} is not defined yet. Type: {command}"
    return (
        f"the task {name} is defined to run {defined.function or defined.run}, not this function of "
        f'{submission.module}. Give it another name with @task(name="…"), or replace the definition: {command}'
    )


def insert(connection: Connection, definition: Definition, payload: bytes, *, by: str, key: str | None = None) -> str:
    """`submit_one` on a scheduler's own connection."""
    steps = submit_one(Submission(definition.name, by, key), payload)
    return drive(steps, lambda step: execute(connection, listed(step)))


def new_id() -> str:
    """A UUID of version 7: random, and near those of the same time in an index. Nothing is ordered by it."""
    milliseconds = time.time_ns() // 1_000_000
    value = milliseconds << 80 | int.from_bytes(os.urandom(10))
    value = value & ~(0xF << 76) | 7 << 76
    return f"{value & ~(0x3 << 62) | 0x2 << 62:032x}"
