"""Waits for tasks to end, for both `Tasks` and `AsyncTasks`.

The scheduler sends a PostgreSQL notification when a task ends. That only says which task to look up; the table alone
says what became of it. Waits also poll, rarely while notifications arrive and often while they do not. The functions
that return `Steps` yield SQL statements and pauses for a pool to carry out (see `storage.steps`).
"""

import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from threading import RLock
from typing import Any

from rmqcluster.errors import WrongArgument
from rmqcluster.tasks.errors import DatabaseUnavailable, StillRunning
from rmqcluster.tasks.explanation import explain
from rmqcluster.tasks.outcomes import TaskOutcome, outcome_of, result_of
from rmqcluster.tasks.protocol.values import EXACT_PREFIX, PREFIX
from rmqcluster.tasks.storage import records
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.steps import Interval, Statement, Steps
from rmqcluster.tasks.subtasks import Look, watched

AT_ONCE = 500  # the most ids in one query
OUTAGE_SECONDS = 15.0  # how long a failed query is retried, so that a wait outlasts a restart of PostgreSQL
AGAIN_SECONDS = 0.25  # the pause between those tries
# Without notifications, the pause between two polls grows from the minimum to the maximum. Each pending task adds
# a little, which bounds the share of time that is spent on polling.
POLL_SECONDS_MIN = 0.01
POLL_SECONDS_MAX = 1.0
POLL_SECONDS_EACH = 0.0001
# The same pause with notifications. Polling is still needed, because a restore or the removal of a task sends none.
LISTENING_SECONDS = 10.0
LISTENING_SECONDS_EACH = 0.002
# While more than `MANY` tasks are pending, notifications are collected for a moment, so that one query covers them.
MANY = 50
COLLECT_SECONDS = 0.02

# Selects those of the given tasks that have ended, and those that do not exist, whose state is null.
# `is_function` says that the result is JSON, which it is if the definition had a function when the task was last
# offered. `function` is selected only for a result in the extended form, which is decoded by that function's
# annotation.
# `limit 1` forces a lookup by index for each id; a plain join may read the whole table for every few hundred ids.
_ENDED = f"""
    select wanted.id, definition, state, result, error, (
        select coalesce((
            select was_function from jsonb_to_recordset(content->'switches') as s (at timestamptz, was_function bool)
            where s.at > (select max(h.at) from history h where task = wanted.id and after = 'dispatched')
            order by s.at limit 1), content->>'function' <> '')
        from {DEFINITIONS} where name = t.definition) as is_function,
        case when substring(result for {len(PREFIX)}) in ('{PREFIX.decode()}', '{EXACT_PREFIX.decode()}') then (
            select content->>'function' from {DEFINITIONS} where name = t.definition) end as function
    from unnest(%s::uuid[]) as wanted (id)
    left join lateral (select definition, state, result, error from task where id = wanted.id limit 1) as t on true
    where state is null or state not in ('waiting', 'dispatched', 'running')"""  # noqa: S608 - made of constants


class Board:
    """Routes the notifications of one listening connection to the waits for those tasks. It is safe across threads."""

    def __init__(self, make_event: Callable[[], Any]) -> None:
        """Create a board. `make_event` is the `Event` class of threading or of asyncio, with which waits are woken."""
        self._make_event = make_event
        self.is_listening = False
        self._lock = RLock()  # It is reentrant, because the garbage collector may end an abandoned wait at any point.
        self._waits: set[TaskWait] = set()
        self._by_task: dict[str, tuple[TaskWait, ...]] = {}

    @contextmanager
    def wait(self, timeout: float | None) -> Iterator["TaskWait"]:
        """Provide a new wait, which is registered with this board for the duration of the block."""
        wait = TaskWait(self, self._make_event(), math.inf if timeout is None else timeout)
        with self._lock:
            self._waits.add(wait)
        try:
            yield wait
        finally:
            self.forget(wait, wait.pending)
            with self._lock:
                self._waits.remove(wait)

    def watch(self, wait: "TaskWait", task: str) -> None:
        """Have the wait woken when a notification about this task arrives."""
        with self._lock:
            self._by_task[task] = (*self._by_task.get(task, ()), wait)

    def forget(self, wait: "TaskWait", tasks: Iterable[str]) -> None:
        """Stop waking the wait for these tasks."""
        with self._lock:
            for task in tasks:
                if (waits := self._by_task.pop(task, (wait,))) != (wait,):
                    self._by_task[task] = tuple(other for other in waits if other is not wait)

    def hear(self, task: str) -> None:
        """Wake the waits for a task whose end has been notified."""
        with self._lock:
            for wait in self._by_task.get(task, ()):
                wait.heard.append(task)
                wait.event.set()

    def set_listening(self, is_listening: bool) -> None:
        """Record that the listener has started or stopped, and make every wait poll, as it may have missed an end."""
        with self._lock:
            self.is_listening = is_listening
            for wait in tuple(self._waits):
                wait.may_have_missed = True
                wait.event.set()


class TaskWait:
    """One caller's wait for any number of tasks. Call `begin`, and then `more` for as long as some are `pending`."""

    def __init__(self, board: Board, event: Any, timeout: float) -> None:
        if math.isnan(timeout):
            raise ValueError("the timeout is not a number")
        self._board = board
        self.event = event
        self._timeout = timeout
        self.pending: dict[str, None] = {}  # the ids of the tasks that have not ended, in the caller's order
        self.heard: list[str] = []  # ids from notifications that have not been handled yet
        self.may_have_missed = False
        self._due: list[str] = []  # ids to look up, which are taken from the end of the list
        self._began_at = self._poll_at = time.monotonic()
        self._deadline = self._began_at + timeout
        self._count = 0  # how many tasks were pending at the beginning
        self._has_looked = False  # a query has succeeded
        self._is_last_look = False  # the timeout has passed, and all tasks are looked up one last time

    def begin(self, tasks: Iterable[str]) -> Steps[list[str]]:
        """Start watching these tasks, and return their full ids in order. An id may be given by its beginning."""
        if isinstance(tasks, str):
            raise TypeError("give a list of ids; result() takes a single one")
        ids = []
        for id_or_prefix in tasks:
            digits = records.digits_of(id_or_prefix)
            ids.append(digits if len(digits) == 32 else (yield from records.find(id_or_prefix, "id")).id.hex)
            if ids[-1] not in self.pending:
                self.pending[ids[-1]] = None
                self._board.watch(self, ids[-1])
            if len(ids) % AT_ONCE == 0:
                yield Interval()  # lets an event loop do other work
        self._count = len(self.pending)
        return ids

    def more(self) -> Steps[list[Any]]:
        """Wait until at least one more task has ended, and return the rows of those that were found.

        Raises StillRunning at the timeout, and WrongArgument for a task that does not exist. Inside a task, it may
        raise Deadlock before the timeout (see `subtasks`).
        """
        with watched(self.pending, self._deadline) as check_deadlock:
            return (yield from self._more(check_deadlock))

    def _more(self, check_deadlock: Look) -> Steps[list[Any]]:
        """Alternate between waiting for news and looking tasks up, until some have ended."""
        while True:
            if not self._due:
                yield from self._await_news(check_deadlock)
            rows = yield from self._look_up(self._due[-AT_ONCE:][::-1])
            del self._due[-AT_ONCE:]
            for row in rows:
                if row.state is None:
                    advice = "one that was submitted in a transaction exists once that has committed"
                    raise WrongArgument(f"no task begins with {row.id.hex}; {advice}")
                del self.pending[row.id.hex]
            if rows:
                self._board.forget(self, (row.id.hex for row in rows))
                return rows

    def _await_news(self, check_deadlock: Look) -> Steps[None]:
        """Wait for a notification or the next poll, and put the tasks that should be looked up into `_due`.

        Raises StillRunning if the last lookup, at the timeout, has already been made.
        """
        if self._is_last_look:
            raise (yield from self._still_running())
        if self._has_looked and len(self.pending) > MANY:
            yield Interval(COLLECT_SECONDS)
        if self._has_looked and not self._board.is_listening:
            yield Interval(0.0, self.event)  # this starts the listener, even if the next poll is already due
        while True:
            self.event.clear()
            now = time.monotonic()
            heard = {self.heard.pop() for _ in range(len(self.heard))}  # the listener may append meanwhile
            if self.may_have_missed or now >= min(self._poll_at, self._deadline):
                self.may_have_missed = False
                self._is_last_look = now >= self._deadline
                self._due = list(reversed(self.pending))
                self._poll_at = now + self._poll_seconds(now)
            else:
                self._due = [task for task in heard if task in self.pending]
            if self._due:
                return
            wakes_at = min((yield from check_deadlock()), self._poll_at, self._deadline)
            yield Interval(max(0.0, wakes_at - time.monotonic()), self.event)

    def _poll_seconds(self, now: float) -> float:
        """Return the pause until all pending tasks are polled again."""
        if self._board.is_listening:
            return LISTENING_SECONDS + LISTENING_SECONDS_EACH * len(self.pending)
        backoff = min(POLL_SECONDS_MAX, max(POLL_SECONDS_MIN, (now - self._began_at) / 4))
        return backoff + POLL_SECONDS_EACH * len(self.pending)

    def _look_up(self, tasks: list[str]) -> Steps[list[Any]]:
        """Return the rows of those tasks that have ended or do not exist.

        Once one query of this wait has succeeded, an outage of PostgreSQL is ridden out for a while.
        """
        give_up_at = min(self._deadline, time.monotonic() + OUTAGE_SECONDS)
        while True:
            try:
                rows = yield from query(Statement(_ENDED, (f"{{{','.join(tasks)}}}",)))
            except DatabaseUnavailable:
                if not self._has_looked or time.monotonic() >= give_up_at:
                    raise
                yield Interval(AGAIN_SECONDS)
            else:
                self._has_looked = True
                return rows

    def _still_running(self) -> Steps[StillRunning]:
        """Build the error for a timeout, which explains what the first pending task is waiting for."""
        first = next(iter(self.pending))
        remaining = len(self.pending)
        not_ended = f"not ended after {self._timeout:g} s"
        reason = yield from explain(first)
        summary = f"{remaining} of {self._count} tasks {'has' if remaining == 1 else 'have'} {not_ended}; task {first}"
        error = StillRunning(f"{summary}: {reason}" if self._count > 1 else f"task {first} has {not_ended}: {reason}")
        error.tasks = list(self.pending)
        return error


def outcome(board: Board, task: str, timeout: float | None) -> Steps[TaskOutcome]:
    """Wait for one task to end, and return its outcome."""
    with board.wait(timeout) as wait:
        yield from wait.begin([task])
        return outcome_of((yield from wait.more())[0])


def gather(board: Board, tasks: Iterable[str], timeout: float | None, return_exceptions: bool) -> Steps[list[Any]]:
    """Wait for all the tasks to end, and return their results in the order given.

    Without `return_exceptions`, raises TaskFailed as soon as one has ended without success.
    """
    with board.wait(timeout) as wait:
        ids = yield from wait.begin(tasks)
        results = {}
        while wait.pending:
            results.update({row.id.hex: result_of(row, return_exceptions) for row in (yield from wait.more())})
    return [results[task] for task in ids]
