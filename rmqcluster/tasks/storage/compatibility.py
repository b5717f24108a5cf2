"""Shares the task database with schedulers of earlier releases, and reads one that only they have used.

Each piece names the newest release that needs it, and can go once an update from that release is no longer supported.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.errors import TablesMissing
from rmqcluster.tasks.storage.schema import CREATE_SIDE_TABLES as CREATE_SIDE_TABLES
from rmqcluster.tasks.storage.schema import DEFINITIONS as DEFINITIONS
from rmqcluster.tasks.storage.schema import SIDE_TABLES as SIDE_TABLES
from rmqcluster.tasks.storage.schema import WORKERS as WORKERS
from rmqcluster.tasks.storage.steps import Statement, Steps

if TYPE_CHECKING:
    from rmqcluster.tasks.definition import Definition

# For 8181eb3: it fails on any other key in `definition`. Every later key goes to the extension; never add one here.
FIRST_KEYS = (
    *("run", "priority", "tier", "memory_bytes", "cpu_seconds", "wall_seconds", "processes", "retries"),
    *("backoff_seconds", "schedule", "missed", "most_at_once", "most_per_minute"),
)
# For 8181eb3: what it offers in place of a task that it would start wrongly. No worker has it, so the task waits.
UNKNOWN_PROGRAM = "needs-a-newer-rmqcluster-scheduler"
PROGRAM = f"coalesce(nullif(content->>'run', '{UNKNOWN_PROGRAM}'), '')"
# For backups of 8181eb3, so for as long as those restore: its dump would leave the extensions of today in place.
BEFORE_RESTORE = "drop table if exists definition_extension;\n"
# For 8181eb3: a database that only it has used has no side tables. A query joins these in their place.
IS_EXTENDED = "to_regclass('definition_extension') is not null"
_EMPTY = {
    "definition_extension": "(select '' as name, 0 as version, null::jsonb as content limit 0)",
    "worker_extension": """(select '' as id, false as takes_direct_offers, null::text[] as functions,
        null::text[] as secrets, false as draining, now() as seen_at limit 0)""",
}
# `switches`: when it changed between an executable and a function, and which it was before. Results are read by that.
# `former_functions`: applications that were not restarted since a function moved still submit those.
_EXTEND = """
    insert into definition_extension as stored
    select name, version, %(later)s::jsonb || jsonb_build_object('switches', %(switches)s::jsonb
        || case when %(was_function)s <> %(is_function)s then jsonb_build_array(
            jsonb_build_object('at', clock_timestamp(), 'was_function', %(was_function)s)) else '[]' end)
    from definition where name = %(name)s
    on conflict (name) do update set version = excluded.version, content = excluded.content || jsonb_build_object(
        'former_functions', coalesce(stored.content->'former_functions', '[]') - %(former)s::text
            || to_jsonb(%(former)s::text))"""


def query(statement: Statement, *, after: Sequence[Statement] = ()) -> Steps[list[Any]]:
    """Its rows. Joined extensions that no scheduler has created yet count as empty."""
    rows: list[Any]
    try:
        rows = yield [*after, statement]
    except TablesMissing:
        text = statement.text
        for table, empty in _EMPTY.items():
            text = text.replace(f"join {table} ", f"join {empty} ")
        if text == statement.text:
            raise
        rows = yield [*after, replace(statement, text=text)]
    return rows


def may_read(table: str) -> Steps[bool]:
    """For 57ade795: its schedulers neither create the later side tables nor grant rights on them."""
    [row] = yield Statement("select has_table_privilege(to_regclass(%s), 'select') as may_read", (table,))
    return bool(row.may_read)


def first_content(definition: "Definition") -> dict[str, Any]:
    """What `definition` holds of it. With `most_at_once` below 0, 8181eb3 offers no more of its tasks."""
    content = {key: getattr(definition, key) for key in FIRST_KEYS}
    return content if definition.needs is None else content | {"run": UNKNOWN_PROGRAM, "most_at_once": -1}


def extension(definition: "Definition", before: "Definition | None", switches: object) -> Statement:
    """Stores the rest, and the true values of what `first_content` may hide. `switches` are those stored so far."""
    later = _later_content(definition) | {"run": definition.run, "most_at_once": definition.most_at_once}
    was_function = bool((before or definition).function)
    values = {"name": definition.name, "later": json.dumps(later), "switches": json.dumps(switches)}
    values["former"] = (before or definition).function
    return Statement(_EXTEND, values | {"was_function": was_function, "is_function": bool(definition.function)})


def refuse_later_keys(definition: "Definition") -> None:
    """For a database without extensions. Raises OperationRefused."""
    defaults = type(definition)(definition.name).content()
    if used := [key for key, value in _later_content(definition).items() if value != defaults[key]]:
        raise OperationRefused(
            f"[{definition.name}] {', '.join(used)}: only schedulers of an earlier release have used this database; "
            "update the schedulers, then apply again"
        )


def _later_content(definition: "Definition") -> dict[str, Any]:
    return {key: value for key, value in definition.content().items() if key not in FIRST_KEYS}
