"""Selects tasks by their definition's name, their state and their age, and cancels, retries or releases them.

Selecting and changing are separate, so that a command can show the numbers and ask first. An *obstacle* is the code of
a reason to leave a matching task out, like `already_retried`. The functions that return `Steps` are generators, which
yield SQL statements and are sent the rows (see `steps.py`).
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from rmqcluster.base.amounts import plural
from rmqcluster.base.text import printable
from rmqcluster.errors import OperationRefused, WrongArgument
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.model import State
from rmqcluster.tasks.storage import catalog, records, unique_keys
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.database import audit_line
from rmqcluster.tasks.storage.holds import IS_HELD, RELEASE
from rmqcluster.tasks.storage.records import HAS_DEFINITION, WAS_RETRIED
from rmqcluster.tasks.storage.schema import WAKE
from rmqcluster.tasks.storage.steps import Statement, Steps

AT_ONCE = 500  # tasks in one transaction; a retry copies up to 1 MiB for each
CANCELLABLE = (State.WAITING, State.DISPATCHED, State.RUNNING)
RETRYABLE = (State.FAILED, State.CANCELLED, State.EXPIRED)

_MATCHES = f"""
    (%(names)s::text[] is null or definition = any(%(names)s))
    and (%(states)s::text[] is null or state = any(%(states)s))
    and (not %(is_held)s or {IS_HELD})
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
# The subselect hides the states from the planner. With stale statistics, it could otherwise read the whole index
# of waiting tasks for each batch.
_CANCEL = """
    with marked as (
        update task set cancel_by = %(by)s
        where id = any(%(ids)s::uuid[]) and state = any((select %(states)s::text[])::text[]) and cancel_by is null
        returning id)
    select count(*) as tasks, pg_notify(%(channel)s, '') from marked"""
# This is the only kind of line that an application's role may add to the audit trail.
_AUDIT = "insert into audit (actor, what, subject) values (%s, 'cancelled', %s)"


@dataclass(frozen=True, slots=True)
class TaskFilter:
    """Criteria for selecting tasks. A task must match each one that is given; its age counts from its submission."""

    names: Sequence[str] = ()
    states: Sequence[str] = ()
    older_than: timedelta | None = None
    newer_than: timedelta | None = None
    is_held: bool = False  # only those that a restore has held; see `holds`

    @property
    def is_empty(self) -> bool:
        return not (self.names or self.states or self.is_held) and self.older_than is None and self.newer_than is None


@dataclass(frozen=True, slots=True)
class SelectedTasks:
    """The tasks that matched a filter at one moment.

    A task that is no longer in one of the `states` when the change is made is not changed.
    """

    ids: Sequence[str]  # in the order of their submission
    states: Sequence[str]
    counts: Mapping[tuple[str, str], int]  # how many were selected, by definition and state
    left_out: Mapping[str, int]  # how many matched but were left out, by the code of their obstacle


def newest(wanted: TaskFilter, limit: int) -> Steps[list[dict[str, Any]]]:
    """Return up to `limit` matching tasks, the newest first, each as a dict by column name."""
    values = yield from _checked_values(wanted)
    return (yield from records.rows(_NEWEST, values | {"limit": limit}))


def to_cancel(wanted: TaskFilter) -> Steps[SelectedTasks]:
    """Select the matching tasks that have not ended, leaving out those whose cancellation is already requested."""
    _check_states(wanted, CANCELLABLE, "cancelled")
    wanted = replace(wanted, states=wanted.states or CANCELLABLE)
    return _selected(wanted, (yield from _matching(wanted, _CANCEL_OBSTACLE)))


def to_retry(wanted: TaskFilter) -> Steps[SelectedTasks]:
    """Select the matching tasks that can be retried.

    By default these are the failed ones. Cancelled and expired tasks were meant not to run, so the filter has to name
    their state.
    """
    _check_states(wanted, RETRYABLE, "retried")
    wanted = replace(wanted, states=wanted.states or [State.FAILED])
    rows = yield from _matching(wanted, _RETRY_OBSTACLE)
    key_obstacles = yield from unique_keys.retry_obstacles(
        {row.id: row.definition for row in rows if row.obstacle is None}
    )
    return _selected(
        wanted, [row._replace(obstacle=key_obstacles[row.id]) if row.id in key_obstacles else row for row in rows]
    )


def to_release(wanted: TaskFilter) -> Steps[SelectedTasks]:
    """Select the matching tasks that a restore has held."""
    _check_states(wanted, [State.WAITING], "released")
    wanted = replace(wanted, is_held=True)
    return _selected(wanted, (yield from _matching(wanted, "null")))


def held(task: str) -> Steps[SelectedTasks]:
    """Select the task with this id, or this beginning of one. Raises OperationRefused unless a restore has held it."""
    row = yield from records.find(task, f"id, definition, state, {IS_HELD} as is_held")
    if not row.is_held:
        raise OperationRefused(f"task {row.id.hex} is not held, so it cannot be released; it is {row.state}")
    return SelectedTasks([row.id.hex], [row.state], {(row.definition, row.state): 1}, {})


def release(selected: SelectedTasks, by: str) -> Steps[int]:
    """Let those of the selected tasks run that are still held, and return how many those are."""

    def let_go(ids: Sequence[str]) -> Steps[int]:
        [row] = yield Statement(RELEASE, {"ids": list(ids), "by": printable(by, 200), "channel": WAKE})
        return int(row.tasks)

    if count := (yield from _change(selected.ids, let_go)):
        yield audit_line(by, "released", f"{count} {plural(count, 'task')}")
    return count


def cancel(selected: SelectedTasks, by: str) -> Steps[int]:
    """Mark the selected tasks as to be cancelled by the leader, and return how many were marked."""
    values = {"states": list(selected.states), "by": printable(by, 200), "channel": WAKE}

    def mark(ids: Sequence[str]) -> Steps[int]:
        [row] = yield Statement(_CANCEL, values | {"ids": list(ids)})
        return int(row.tasks)

    if count := (yield from _change(selected.ids, mark)):
        yield Statement(_AUDIT, (values["by"], f"{count} {plural(count, 'task')}"))
    return count


def retry(selected: SelectedTasks, by: str) -> Steps[int]:
    """Submit a copy of each selected task that has not been retried yet, and return how many were submitted."""
    return (yield from _change(selected.ids, lambda ids: records.first_retries(ids, by)))


def _check_states(wanted: TaskFilter, allowed: Sequence[State], verb: str) -> None:
    for state in wanted.states:
        if state not in allowed:
            raise WrongArgument(f"tasks in the state {state} cannot be {verb}; select one of {', '.join(allowed)}")


def _checked_values(wanted: TaskFilter) -> Steps[dict[str, Any]]:
    """Check the filter, and return it as the parameters of `_MATCHES`.

    Raises WrongArgument for a mistake that would otherwise look as if no task matched.
    """
    _check_states(wanted, list(State), "found")
    if wanted.older_than is not None and wanted.newer_than is not None and wanted.older_than >= wanted.newer_than:
        raise WrongArgument(f"no task is older than {wanted.older_than} and newer than {wanted.newer_than}; swap them")
    for name in wanted.names:
        yield from catalog.definition(printable(name), or_deleted=True)
    others = {"older_than": wanted.older_than, "newer_than": wanted.newer_than, "is_held": wanted.is_held}
    return {"names": list(wanted.names) or None, "states": list(map(str, wanted.states)) or None, **others}


def _matching(wanted: TaskFilter, obstacle: str) -> Steps[list[Any]]:
    """Return the rows of all matching tasks, with a column `obstacle` from the given SQL expression."""
    values = yield from _checked_values(wanted)
    return (yield from query(Statement(_SELECT.format(obstacle=obstacle), values)))


def _selected(wanted: TaskFilter, rows: Sequence[Any]) -> SelectedTasks:
    """Split the rows into those without an obstacle, which are selected, and the rest, and count both."""
    states = list(map(str, wanted.states))
    chosen = [row for row in rows if row.obstacle is None]
    counts = Counter((row.definition, row.state) for row in chosen)
    left_out = Counter(row.obstacle for row in rows if row.obstacle is not None)
    return SelectedTasks([row.id for row in chosen], states, dict(sorted(counts.items())), dict(left_out))


def _change(ids: Sequence[str], change: Callable[[Sequence[str]], Steps[int]]) -> Steps[int]:
    """Apply `change` to the ids in batches, and return how many tasks were changed.

    The transactions are kept short, so that the leader is not held up.
    """
    changed = 0
    for start in range(0, len(ids), AT_ONCE):
        try:
            changed += yield from change(ids[start : start + AT_ONCE])
        except DatabaseUnavailable as error:
            advice = f"{changed} of {len(ids)} tasks are done; it is safe to repeat this for the rest"
            raise DatabaseUnavailable(f"{error}. {advice}") from error
    return changed
