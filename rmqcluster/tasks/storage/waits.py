"""Records which running task waits for which other tasks, and reads those records to find deadlocks.

The waiting task's own client writes its row in `task_wait`, and keeps refreshing it while the wait lasts (see
`subtasks`). A row's *token* changes whenever the task begins or ends a wait. The functions that return `Steps` are
generators, which yield SQL statements and are sent the rows (see `steps`).
"""

import os
from collections.abc import Collection

from rmqcluster.tasks.deadlocks import WaitingTask, WorkerSlots, deadlocked
from rmqcluster.tasks.model import Abilities
from rmqcluster.tasks.storage.catalog import of_row
from rmqcluster.tasks.storage.compatibility import may_read
from rmqcluster.tasks.storage.schema import DEFINITIONS, WORKERS
from rmqcluster.tasks.storage.steps import Statement, Steps

FRESH_SECONDS = 3.0  # a row that has not been refreshed for this long is ignored
AWAITED_MAX = 10_000  # the most awaited tasks in one row, as the table's constraint demands

_NOTE = """
    insert into task_wait (task, attempt, token, awaited, ends_at)
    values (%s, %s, %s, %s::uuid[], now() + %s * interval '1 second')
    on conflict (task) do update set attempt = excluded.attempt, token = excluded.token, awaited = excluded.awaited,
        ends_at = excluded.ends_at, seen_at = now(), is_ahead = false
    where task_wait.attempt <= excluded.attempt"""
_REPEAT = "update task_wait set seen_at = now() where task = %s and token = %s returning task"
_FRESH = f"""task_wait w join task t on (t.id, t.attempt, t.state) = (w.task, w.attempt, 'running')
    and w.seen_at > now() - interval '{FRESH_SECONDS} seconds'"""
_AWAITED = f"select w.awaited from {_FRESH} where w.task = %s"  # noqa: S608 - made of constants
# Selects the waits that only a free slot could end. A cancellation or a deadline ends a task without a slot, and
# with it the wait, so waits that involve one are left out.
_WAITING = f"""
    select t.id, t.definition, t.worker, w.token, w.ends_at, a.unstarted, a.running from {_FRESH},
        lateral (
            select array_agg(distinct definition) filter (where state <> 'running') as unstarted,
                array_agg(id) filter (where state = 'running') as running, count(*)
            from task where id = any(w.awaited) and finished_at is null and cancel_by is null and deadline is null) as a
    where t.cancel_by is null and a.count = cardinality(w.awaited)"""  # noqa: S608 - made of constants
# A worker that has been silent for less than a minute may come back, so its slots still count.
_WORKERS = f"""
    select id, tier, slots, functions, secrets, words from {WORKERS} left join worker_ability using (id, seen_at)
    where seen_at > now() - interval '1 minute' and draining is not true"""  # noqa: S608
# The leader runs this to move awaited tasks up to the place in line of the task that waits for them. Otherwise
# each slot that becomes free would go to an older task, which might then wait as well.
PUT_AHEAD = f"""
    with taken as (
        update task_wait set is_ahead = true where task = any(array(
            select w.task from {_FRESH} where not is_ahead limit 10 for update of w skip locked))
        returning task, awaited[1:1000]),
    behind as (
        select a.id, t.ready_at from taken join task t on t.id = taken.task join task a on a.id = any(awaited)
        where a.state in ('waiting', 'dispatched') and a.ready_at between t.ready_at and now()
        for no key update of a skip locked)
    update task set ready_at = behind.ready_at - interval '1 microsecond' from behind
    where task.id = behind.id"""  # noqa: S608


def new_token(slot: str) -> str:
    """Return a new token for a task in this slot.

    The token names the slot, because the table has no column for it.
    """
    return f"{slot}:{os.urandom(8).hex()}"


def note(task: str, attempt: int, token: str, awaited: Collection[str], seconds: float) -> Steps[None]:
    """Record that the attempt waits for these tasks, and that its first wait times out in `seconds`.

    If the row already has this token, it is only refreshed, so the ids are sent once for each token.
    """
    if not (yield Statement(_REPEAT, (task, token))):
        yield Statement(_NOTE, (task, attempt, token, f"{{{','.join(awaited)}}}", seconds))


def awaited_by(task: str) -> Steps[list[str]]:
    """Return the ids of the tasks that this task is waiting for now, or none if the table cannot be read."""
    rows = (yield Statement(_AWAITED, (task,))) if (yield from may_read("task_wait")) else []
    return [awaited.hex for row in rows for awaited in row.awaited]


def deadlock() -> Steps[list[WaitingTask]]:
    """Return the tasks that are blocking each other now, or none if the table cannot be read."""
    if not (yield from may_read("task_wait")) or not (rows := (yield Statement(_WAITING))):
        return []
    waiting = [
        WaitingTask(
            row.id.hex,
            row.definition,
            row.worker,
            frozenset(row.unstarted or ()),
            frozenset(task_id.hex for task_id in row.running or ()),
            row.ends_at.timestamp(),
            row.token,
            row.token.rpartition(":")[0],
        )
        for row in rows
    ]
    workers = [
        WorkerSlots(row.id, row.tier, row.slots, Abilities(*(frozenset(names or ()) for names in row[3:])))
        for row in (yield Statement(_WORKERS))
    ]
    names = list({name for task in waiting for name in (task.name, *task.unstarted)})
    definition_rows = yield Statement(f"select * from {DEFINITIONS} where name = any(%s)", (names,))  # noqa: S608
    return deadlocked(waiting, workers, {row.name: of_row(row) for row in definition_rows})
