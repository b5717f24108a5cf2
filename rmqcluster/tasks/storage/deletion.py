"""Deletes a definition. Its row stays, marked and disabled: tasks refer to it, and their results are read by it."""

from psycopg.errors import LockNotAvailable

from rmqcluster.base.commands import Command
from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage import catalog
from rmqcluster.tasks.storage.compatibility import IS_EXTENDED
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.steps import Interval, Statement, Steps

TRIES, AGAIN_SECONDS = 20, 0.25

# Two counts, so that each has an index of tasks that have not ended.
_UNFINISHED = """(
    (select count(*) from task where definition = %(name)s and state = 'waiting')
    + (select count(*) from task where definition = %(name)s and state in ('dispatched', 'running')))"""
# A submission has either committed before this lock, or reads the definition after it. A lock on the definition's row
# would stop it only at the foreign key, after it has read. The leader waits behind this one, so each try is short.
_LOCK = Statement("set local lock_timeout = '200ms'; lock table task in share mode")
# Not while a scheduled run is due: the leader may have read the definition already.
_DELETE = f"""
    with before as (select * from {DEFINITIONS} where name = %(name)s and {catalog.IS_DEFINED}),
    deleted as (
        update definition d set version = d.version + 1, enabled = false, next_run = null, changed_at = now()
        from before where (d.name, d.version) = (before.name, before.version) and {_UNFINISHED} = 0
            and not exists (
                select from scheduler
                where until > now() and d.enabled and d.next_run < clock_timestamp() + interval '1 second')
        returning d.name, d.version, before.content - 'projects' as content),
    marked as (
        insert into definition_extension select name, version, content || '{{"deleted": true}}' from deleted
        on conflict (name) do update set version = excluded.version, content = excluded.content)
    insert into audit (actor, what, subject, before)
    select %(by)s, 'deleted', name, content - 'switches' from deleted returning subject"""  # noqa: S608


def blocker(name: str) -> Steps[OperationRefused | None]:
    """Why it cannot be deleted now. Raises WrongArgument."""
    yield from catalog.definition(name)
    [facts] = yield Statement(f"select {_UNFINISHED} as unfinished, {IS_EXTENDED} as is_extended", {"name": name})
    if not facts.is_extended:
        return OperationRefused("only schedulers of an earlier release have used this database; update them first")
    if facts.unfinished:
        return OperationRefused(
            f"{name} cannot be deleted: {facts.unfinished} of its tasks {'has' if facts.unfinished == 1 else 'have'} "
            f"not ended. Wait, or type:  {Command.naming('task cancel', name=name)}"
        )
    return None


def delete(name: str, by: str) -> Steps[None]:
    """Raises WrongArgument and OperationRefused."""
    for _ in range(TRIES):
        if refusal := (yield from blocker(name)):
            raise refusal
        try:
            if (yield [_LOCK, Statement(_DELETE, {"name": name, "by": by})]):
                return
        except DatabaseUnavailable as error:
            if not isinstance(error.__cause__, LockNotAvailable):
                raise
        yield Interval(AGAIN_SECONDS)
    raise OperationRefused(
        f"{name} was not deleted: an open transaction or its schedule may be submitting a task. Try again later"
    )
