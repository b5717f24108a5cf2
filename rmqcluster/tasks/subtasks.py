"""A wait inside a task: records it in the database, and ends it early if it is part of a deadlock."""

import math
import os
import threading
import time
import uuid
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from weakref import WeakValueDictionary

from rmqcluster.tasks.deadlocks import describe
from rmqcluster.tasks.errors import DatabaseUnavailable, Deadlock
from rmqcluster.tasks.protocol.control import SLOT_ID, current_task
from rmqcluster.tasks.storage import waits
from rmqcluster.tasks.storage.compatibility import may_read
from rmqcluster.tasks.storage.steps import Steps

REPEAT_SECONDS = 1.0  # also before the first note, so that a short wait costs nothing
CONFIRM_SECONDS = waits.FRESH_SECONDS + 0.5  # by then the row of a wait that was abandoned says nothing any more
TIMEOUT_SECONDS_MAX = 1e9  # stands for none
LOOK_SECONDS_EACH = 0.05  # between two looks, for each task in a deadlock: all of them read all rows

Look = Callable[[], Steps[float]]


class _WaitsOfTask:
    """All that one attempt waits for in this process: an async task may have many waits at once."""

    def __init__(self, task: str, attempt: int) -> None:
        self._task, self._attempt = task, attempt
        self.waits: dict[object, tuple[Collection[str], float]] = {}  # awaited ids, and the deadline
        self.begin_again()

    def begin_again(self) -> None:
        self._token = waits.new_token(SLOT_ID)
        self._repeat_at, self._look_at = time.monotonic() + REPEAT_SECONDS, 0.0
        self._seen: tuple[frozenset[str], float] = frozenset(), 0.0  # the tokens of a deadlock, and since when
        self._first: object = None

    def look(self, wait: object) -> Steps[float]:
        """The wait with the first timeout speaks for all, as only that one may be ended."""
        if time.monotonic() < self._repeat_at:
            return self._repeat_at
        self._first = self._first or min(self.waits.copy().items(), key=lambda item: item[1][1])[0]
        if wait is self._first:
            with suppress(DatabaseUnavailable):  # the wait itself decides how long an outage may last
                if words := (yield from self._confirmed_deadlock(self.waits[wait][1])):
                    error = Deadlock(words)
                    error.tasks = list(self.waits[wait][0])
                    raise error
            self._repeat_at = time.monotonic() + REPEAT_SECONDS
        return time.monotonic() + REPEAT_SECONDS

    def _confirmed_deadlock(self, deadline: float) -> Steps[str]:
        """In words, once this task is the one to give way."""
        token, awaited = self._token, set[str]().union(*(ids for ids, _ in self.waits.copy().values()))
        if len(awaited) > waits.AWAITED_MAX or not (yield from may_read("task_wait")):
            return ""
        seconds = min(TIMEOUT_SECONDS_MAX, deadline - time.monotonic())
        yield from waits.note(self._task, self._attempt, token, awaited, seconds)
        if (now := time.monotonic()) < self._look_at:
            return ""
        stuck = yield from waits.deadlock()
        tokens, self._look_at = frozenset(task.token for task in stuck), now + LOOK_SECONDS_EACH * len(stuck)
        if tokens != self._seen[0]:
            self._seen = tokens, time.monotonic()
        is_first = bool(stuck) and stuck[0].token == self._token
        return describe(stuck) if is_first and now - self._seen[1] >= CONFIRM_SECONDS else ""


_waits_of: WeakValueDictionary[tuple[str, int], _WaitsOfTask] = WeakValueDictionary()


@contextmanager
def watched(pending: Collection[str], deadline: float) -> Iterator[Look]:
    """For as long as none of these tasks ends. Gives a step that says when to take it again, or raises Deadlock."""
    if (attempt := _this_attempt()) is None:
        yield _never
        return
    shared, wait = _waits_of.setdefault(attempt, _WaitsOfTask(*attempt)), object()
    shared.waits[wait] = pending, deadline
    shared.begin_again()
    try:
        yield partial(shared.look, wait)
    finally:
        del shared.waits[wait]
        shared.begin_again()


def _this_attempt() -> tuple[str, int] | None:
    """Not in a thread that a task has started: the task may go on, and end, while that one waits."""
    if (task := current_task()) is not None:
        given = task.id, str(task.attempt)
    elif threading.current_thread() is threading.main_thread():  # of an executable
        given = os.environ.get("RMQCLUSTER_TASK_ID", ""), os.environ.get("RMQCLUSTER_TASK_ATTEMPT", "")
    else:
        return None
    try:
        return uuid.UUID(given[0]).hex, int(given[1])
    except ValueError:
        return None


def _never() -> Steps[float]:
    yield from ()
    return math.inf
