"""Unique keys, which keep a task from being submitted again only until the task that holds the key has ended.

A key is freed by the next submission and not by the scheduler, so this also works while a scheduler of an earlier
release leads. The functions that return `Steps` are generators, which yield SQL statements and are sent the rows (see
`steps`).
"""

from collections.abc import Mapping, Sequence

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.storage.compatibility import may_read
from rmqcluster.tasks.storage.steps import Statement, Steps

TABLE = "task_unique_key"
# Takes the key, as part of the statement in `submit` that inserts the task. It returns a row if the key was free.
TAKE = """
    insert into task_unique_key (task, definition, key)
    select (%(ids)s::uuid[])[1], name, %(unique_key)s from defined where fits on conflict do nothing returning true"""
HOLDER = """
    select id, payload from task_unique_key k join task on id = k.task
    where k.definition = %s and k.key = %s and is_held"""
# Removes some of the keys that are older than the given number of days, and whose tasks no longer exist. A
# foreign key could remove them too, but would keep a backup of an earlier release from replacing the table of
# tasks.
REMOVE_OLD = """
    delete from task_unique_key where task = any(array(
        select task from task_unique_key k
        where at < now() - %s * interval '1 day' and not exists (select from task where id = k.task)
        limit %s for update skip locked))"""
_FREE = """
    update task_unique_key k set is_held = false
    where definition = %s and key = %s and is_held
        and not exists (select from task where id = k.task and finished_at is null)"""
# A key that is no longer held does not prove that a later task exists, because a submission may free it and then
# fail.
_SUPERSEDED = """
    select task from (
        select k.task, number < max(number) over (partition by k.definition, k.key, sha256(payload)) as is_superseded
        from task_unique_key k join task on id = k.task
        where (k.definition, k.key) in (
            select definition, key from task_unique_key where task = any(%(ids)s::uuid[]) and not is_held)) as holders
    where is_superseded and task = any(%(ids)s::uuid[])"""
_IN_USE = """
    select k.definition, k.key from task_unique_key k join task on id = k.task
    where is_held and finished_at is null and k.key = any(%s)"""


def free_if_ended(name: str, key: str) -> Steps[None]:
    """Free the key of the definition `name`, if the task that holds it has ended.

    Raises OperationRefused if the database has no table for unique keys yet.
    """
    if not (yield from may_read(TABLE)):
        raise OperationRefused(
            "a unique key needs schedulers of 0.13 or later, and none has led this database yet; update them first"
        )
    yield Statement(_FREE, (name, key))


def of_tasks(ids: Sequence[str]) -> Steps[dict[str, str]]:
    """Return the unique key of each of these tasks that was submitted with one, by the task's id."""
    if not (yield from may_read(TABLE)):
        return {}
    rows = yield Statement("select task, key from task_unique_key where task = any(%s::uuid[])", (list(ids),))
    return {row.task.hex: row.key for row in rows}


def superseded(ids: Sequence[str]) -> Steps[set[str]]:
    """Return those of these tasks that were later submitted again with the same unique key and payload.

    What became of the later task does not matter.
    """
    rows = (yield Statement(_SUPERSEDED, {"ids": list(ids)})) if ids else []
    return {row.task.hex for row in rows}


def retry_obstacles(definitions: Mapping[str, str]) -> Steps[dict[str, str]]:
    """Return, by id, the code of the reason why a task's unique key keeps it from being retried now.

    `definitions` maps each task's id to its definition's name, in the order of the retries. Of several tasks with the
    same key, only the first can be retried.
    """
    if not (keys := (yield from of_tasks(list(definitions)))):
        return {}
    obstacles = dict.fromkeys((yield from superseded(list(keys))), "submitted_again")
    holders = yield Statement(_IN_USE, (list(set(keys.values())),))
    in_use = {(holder.definition, holder.key) for holder in holders}
    for task, name in definitions.items():
        if task in keys and task not in obstacles:
            if (name, keys[task]) in in_use:
                obstacles[task] = "key_in_use"
            in_use.add((name, keys[task]))
    return obstacles
