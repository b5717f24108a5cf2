"""Deletes a task definition.

Its row stays, disabled and marked as deleted, because its tasks refer to it and it says how to decode their results.
The functions that return `Steps` are generators, which yield SQL statements and are sent the rows (see `steps`).
"""

from psycopg.errors import LockNotAvailable

from rmqcluster.base.commands import Command
from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage import catalog
from rmqcluster.tasks.storage.compatibility import IS_EXTENDED
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.steps import Interval, Statement, Steps

TRIES = 20
AGAIN_SECONDS = 0.25  # the pause between two tries

# These are two counts, so that each can use one of the partial indexes of unfinished tasks.
_UNFINISHED = """(
    (select count(*) from task where definition = %(name)s and state = 'waiting')
    + (select count(*) from task where definition = %(name)s and state in ('dispatched', 'running')))"""
# With this lock, a submission has either committed before the deletion, or reads the definition after it. A lock
# on the definition's row would stop a submission only at the foreign key, when it has already read the
# definition. The leading scheduler has to wait behind this lock, so each try gives up quickly.
_LOCK = Statement("set local lock_timeout = '200ms'; lock table task in share mode")
# While a scheduler leads, this deletes nothing if a scheduled run is due within a second, because the leader may
# already have read the definition.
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
    """Return the error that says why the definition cannot be deleted now, or None if `delete` may try.

    Raises WrongArgument if there is no such definition.
    """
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
    """Delete the definition, and try again for some seconds while a task of it may be being submitted.

    Raises WrongArgument if there is no such definition, and OperationRefused if it cannot be deleted.
    """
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
