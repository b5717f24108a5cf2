"""The SQL that holds tasks for the operator after a restore, and releases them.

A backup cannot tell which of its unfinished tasks ran after it was taken. Those with `retries = 0` must not start
twice, so they are *held*: they wait with the `ready_at` `HELD_UNTIL`, which schedulers of every release respect. The
side table `task_hold` keeps the time that each had before.

This module needs no database driver, because the host that restores a backup may have none.
"""

from rmqcluster.tasks.protocol.queues import PRIORITIES
from rmqcluster.tasks.storage.schema import DEFINITIONS, STARTING

HELD_UNTIL = "'9999-12-30Z'::timestamptz"  # later than any time that can be submitted
# A condition on a row of `task`. It lists the priorities so that the index of waiting tasks can be used.
IS_HELD = f"state = 'waiting' and priority in {tuple(PRIORITIES)} and ready_at = {HELD_UNTIL} and cancel_by is null"
# A scheduled run that has become due since the backup may have run too. It is submitted here, under the key and with
# the payload that the leader would give it, so that it is held with the others. Its id has the form of `task_ids`.
_SUBMIT_DUE_RUNS = f"""
with made as (
    insert into task (id, definition, key, payload, priority, submitted_by)
    select overlay(overlay(overlay(md5(random()::text) placing '8' from 1) placing '8' from 13)
            placing '8000' from 17)::uuid,
        name, to_char(next_run at time zone 'UTC', 'YYYY-MM-DD"T"HH24:MI"Z"'),
        convert_to(coalesce(content->>'payload', ''), 'UTF8'), coalesce(content->>'priority', 'normal'), 'schedule'
    from {DEFINITIONS} where content->>'retries' = '0' and enabled and next_run <= now()
        and (content->>'missed' is distinct from 'skip' or next_run > now() - interval '1 minute')
    on conflict do nothing returning id)
insert into history (task, attempt, after, rule, reason, actor)
    select id, 0, 'waiting', {STARTING[0]}, '{STARTING[1]}', 'restore' from made;
"""  # noqa: S608 - made of constants
# Run at the end of a restore, when all unfinished tasks are waiting. The dump of an earlier release does not replace
# `task_hold`, so that may have rows of the database that was overwritten.
HOLD = f"""
{_SUBMIT_DUE_RUNS}
delete from task_hold h where not exists (select from task where id = h.task and {IS_HELD});
with held as (
    insert into task_hold
    select id, ready_at from task join definition on name = task.definition
    where state = 'waiting' and ready_at <> {HELD_UNTIL} and content->>'retries' = '0' returning task),
lines as (
    insert into history (task, attempt, before, after, rule, reason, actor)
    select id, attempt, 'waiting', 'waiting', 0, 'held: it may have run after the backup', 'restore'
    from task where id in (table held))
update task set ready_at = {HELD_UNTIL} where id in (table held);
"""  # noqa: S608
# Releases those of the tasks `ids` that are held, and counts them.
RELEASE = f"""
    with released as (
        update task set ready_at = coalesce((select h.ready_at from task_hold h where h.task = id), now())
        where id = any(%(ids)s::uuid[]) and {IS_HELD} returning id, attempt),
    forgotten as (delete from task_hold where task in (select id from released)),
    lines as (
        insert into history (task, attempt, before, after, rule, reason, actor)
        select id, attempt, 'waiting', 'waiting', 0, 'released', %(by)s::text from released)
    select count(*) as tasks, pg_notify(%(channel)s, '') from released"""  # noqa: S608
