"""Keys that a task holds only until it has ended.

The next submission frees a key, not the scheduler, so this also works while one of an earlier release leads.
"""

from collections.abc import Mapping, Sequence

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.storage.compatibility import may_read
from rmqcluster.tasks.storage.steps import Statement, Steps

TABLE = "task_unique_key"
# A part of the statement that inserts the task. It has a row if the key was free.
TAKE = """
    insert into task_unique_key (task, definition, key)
    select (%(ids)s::uuid[])[1], name, %(unique_key)s from defined where fits on conflict do nothing returning true"""
HOLDER = """
    select id, payload from task_unique_key k join task on id = k.task
    where k.definition = %s and k.key = %s and is_held"""
# A foreign key would keep a backup of an earlier release from replacing the table of tasks.
REMOVE_OLD = """
    delete from task_unique_key where task = any(array(
        select task from task_unique_key k
        where at < now() - %s * interval '1 day' and not exists (select from task where id = k.task)
        limit %s for update skip locked))"""
_FREE = """
    update task_unique_key k set is_held = false
    where definition = %s and key = %s and is_held
        and not exists (select from task where id = k.task and finished_at is null)"""
# `is_held` alone does not tell: a submission may free a key and then fail.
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
    """Raises OperationRefused for a database that has no such keys yet."""
    if not (yield from may_read(TABLE)):
        raise OperationRefused(
            "a unique key needs schedulers of 0.13 or later, and none has led this database yet; update them first"
        )
    yield Statement(_FREE, (name, key))


def of_tasks(ids: Sequence[str]) -> Steps[dict[str, str]]:
    """By id, for those that were submitted with one."""
    if not (yield from may_read(TABLE)):
        return {}
    rows = yield Statement("select task, key from task_unique_key where task = any(%s::uuid[])", (list(ids),))
    return {row.task.hex: row.key for row in rows}


def superseded(ids: Sequence[str]) -> Steps[set[str]]:
    """Of tasks with a key, those that were submitted again with that key and payload, whatever came of it."""
    rows = (yield Statement(_SUPERSEDED, {"ids": list(ids)})) if ids else []
    return {row.task.hex for row in rows}


def retry_obstacles(definitions: Mapping[str, str]) -> Steps[dict[str, str]]:
    """The code of what keeps each task from a retry now. `definitions` is by id, in the order of the retries."""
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
