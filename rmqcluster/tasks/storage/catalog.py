"""Definitions in the database."""

import json
from collections.abc import Sequence
from dataclasses import fields
from datetime import UTC
from typing import Any, NoReturn

from rmqcluster.commands import Command
from rmqcluster.errors import WrongArgument
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.storage import compatibility
from rmqcluster.tasks.storage.compatibility import DEFINITIONS, query
from rmqcluster.tasks.storage.database import audit_line
from rmqcluster.tasks.storage.steps import Statement, Steps

_NAMED = f"select * from {DEFINITIONS} where name = any(%s)"  # noqa: S608 - made of constants
_WRITE = """
    insert into definition (name, content, next_run) values (%(name)s, %(content)s, %(next_run)s)
    on conflict (name) do update
    set content = excluded.content, version = definition.version + 1, changed_at = now(),
        next_run = case when %(keeps_run)s then definition.next_run else excluded.next_run end"""
_KEYS = frozenset(field.name for field in fields(Definition))


def of_row(row: Any) -> Definition:
    """Of a row of `DEFINITIONS`."""
    return Definition(row.name, **{key: value for key, value in row.content.items() if key in _KEYS})


def definition(name: str) -> Steps[Definition]:
    """Raises WrongArgument."""
    rows = yield from query(Statement(_NAMED, ([name],)))
    if not rows:
        yield from refuse_unknown(name)
    return of_row(rows[0])


def refuse_unknown(name: str) -> Steps[NoReturn]:
    rows = yield Statement("select name from definition order by name limit 20")
    known = ", ".join(row.name for row in rows) or f"none yet: {Command('task definitions apply')} FILE"
    raise WrongArgument(f"there is no task {name!r}; there are: {known}")


def differences(definitions: Sequence[Definition]) -> Steps[list[str]]:
    stored, lines = (yield from _stored(definitions)), []
    for one in definitions:
        if one.name not in stored:
            lines.append(f"{one.name}: new, runs {one.function or one.run}")
            continue
        before = of_row(stored[one.name]).content()
        changed = {key: value for key, value in one.content().items() if before[key] != value}
        lines += [f"{one.name}: {key} {before[key]!r} -> {value!r}" for key, value in changed.items()]
    return lines


def apply(definitions: Sequence[Definition], by: str) -> Steps[None]:
    """All of them or none. Raises OperationRefused for what the schedulers are too old for."""
    [server] = yield Statement(f"select now(), {compatibility.IS_EXTENDED} as is_extended")
    stored, statements = (yield from _stored(definitions)), []
    for one in definitions:
        row = stored.get(one.name)
        before = row and of_row(row)
        if before == one:
            continue
        # A run that is due stays due unless the schedule changes.
        keeps_run = before is not None and (before.schedule, before.time_zone) == (one.schedule, one.time_zone)
        values = {"name": one.name, "keeps_run": keeps_run, "next_run": one.next_run(server.now.astimezone(UTC))}
        statements.append(Statement(_WRITE, values | {"content": json.dumps(compatibility.first_content(one))}))
        if server.is_extended:
            switches = row.content.pop("switches", []) if row else []  # no key for the audit trail
            statements.append(compatibility.extension(one, before, switches))
        else:
            compatibility.refuse_later_keys(one)
        statements.append(audit_line(by, "definition", one.name, row and row.content, one.content()))
    if statements:
        yield statements


def enable(name: str, enabled: bool, by: str) -> Steps[None]:
    yield from definition(name)
    switch = Statement("update definition set enabled = %s where name = %s", (enabled, name))
    yield [switch, audit_line(by, "enabled" if enabled else "disabled", name)]


def _stored(definitions: Sequence[Definition]) -> Steps[dict[str, Any]]:
    rows = yield from query(Statement(_NAMED, ([one.name for one in definitions],)))
    return {row.name: row for row in rows}
