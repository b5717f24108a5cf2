"""The stored form of task definitions, and what reads a task database or a backup that lacks some side tables.

The table `definition` holds only the settings that release 0.1.0 knew. All later ones are in the side table
`definition_extension`, a definition's *extension* (see `schema`).

Each piece here names the release whose stored format it concerns. The functions that return `Steps` are generators,
which yield SQL statements and are sent the rows (see `steps`).
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.errors import TablesMissing
from rmqcluster.tasks.storage.steps import Statement, Steps

if TYPE_CHECKING:
    from rmqcluster.tasks.definition import Definition

# Stored format: the keys in the table `definition`. Never add a key here; it belongs in the extension.
FIRST_KEYS = (
    *("run", "priority", "tier", "memory_bytes", "cpu_seconds", "wall_seconds", "processes", "retries"),
    *("backoff_seconds", "schedule", "missed", "most_at_once", "most_per_minute"),
)
# Stored format: releases up to 0.19.0 put this executable, and a `most_at_once` of -1, into the table `definition` for
# a task that 0.1.0 could not run. `PROGRAM` is SQL for a definition's executable without this placeholder.
UNKNOWN_PROGRAM = "needs-a-newer-rmqcluster-scheduler"
PROGRAM = f"coalesce(nullif(content->>'run', '{UNKNOWN_PROGRAM}'), '')"
# For backups of 0.1.0, as long as those can be restored. Their dump does not have this table, so restoring it
# would leave the current extensions in place.
BEFORE_RESTORE = "drop table if exists definition_extension;\n"
# Stored format: a database of 0.1.0 has no side tables until a scheduler starts. `query` then joins these empty
# relations instead.
IS_EXTENDED = "to_regclass('definition_extension') is not null"
_EMPTY = {
    "definition_extension": "(select '' as name, 0 as version, null::jsonb as content limit 0)",
    "worker_extension": """(select '' as id, false as takes_direct_offers, null::text[] as functions,
        null::text[] as secrets, false as draining, now() as seen_at limit 0)""",
}
# Stores an extension, and gives it two keys besides the settings.
# `switches` lists when the definition changed between an executable and a function, and which it was before. That
# decides whether an earlier task's result is read as bytes or as JSON.
# `former_functions` lists the functions that it has had. Applications that have not been restarted since a function
# moved still submit those.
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
    """Run the statement and return its rows. The statements in `after` run first, in the same transaction.

    If it joins one of the two tables in `_EMPTY`, and no scheduler has created those yet, they count as empty. Any
    other missing table raises TablesMissing.
    """
    try:
        rows: list[Any] = yield [*after, statement]
    except TablesMissing:
        text = statement.text
        for table, empty in _EMPTY.items():
            text = text.replace(f"join {table} ", f"join {empty} ")
        if text == statement.text:
            raise
        rows = yield [*after, replace(statement, text=text)]
    return rows


def may_read(table: str) -> Steps[bool]:
    """Tell whether the table exists and this role may read it.

    Stored format: a database of 0.7.0 lacks the later side tables, and the rights on them, until a scheduler starts.
    """
    [row] = yield Statement("select has_table_privilege(to_regclass(%s), 'select') as may_read", (table,))
    return bool(row.may_read)


def first_content(definition: "Definition") -> dict[str, Any]:
    """Return the settings that go into the table `definition`."""
    return {key: getattr(definition, key) for key in FIRST_KEYS}


def extension(definition: "Definition", before: "Definition | None", switches: object) -> Statement:
    """Return the statement that stores a definition's extension.

    That has the later settings, and the true values of the two for which a stored row may have placeholders. `before`
    is the definition that was stored until now, and `switches` is the list of that name in its extension.
    """
    later = _later_content(definition) | {"run": definition.run, "most_at_once": definition.most_at_once}
    was_function = bool((before or definition).function)
    values = {"name": definition.name, "later": json.dumps(later), "switches": json.dumps(switches)}
    values["former"] = (before or definition).function
    return Statement(_EXTEND, values | {"was_function": was_function, "is_function": bool(definition.function)})


def refuse_later_keys(definition: "Definition") -> None:
    """Raise OperationRefused if the definition uses a setting that a database without extensions cannot store."""
    defaults = type(definition)(definition.name).content()
    if keys := [key for key, value in _later_content(definition).items() if value != defaults[key]]:
        raise OperationRefused(
            f"[{definition.name}] {', '.join(keys)}: only schedulers of an earlier release have used this database; "
            "update the schedulers, then apply again"
        )


def _later_content(definition: "Definition") -> dict[str, Any]:
    return {key: value for key, value in definition.content().items() if key not in FIRST_KEYS}
