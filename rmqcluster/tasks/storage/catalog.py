"""Definitions in the database.

Schedulers and clients of earlier releases fail on a key of `content` that they do not know. So later keys stand in a
table of their own, and hold for one version of the definition: whoever changes it without knowing them ends them.
"""

import json
from collections.abc import Sequence
from dataclasses import fields
from datetime import UTC, datetime
from typing import Any, NoReturn

from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.storage.database import audit_line
from rmqcluster.tasks.storage.steps import Statement, Steps, query

LATER_KEYS = ("function", "environment", "secrets", "time_zone", "payload")
# What an earlier scheduler offers in place of a task that it would start wrongly. No worker has it, so the task waits.
UNKNOWN_PROGRAM = "needs-a-newer-rmqcluster-scheduler"
DEFINITIONS = """(
    select name, version, enabled, next_run, d.content || coalesce(e.content, '{}') as content
    from definition d left join definition_extension e using (name, version)) as definitions"""
_NAMED = f"select * from {DEFINITIONS} where name = any(%s)"  # noqa: S608 - made of constants
_WRITE = """
    insert into definition (name, content, next_run) values (%(name)s, %(content)s, %(next_run)s)
    on conflict (name) do update
    set content = excluded.content, version = definition.version + 1, changed_at = now(),
        next_run = case when %(keeps_run)s then definition.next_run else excluded.next_run end"""
# `switches`: when it changed between an executable and a function, and which it was before. Results are read by that.
_EXTEND = """
    insert into definition_extension
    select name, version, %(later)s::jsonb || jsonb_build_object('switches', %(switches)s::jsonb
        || case when %(is_switch)s then jsonb_build_array(
            jsonb_build_object('at', clock_timestamp(), 'was_function', %(was_function)s)) else '[]' end)
    from definition where name = %(name)s
    on conflict (name) do update set version = excluded.version, content = excluded.content"""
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
    known = ", ".join(row.name for row in rows) or "none yet: rmqcluster task definitions apply FILE"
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
    [server] = yield Statement("select now(), to_regclass('definition_extension') is not null as is_extended")
    stored, statements = (yield from _stored(definitions)), []
    for one in definitions:
        row = stored.get(one.name)
        before = row and of_row(row)
        if before == one:
            continue
        if not server.is_extended:
            _refuse_later_keys(one)
        values = _values(one, before, server.now.astimezone(UTC))
        was_function = bool((before or one).function)
        values |= {"was_function": was_function, "is_switch": was_function != bool(one.function)}
        values["switches"] = json.dumps(row.content.pop("switches", []) if row else [])  # no key for the audit trail
        statements += [Statement(text, values) for text in ((_WRITE, _EXTEND) if server.is_extended else (_WRITE,))]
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


def _refuse_later_keys(one: Definition) -> None:
    plain = Definition(one.name)
    if used := [key for key in LATER_KEYS if getattr(one, key) != getattr(plain, key)]:
        raise OperationRefused(
            f"[{one.name}] {', '.join(used)}: only schedulers of an earlier release have used this database; "
            "update the schedulers, then apply again"
        )


def _values(one: Definition, before: Definition | None, now: datetime) -> dict[str, Any]:
    """A run that is due stays due unless the schedule changes."""
    content = one.content()
    later = {key: content.pop(key) for key in LATER_KEYS} | {"run": one.run, "most_at_once": one.most_at_once}
    if one.needs is not None:
        content |= {"run": UNKNOWN_PROGRAM, "most_at_once": -1}  # an earlier scheduler then offers no more of them
    keeps_run = before is not None and (before.schedule, before.time_zone) == (one.schedule, one.time_zone)
    stored = {"content": json.dumps(content), "later": json.dumps(later), "next_run": one.next_run(now)}
    return {"name": one.name, "keeps_run": keeps_run, **stored}
