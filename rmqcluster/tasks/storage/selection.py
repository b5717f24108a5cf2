"""Selects tasks by name, state and age, and cancels or retries those that were selected."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.errors import WrongArgument
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.model import State
from rmqcluster.tasks.storage import catalog, records, unique_keys
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.records import HAS_DEFINITION, WAS_RETRIED
from rmqcluster.tasks.storage.schema import WAKE
from rmqcluster.tasks.storage.steps import Statement, Steps

AT_ONCE = 500  # tasks in one transaction; a retry copies up to 1 MiB for each
CANCELLABLE = (State.WAITING, State.DISPATCHED, State.RUNNING)
RETRYABLE = (State.FAILED, State.CANCELLED, State.EXPIRED)

_MATCHES = """
    (%(names)s::text[] is null or definition = any(%(names)s))
    and (%(states)s::text[] is null or state = any(%(states)s))
    and (%(older_than)s::interval is null or submitted_at < now() - %(older_than)s::interval)
    and (%(newer_than)s::interval is null or submitted_at >= now() - %(newer_than)s::interval)"""
_NEWEST = f"""
    select id, definition, state, priority, attempt, submitted_at, error from task
    where {_MATCHES} order by number desc limit %(limit)s"""  # noqa: S608 - made of constants
_SELECT = f"""
    select replace(id::text, '-', '') as id, definition, state, {{obstacle}} as obstacle from task
    where {_MATCHES} order by number"""  # noqa: S608
_CANCEL_OBSTACLE = "case when cancel_by is not null then 'already_cancelled' end"
_RETRY_OBSTACLE = f"""
    case when {WAS_RETRIED} then 'already_retried' when not {HAS_DEFINITION} then 'definition_deleted' end"""
# The subselect hides the states: with stale statistics, each batch could read the whole index of waiting tasks.
_CANCEL = """
    with marked as (
        update task set cancel_by = %(by)s
        where id = any(%(ids)s::uuid[]) and state = any((select %(states)s::text[])::text[]) and cancel_by is null
        returning id)
    select count(*) as tasks, pg_notify(%(channel)s, '') from marked"""
_AUDIT = "insert into audit (actor, what, subject) values (%s, 'cancelled', %s)"  # as an application's role may


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """A task has to match each part that is given. Its age counts from its submission."""

    names: Sequence[str] = ()
    states: Sequence[str] = ()
    older_than: timedelta | None = None
    newer_than: timedelta | None = None

    @property
    def is_empty(self) -> bool:
        return not (self.names or self.states) and self.older_than is None and self.newer_than is None


@dataclass(frozen=True, slots=True)
class SelectedTasks:
    """Those that matched at one moment. One that has left `states` by the time of the change is not changed."""

    ids: Sequence[str]  # in the order of their submission
    states: Sequence[str]
    counts: Mapping[tuple[str, str], int]  # by definition and state
    left_out: Mapping[str, int]  # by the code of the obstacle


def newest(wanted: TaskFilter, limit: int) -> Steps[list[dict[str, Any]]]:
    values = yield from _checked_values(wanted)
    return (yield from records.rows(_NEWEST, values | {"limit": limit}))


def to_cancel(wanted: TaskFilter) -> Steps[SelectedTasks]:
    _check_states(wanted, CANCELLABLE, "cancelled")
    wanted = replace(wanted, states=wanted.states or CANCELLABLE)
    return _selected(wanted, (yield from _matching(wanted, _CANCEL_OBSTACLE)))


def to_retry(wanted: TaskFilter) -> Steps[SelectedTasks]:
    """Cancelled and expired tasks were meant not to run, so their state has to be named."""
    _check_states(wanted, RETRYABLE, "retried")
    wanted = replace(wanted, states=wanted.states or [State.FAILED])
    rows = yield from _matching(wanted, _RETRY_OBSTACLE)
    of_keys = yield from unique_keys.retry_obstacles({row.id: row.definition for row in rows if row.obstacle is None})
    return _selected(wanted, [row._replace(obstacle=of_keys[row.id]) if row.id in of_keys else row for row in rows])


def cancel(selected: SelectedTasks, by: str) -> Steps[int]:
    values = {"states": list(selected.states), "by": printable(by, 200), "channel": WAKE}

    def mark(ids: Sequence[str]) -> Steps[int]:
        [row] = yield Statement(_CANCEL, values | {"ids": list(ids)})
        return int(row.tasks)

    if count := (yield from _change(selected.ids, mark)):
        yield Statement(_AUDIT, (values["by"], f"{count} task{'s' * (count != 1)}"))
    return count


def retry(selected: SelectedTasks, by: str) -> Steps[int]:
    return (yield from _change(selected.ids, lambda ids: records.first_retries(ids, by)))


def _check_states(wanted: TaskFilter, allowed: Sequence[State], verb: str) -> None:
    for state in wanted.states:
        if state not in allowed:
            raise WrongArgument(f"tasks in the state {state} cannot be {verb}; select one of {', '.join(allowed)}")


def _checked_values(wanted: TaskFilter) -> Steps[dict[str, Any]]:
    """Raises WrongArgument for a mistake that would otherwise read as "no task"."""
    _check_states(wanted, list(State), "found")
    if wanted.older_than is not None and wanted.newer_than is not None and wanted.older_than >= wanted.newer_than:
        raise WrongArgument(f"no task is older than {wanted.older_than} and newer than {wanted.newer_than}; swap them")
    for name in wanted.names:
        yield from catalog.definition(printable(name), or_deleted=True)
    ages = {"older_than": wanted.older_than, "newer_than": wanted.newer_than}
    return {"names": list(wanted.names) or None, "states": list(map(str, wanted.states)) or None, **ages}


def _matching(wanted: TaskFilter, obstacle: str) -> Steps[list[Any]]:
    values = yield from _checked_values(wanted)
    return (yield from query(Statement(_SELECT.format(obstacle=obstacle), values)))


def _selected(wanted: TaskFilter, rows: Sequence[Any]) -> SelectedTasks:
    states = list(map(str, wanted.states))
    chosen = [row for row in rows if row.obstacle is None]
    counts = Counter((row.definition, row.state) for row in chosen)
    left_out = Counter(row.obstacle for row in rows if row.obstacle is not None)
    return SelectedTasks([row.id for row in chosen], states, dict(sorted(counts.items())), dict(left_out))


def _change(ids: Sequence[str], change: Callable[[Sequence[str]], Steps[int]]) -> Steps[int]:
    """In short transactions, so that the leader goes on. Returns how many tasks it has changed."""
    changed = 0
    for start in range(0, len(ids), AT_ONCE):
        try:
            changed += yield from change(ids[start : start + AT_ONCE])
        except DatabaseUnavailable as error:
            advice = f"{changed} of {len(ids)} tasks are done; it is safe to repeat this for the rest"
            raise DatabaseUnavailable(f"{error}. {advice}") from error
    return changed
