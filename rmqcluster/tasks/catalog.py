"""Definitions in the database.

Schedulers and clients of earlier releases fail on a key of `content` that they do not know. So later keys stand in a
table of their own, and hold for one version of the definition: whoever changes it without knowing them ends them.
"""

import json
from dataclasses import fields
from datetime import datetime
from typing import Any

from rmqcluster.tasks.database import Connection
from rmqcluster.tasks.definition import Definition

LATER_KEYS = ("function", "environment", "secrets", "time_zone", "payload")
# What an earlier scheduler offers in place of a task that it would start wrongly. No worker has it, so the task waits.
UNKNOWN_PROGRAM = "needs-a-newer-rmqcluster-scheduler"
DEFINITIONS = """(
    select name, version, enabled, next_run, d.content || coalesce(e.content, '{}') as content
    from definition d left join definition_extension e using (name, version)) as definitions"""
_WRITE = """
    with written as (
        insert into definition (name, content, next_run) values (%(name)s, %(content)s, %(next_run)s)
        on conflict (name) do update
        set content = excluded.content, version = definition.version + 1, changed_at = now(),
            next_run = case when %(keeps_run)s then definition.next_run else excluded.next_run end
        returning name, version)
    insert into definition_extension select name, version, %(later)s from written
    on conflict (name) do update set version = excluded.version, content = excluded.content"""
_KEYS = frozenset(field.name for field in fields(Definition))


def of_row(row: Any) -> Definition:
    """Of a row of `DEFINITIONS`."""
    return Definition(row.name, **{key: value for key, value in row.content.items() if key in _KEYS})


def write(connection: Connection, definition: Definition, before: Definition | None, now: datetime) -> None:
    """Add it, or replace `before`. A run that is due stays due unless the schedule changes."""
    content = definition.content()
    later = {key: content.pop(key) for key in LATER_KEYS} | {"run": definition.run}
    if definition.needs is not None:
        content["run"] = UNKNOWN_PROGRAM
    keeps_run = before is not None and (before.schedule, before.time_zone) == (
        definition.schedule,
        definition.time_zone,
    )
    stored = {"content": json.dumps(content), "later": json.dumps(later), "next_run": definition.next_run(now)}
    connection.execute(_WRITE, {"name": definition.name, "keeps_run": keeps_run, **stored})
