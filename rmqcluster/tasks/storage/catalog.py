"""Reads and writes task definitions in the database.

The functions that return `Steps` are generators, which yield SQL statements and are sent the rows (see `steps`). In the
audit trail, `by` names who made a change.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import fields
from datetime import UTC, datetime
from typing import Any, NoReturn

from rmqcluster.base.commands import Command
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.storage import compatibility
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.database import audit_line
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.steps import Statement, Steps

# An SQL condition on a row of `DEFINITIONS`. A deleted definition keeps its row; see `deletion`.
IS_DEFINED = "not content ? 'deleted'"
_NAMES = f"select name from {DEFINITIONS} where {IS_DEFINED} order by name limit 20"  # noqa: S608 - made of constants
_NAMED = f"select * from {DEFINITIONS} where name = any(%s)"  # noqa: S608 - made of constants
_WRITE = """
    insert into definition (name, content, next_run) values (%(name)s, %(content)s, %(next_run)s)
    on conflict (name) do update
    set content = excluded.content, version = definition.version + 1, changed_at = now(),
        enabled = definition.enabled or %(was_deleted)s,
        next_run = case when %(keeps_run)s then definition.next_run else excluded.next_run end"""
_SET_PROJECTS = """
    update definition_extension set content = content || jsonb_build_object('projects', %s::text[]) where name = %s"""
_KEYS = frozenset(field.name for field in fields(Definition))


def of_row(row: Any) -> Definition:
    """Build a definition from a row of `DEFINITIONS`, ignoring stored keys that are not its fields."""
    return Definition(row.name, **{key: value for key, value in row.content.items() if key in _KEYS})


def projects_of(row: Any) -> frozenset[str] | None:
    """Return the projects that have deployed the definition in this row, or None if an earlier release applied it."""
    return frozenset(row.content["projects"]) if "projects" in row.content else None


def definition(name: str, *, or_deleted: bool = False) -> Steps[Definition]:
    """Return the definition with this name.

    Raises WrongArgument if there is none, or if it was deleted and `or_deleted` is not set.
    """
    rows = yield from query(Statement(_NAMED, ([name],)))
    if not rows:
        yield from refuse_unknown(name)
    if _is_deleted(rows[0]) and not or_deleted:
        raise WrongArgument(f"the definition {name} was deleted. To add it again:  {Command('task definitions apply')}")
    return of_row(rows[0])


def refuse_unknown(name: str) -> Steps[NoReturn]:
    """Raise the WrongArgument for a name that has no definition, which lists some of the names that exist."""
    rows = yield from query(Statement(_NAMES))
    names = ", ".join(row.name for row in rows) or f"none yet: {Command('task definitions apply')} FILE"
    raise WrongArgument(f"there is no task {name!r}; there are: {names}")


def differences(definitions: Sequence[Definition]) -> Steps[list[str]]:
    """Return a line for each of these definitions that is new, and for each setting that differs from the stored
    one.
    """
    stored = yield from _stored(definitions)
    lines = []
    for wanted in definitions:
        if wanted.name not in stored or _is_deleted(stored[wanted.name]):
            lines.append(f"{wanted.name}: new, runs {wanted.function or wanted.run}")
            continue
        before = of_row(stored[wanted.name]).content()
        changed = {key: value for key, value in wanted.content().items() if before[key] != value}
        lines += [f"{wanted.name}: {key} {before[key]!r} -> {value!r}" for key, value in changed.items()]
    return lines


def apply(
    definitions: Sequence[Definition], by: str, projects: Mapping[str, frozenset[str]] | None = None
) -> Steps[None]:
    """Store the definitions that are new or changed, all in one transaction.

    `projects` says, by name, which projects each definition belongs to. Without it, a definition that changes belongs
    to no project afterwards. Raises OperationRefused for settings that the database's schedulers are too old for.
    """
    [server] = yield Statement(f"select now(), {compatibility.IS_EXTENDED} as is_extended")
    stored = yield from _stored(definitions)
    statements = []
    for wanted in definitions:
        row = stored.get(wanted.name)
        before = row and of_row(row)
        owners = projects[wanted.name] if projects else frozenset()
        if before != wanted or _is_deleted(row):
            statements += _write_statements(wanted, row, server.now.astimezone(UTC), by)
        elif projects is None or owners == projects_of(row):
            continue
        if server.is_extended:
            statements.append(compatibility.extension(wanted, before, row.content.get("switches", []) if row else []))
            statements.append(Statement(_SET_PROJECTS, (sorted(owners), wanted.name)))
        else:
            compatibility.refuse_later_keys(wanted)
    if statements:
        yield statements


def _write_statements(wanted: Definition, row: Any, now: datetime, by: str) -> list[Statement]:
    """Return the statements that store a definition and record it in the audit trail. `row` is the stored one, or
    None.

    Raises ConfigurationError for a new schedule that is never due.
    """
    was_deleted = row is not None and _is_deleted(row)
    before = None if row is None or was_deleted else of_row(row)
    # A run that is due stays due unless the schedule changes.
    keeps_run = before is not None and (before.schedule, before.time_zone) == (wanted.schedule, wanted.time_zone)
    values = {"name": wanted.name, "keeps_run": keeps_run, "next_run": wanted.next_run(now), "was_deleted": was_deleted}
    if wanted.schedule and not keeps_run and values["next_run"] is None:
        raise ConfigurationError(f"[{wanted.name}] schedule: it is never due in {wanted.time_zone}; change it")
    content_before = before and {key: value for key, value in row.content.items() if key in _KEYS}
    return [
        Statement(_WRITE, values | {"content": json.dumps(compatibility.first_content(wanted))}),
        audit_line(by, "definition", wanted.name, content_before, wanted.content()),
    ]


def _is_deleted(row: Any) -> bool:
    return "deleted" in row.content


def enable(name: str, enabled: bool, by: str) -> Steps[None]:
    """Enable or disable a definition. Raises WrongArgument if there is none with this name."""
    yield from definition(name)
    switch = Statement("update definition set enabled = %s where name = %s", (enabled, name))
    yield [switch, audit_line(by, "enabled" if enabled else "disabled", name)]


def _stored(definitions: Sequence[Definition]) -> Steps[dict[str, Any]]:
    """Return the stored rows for these definitions by name, including those of deleted ones."""
    rows = yield from query(Statement(_NAMED, ([wanted.name for wanted in definitions],)))
    return {row.name: row for row in rows}
