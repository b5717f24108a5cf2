"""Waits for tasks to end. A notification says which task to look up; only the table says what became of it."""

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
from rmqcluster.tasks.protocol.values import PREFIX
from rmqcluster.tasks.storage import records
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.schema import DEFINITIONS
from rmqcluster.tasks.storage.steps import Interval, Statement, Steps
from rmqcluster.tasks.subtasks import Look, watched

AT_ONCE = 500  # ids in one query
OUTAGE_SECONDS, AGAIN_SECONDS = 15.0, 0.25  # a wait that has begun outlasts a restart of PostgreSQL
# Between two looks at all tasks of a wait, and how much each task adds, which bounds the share of time spent on them.
POLL_SECONDS_MIN, POLL_SECONDS_MAX, POLL_SECONDS_EACH = 0.01, 1.0, 0.0001
LISTENING_SECONDS, LISTENING_SECONDS_EACH = 10.0, 0.002  # a restore or a removal sends no notification
MANY, COLLECT_SECONDS = 50, 0.02  # while so many are left, their ends are collected for one query

# A result is JSON if the definition had a function when the task was last offered.
# An extended one follows the annotations of `function`.
# `limit` makes each a lookup by index: a join may read the whole table for every few hundred ids.
_ENDED = f"""
    select wanted.id, definition, state, result, error, (
        select coalesce((
            select was_function from jsonb_to_recordset(content->'switches') as s (at timestamptz, was_function bool)
            where s.at > (select max(h.at) from history h where task = wanted.id and after = 'dispatched')
            order by s.at limit 1), content->>'function' <> '')
        from {DEFINITIONS} where name = t.definition) as is_function,
        case when substring(result for {len(PREFIX)}) = '{PREFIX.decode()}'::bytea then (
            select content->>'function' from {DEFINITIONS} where name = t.definition) end as function
    from unnest(%s::uuid[]) as wanted (id)
    left join lateral (select definition, state, result, error from task where id = wanted.id limit 1) as t on true
    where state is null or state not in ('waiting', 'dispatched', 'running')"""  # noqa: S608 - made of constants


class Board:
    """Who waits for which task, among all that share a listening connection. Safe across threads."""

    def __init__(self, make_event: Callable[[], Any]) -> None:
        self._make_event, self.is_listening = make_event, False
        self._lock = RLock()  # the garbage collector may end an abandoned wait at any point
        self._waits: set[TaskWait] = set()
        self._by_task: dict[str, tuple[TaskWait, ...]] = {}

    @contextmanager
    def wait(self, timeout: float | None) -> Iterator["TaskWait"]:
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
        with self._lock:
            self._by_task[task] = (*self._by_task.get(task, ()), wait)

    def forget(self, wait: "TaskWait", tasks: Iterable[str]) -> None:
        with self._lock:
            for task in tasks:
                if (waits := self._by_task.pop(task, (wait,))) != (wait,):
                    self._by_task[task] = tuple(one for one in waits if one is not wait)

    def hear(self, task: str) -> None:
        with self._lock:
            for wait in self._by_task.get(task, ()):
                wait.heard.append(task)
                wait.event.set()

    def set_listening(self, is_listening: bool) -> None:
        """Notifications may have been missed before or after, so everybody looks."""
        with self._lock:
            self.is_listening = is_listening
            for wait in tuple(self._waits):
                wait.may_have_missed = True
                wait.event.set()


class TaskWait:
    """One caller's wait for any number of tasks."""

    def __init__(self, board: Board, event: Any, timeout: float) -> None:
        if math.isnan(timeout):
            raise ValueError("the timeout is not a number")
        self._board, self.event, self._timeout = board, event, timeout
        self.pending: dict[str, None] = {}  # in the caller's order
        self.heard: list[str] = []
        self.may_have_missed = False
        self._due: list[str] = []  # to be looked up, from the end
        self._began_at = self._poll_at = time.monotonic()
        self._deadline, self._count = self._began_at + timeout, 0
        self._has_looked = self._is_last_look = False

    def begin(self, tasks: Iterable[str]) -> Steps[list[str]]:
        """Their whole ids, in order."""
        if isinstance(tasks, str):
            raise TypeError("give a list of ids; result() takes a single one")
        ids = []
        for given in tasks:
            task = records.digits_of(given)
            ids.append(task if len(task) == 32 else (yield from records.find(given, "id")).id.hex)
            if ids[-1] not in self.pending:
                self.pending[ids[-1]] = None
                self._board.watch(self, ids[-1])
            if len(ids) % AT_ONCE == 0:
                yield Interval()
        self._count = len(self.pending)
        return ids

    def more(self) -> Steps[list[Any]]:
        """The rows of some tasks that have ended. Raises StillRunning, and WrongArgument for one that is unknown."""
        with watched(self.pending, self._deadline) as look:
            return (yield from self._more(look))

    def _more(self, look: Look) -> Steps[list[Any]]:
        while True:
            if not self._due:
                yield from self._await_news(look)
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

    def _await_news(self, look: Look) -> Steps[None]:
        """Until some tasks are due to be looked up."""
        if self._is_last_look:
            raise (yield from self._still_running())
        if self._has_looked and len(self.pending) > MANY:
            yield Interval(COLLECT_SECONDS)
        if self._has_looked and not self._board.is_listening:
            yield Interval(0.0, self.event)  # starts the listener, also if the next poll is already due
        while True:
            self.event.clear()
            now = time.monotonic()
            heard = {self.heard.pop() for _ in range(len(self.heard))}  # the listener may append meanwhile
            if self.may_have_missed or now >= min(self._poll_at, self._deadline):
                self.may_have_missed, self._is_last_look = False, now >= self._deadline
                self._due, self._poll_at = list(reversed(self.pending)), now + self._poll_seconds(now)
            else:
                self._due = [task for task in heard if task in self.pending]
            if self._due:
                return
            wakes_at = min((yield from look()), self._poll_at, self._deadline)
            yield Interval(max(0.0, wakes_at - time.monotonic()), self.event)

    def _poll_seconds(self, now: float) -> float:
        if self._board.is_listening:
            return LISTENING_SECONDS + LISTENING_SECONDS_EACH * len(self.pending)
        backoff = min(POLL_SECONDS_MAX, max(POLL_SECONDS_MIN, (now - self._began_at) / 4))
        return backoff + POLL_SECONDS_EACH * len(self.pending)

    def _look_up(self, tasks: list[str]) -> Steps[list[Any]]:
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
        first, left, after = next(iter(self.pending)), len(self.pending), f"not ended after {self._timeout:g} s"
        why = yield from explain(first)
        many = f"{left} of {self._count} tasks {'has' if left == 1 else 'have'} {after}; task {first}"
        error = StillRunning(f"{many}: {why}" if self._count > 1 else f"task {first} has {after}: {why}")
        error.tasks = list(self.pending)
        return error


def outcome(board: Board, task: str, timeout: float | None) -> Steps[TaskOutcome]:
    with board.wait(timeout) as wait:
        yield from wait.begin([task])
        return outcome_of((yield from wait.more())[0])


def gather(board: Board, tasks: Iterable[str], timeout: float | None, return_exceptions: bool) -> Steps[list[Any]]:
    with board.wait(timeout) as wait:
        ids, results = (yield from wait.begin(tasks)), {}
        while wait.pending:
            results.update({row.id.hex: result_of(row, return_exceptions) for row in (yield from wait.more())})
    return [results[task] for task in ids]
