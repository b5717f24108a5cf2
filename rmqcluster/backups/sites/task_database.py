"""What the backup service does with the task database of a site that does not serve, or that gets another's tasks.

Applications submit tasks to PostgreSQL, so the brokers' gate does not stop them. A trigger does. Its error is that of a
server which takes no connections, so a Django project's tasks wait in its outbox. Every function raises
DatabaseUnavailable.
"""

import json
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Any

from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.tasks import HeldTasks
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.tasks.storage.database import Connection, dial, translated
from rmqcluster.tasks.storage.schema import OPEN_TO_SUBMISSIONS, SITE_TRIGGER, STARTING, WAKE

_FACTS = f"""select to_regclass('task') is not null as has_tasks,
    exists (select from pg_trigger where tgname = '{SITE_TRIGGER}' and tgrelid = to_regclass('task')) as is_closed"""  # noqa: S608 - made of constants
# Creating the trigger waits for the transactions that have submitted a task. A scheduled run is no application's.
_CLOSE = f"""
create or replace function {SITE_TRIGGER}() returns trigger language plpgsql as $$ begin
    raise 'this site does not serve; submit the task to the other one' using errcode = 'cannot_connect_now';
end $$;
create trigger {SITE_TRIGGER} before insert on task
    for each row when (new.submitted_by <> 'schedule') execute function {SITE_TRIGGER}()"""
# The new epoch deposes the leading scheduler, which then reads everything again.
_EMPTY = """update scheduler set leader = '', epoch = epoch + 1, until = '-infinity';
truncate task cascade; update definition set enabled = false"""
_COLUMNS = "id, definition, key, payload, priority, ready_at, deadline, submitted_at, submitted_by"
# A task without retries that has started must not start again.
_UNFINISHED = """select id::text from task join definition on name = task.definition
    where finished_at is null and cancel_by is null and submitted_by <> 'schedule'
        and (state <> 'running' or content->>'retries' is distinct from '0')"""
_ROWS = f"""with chosen as (select {_COLUMNS} from task where id = any(%s::uuid[]) order by number)
    select (select json_agg(chosen) from chosen) as task,
        (select json_agg(d) from definition d where name in (select definition from chosen)) as definition,
        (select json_agg(e) from definition_extension e where name in (select definition from chosen)) as extension"""  # noqa: S608
_ADD = f"""
with defined as (
    insert into definition select * from json_populate_recordset(null::definition, %(definition)s::json)
    on conflict do nothing returning name),
extended as (
    insert into definition_extension
    select * from json_populate_recordset(null::definition_extension, %(extension)s::json)
    where name in (table defined) on conflict do nothing),
made as (
    insert into task ({_COLUMNS}) select {_COLUMNS} from json_populate_recordset(null::task, %(task)s::json)
    on conflict do nothing returning id),
lines as (
    insert into history (task, attempt, after, rule, reason, actor)
    select id, 0, 'waiting', {STARTING[0]}, 'sent on by the replaced site', 'restore' from made)
select pg_notify('{WAKE}', '')"""  # noqa: S608
TaskRows = Mapping[str, Sequence[Any] | None]  # by table


def set_closed(address: str, *, is_closed: bool) -> bool:
    """Refuse or take new tasks from now on. Return False if there are no tables for tasks yet."""
    with _connected(address) as connection:
        [facts] = connection.execute(_FACTS).fetchall()
        if facts.has_tasks and facts.is_closed != is_closed:
            connection.execute(_CLOSE if is_closed else OPEN_TO_SUBMISSIONS)
        return bool(facts.has_tasks)


def empty(address: str) -> None:
    """Delete all tasks, and stop the schedules. A promotion replaces the whole database."""
    with _connected(address) as connection:
        if connection.execute(_FACTS).fetchall()[0].has_tasks:
            connection.execute(_EMPTY)


def unsent(address: str, point: Point | None) -> TaskRows:
    """Return the unfinished tasks that a point lacks, with their definitions."""
    with _connected(address) as connection:
        if not connection.execute(_FACTS).fetchall()[0].has_tasks:
            return {}
        ids = {row.id for row in connection.execute(_UNFINISHED)}
    ids.difference_update(_ids(point.tasks, point.tasks_reader()) if point and point.tasks and ids else ())
    with _connected(address) as connection:
        return dict(connection.execute(_ROWS, (list(ids),)).fetchall()[0]._asdict())


def add(address: str, rows: TaskRows) -> None:
    """Submit what `unsent` has returned at another site. A task that is here already stays as it is."""
    with _connected(address) as connection:
        connection.execute(_ADD, {name: json.dumps(found or []) for name, found in rows.items()})


def _ids(saved: HeldTasks, read: Callable[[Blob], bytes]) -> Iterator[str]:
    position = saved.columns["task"].index("id")
    for blob in sorted(blob for held in saved.stretches if held.table == "task" for _, blob in held.parts):
        for row in zlib.decompress(read(blob)).splitlines():
            yield row.split(b"\t", position + 1)[position].decode()


@contextmanager
def _connected(address: str) -> Iterator[Connection]:
    with closing(dial(address, "rmqcluster-site")) as connection, translated():
        connection.execute("set lock_timeout = '10s'")
        yield connection
