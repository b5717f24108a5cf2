"""Detects deadlocks from inside a task that waits for other tasks.

While a task waits, its client records the wait in the database every second, and reads the waits of all other tasks. If
the same deadlock lasts for a few seconds, the wait that is closest to its timeout raises Deadlock, so that its task can
end and free its slot. `waiting` calls this module. The functions that return `Steps` yield SQL statements (see
`storage.steps`).
"""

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

# How often a wait is recorded. The first record is delayed by as much, so that a short wait costs nothing.
REPEAT_SECONDS = 1.0
# How long a deadlock must last before it is believed. By then the row of an abandoned wait has gone stale.
CONFIRM_SECONDS = waits.FRESH_SECONDS + 0.5
TIMEOUT_SECONDS_MAX = 1e9  # recorded for a wait without a timeout
# The pause between two searches for a deadlock, for each task that is in it. Each of those tasks reads the rows
# of all the others.
LOOK_SECONDS_EACH = 0.05

# A check for a deadlock. It returns the monotonic time at which to check again, or raises Deadlock.
Look = Callable[[], Steps[float]]


class _WaitsOfTask:
    """All the waits of one attempt of a task in this process. An async task may have many at once."""

    def __init__(self, task: str, attempt: int) -> None:
        self._task = task
        self._attempt = attempt
        self.waits: dict[object, tuple[Collection[str], float]] = {}  # for each wait: the awaited ids, and its deadline
        self.begin_again()

    def begin_again(self) -> None:
        """Start over with a new token, because a wait has begun or ended. The token shows other tasks that change."""
        self._token = waits.new_token(SLOT_ID)
        self._repeat_at = time.monotonic() + REPEAT_SECONDS
        self._look_at = 0.0
        # The tokens of the tasks in the deadlock that was last found, and when it was first found.
        self._last_deadlock: tuple[frozenset[str], float] = frozenset(), 0.0
        self._first: object = None  # the wait with the earliest deadline

    def look(self, wait: object) -> Steps[float]:
        """Record the waits and check for a deadlock, if that is due. Return when to call again, or raise Deadlock.

        The wait with the earliest deadline does this on behalf of all, because it is the only one that may be ended.
        """
        if time.monotonic() < self._repeat_at:
            return self._repeat_at
        self._first = self._first or min(self.waits.copy().items(), key=lambda item: item[1][1])[0]
        if wait is self._first:
            with suppress(DatabaseUnavailable):  # the wait itself decides how long an outage may last
                if description := (yield from self._confirmed_deadlock(self.waits[wait][1])):
                    error = Deadlock(description)
                    error.tasks = list(self.waits[wait][0])
                    raise error
            self._repeat_at = time.monotonic() + REPEAT_SECONDS
        return time.monotonic() + REPEAT_SECONDS

    def _confirmed_deadlock(self, deadline: float) -> Steps[str]:
        """Record what this task waits for, and look for a deadlock.

        Return its description if it has lasted and this task must give way, or else "". Nothing is recorded or found if
        the task waits for more than `waits.AWAITED_MAX` tasks, or if this role cannot read the table of waits.
        """
        token = self._token
        awaited = set[str]().union(*(ids for ids, _ in self.waits.copy().values()))
        if len(awaited) > waits.AWAITED_MAX or not (yield from may_read("task_wait")):
            return ""
        seconds = min(TIMEOUT_SECONDS_MAX, deadline - time.monotonic())
        yield from waits.note(self._task, self._attempt, token, awaited, seconds)
        if (now := time.monotonic()) < self._look_at:
            return ""
        stuck = yield from waits.deadlock()
        tokens = frozenset(task.token for task in stuck)
        self._look_at = now + LOOK_SECONDS_EACH * len(stuck)
        if tokens != self._last_deadlock[0]:
            self._last_deadlock = tokens, time.monotonic()
        is_first = bool(stuck) and stuck[0].token == self._token
        return describe(stuck) if is_first and now - self._last_deadlock[1] >= CONFIRM_SECONDS else ""


_waits_of: WeakValueDictionary[tuple[str, int], _WaitsOfTask] = WeakValueDictionary()


@contextmanager
def watched(pending: Collection[str], deadline: float) -> Iterator[Look]:
    """Register a wait for the `pending` tasks, and provide the function that checks it for a deadlock.

    Leave the block as soon as one of these tasks has ended. Outside a task, the check does nothing.
    """
    if (attempt := _this_attempt()) is None:
        yield _never
        return
    task_waits = _waits_of.setdefault(attempt, _WaitsOfTask(*attempt))
    wait = object()
    task_waits.waits[wait] = pending, deadline
    task_waits.begin_again()
    try:
        yield partial(task_waits.look, wait)
    finally:
        del task_waits.waits[wait]
        task_waits.begin_again()


def _this_attempt() -> tuple[str, int] | None:
    """Return the id and the attempt number of the task that this code runs in, or None outside a task.

    A thread that a task has started does not count, because the task may go on, and end, while that thread waits. The
    exception is a thread with a copy of the task's context, as `asyncio.to_thread` starts it.
    """
    if (task := current_task()) is not None:
        task_id = task.id
        attempt = str(task.attempt)
    elif threading.current_thread() is threading.main_thread():  # this process may be a task's executable
        task_id = os.environ.get("RMQCLUSTER_TASK_ID", "")
        attempt = os.environ.get("RMQCLUSTER_TASK_ATTEMPT", "")
    else:
        return None
    try:
        return uuid.UUID(task_id).hex, int(attempt)
    except ValueError:
        return None


def _never() -> Steps[float]:
    """Check nothing, and ask never to be called again. This is the `Look` of a wait outside a task."""
    yield from ()
    return math.inf
