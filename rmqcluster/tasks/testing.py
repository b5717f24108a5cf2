"""Test doubles of `Tasks` and `AsyncTasks` for an application's own tests. They need no server.

They encode and refuse the same values as the real clients, record each task, and run it in this process on request.
They need no applied definitions, call no hooks, and ignore limits, priorities, delays, deadlines and timeouts.
"""

import asyncio
import inspect
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from datetime import UTC, datetime, timedelta
from functools import wraps
from typing import Any, Concatenate, NoReturn, ParamSpec, Self, TypeVar

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks import calls
from rmqcluster.tasks.async_client import AsyncTasks
from rmqcluster.tasks.client import Tasks
from rmqcluster.tasks.outcomes import TaskOutcome
from rmqcluster.tasks.pooling import CONNECTIONS, checked_size
from rmqcluster.tasks.protocol.functions import TaskFunction
from rmqcluster.tasks.recording import Recording, SubmittedTask
from rmqcluster.tasks.storage.steps import drive, drive_async

__all__ = ["FakeAsyncTasks", "FakeTasks", "SubmittedTask"]
P = ParamSpec("P")
R = TypeVar("R")


class _Double:
    """What both doubles share. It comes before the real client among their bases, so that no connection is opened."""

    def __init__(self, database: str | None = None, by: str | None = None, *, connections: int = CONNECTIONS) -> None:  # noqa: ARG002
        """Create a double. It takes the arguments of the real client, but connects to nothing."""
        checked_size(connections)
        self._by = by or calls.this_user()
        self._recording = Recording()

    @property
    def submitted(self) -> list[SubmittedTask]:
        """All tasks that have been submitted so far, in order."""
        return list(self._recording.tasks.values())

    def register(self, *functions: TaskFunction[..., Any]) -> None:
        """Make these functions known, so that tasks which are submitted by their names can run too."""
        self._recording.register(functions)

    def _record(self, call: calls.Call) -> list[str]:
        return self._recording.add(calls.refuse_on_commit(call) if isinstance(self, AsyncTasks) else call)

    def _ids(self, tasks: Iterable[str], timeout: float | None) -> list[str]:
        """Check the arguments of a wait as the real client does, and return the full ids of the tasks."""
        if timeout is not None and math.isnan(timeout):
            raise ValueError("the timeout is not a number")
        if isinstance(tasks, str):
            raise TypeError("give a list of ids; result() takes a single one")
        return [self._recording.find(task).id for task in tasks]

    @property
    def _pool(self) -> NoReturn:
        """Refuse every inherited method that would need the database."""
        raise OperationRefused(f"{type(self).__name__} has no database for this call; look at its list `submitted`")


class FakeTasks(_Double, Tasks):
    """A `Tasks` for tests, which needs no servers.

    A task runs when you call `run` or wait for that task: a plain function in the calling thread, and an `async` one on
    an event loop in another thread. Methods that need the database raise OperationRefused.
    """

    def run(self, *, return_exceptions: bool = False) -> list[Any]:
        """Run the waiting tasks in order, including those that they submit, and return results as `gather` does.

        A task that was submitted by name stays waiting unless `register` has made its function known.
        """
        return drive(self._recording.run_all(return_exceptions), _call)

    @calls.signed_as_submit
    def submit(self, /, *args: Any, **kwargs: Any) -> Any:
        """Check and record a task as `Tasks.submit` would, and return its id. The task does not run yet."""
        return self._record(calls.call_of_submit(self._by, args, kwargs))[0]

    def map(  # type: ignore[override]
        self,
        function: Callable[..., Any] | str,
        /,
        *iterables: Iterable[Any],
        priority: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        connection: Any = None,
        on_commit: bool | None = None,
    ) -> list[Any]:
        """Check and record one task for each item as `Tasks.map` would, and return their ids in order."""
        options = {"priority": priority, "not_before": not_before, "deadline": deadline, "connection": connection}
        return self._record(calls.call_of_map(self._by, function, iterables, {**options, "on_commit": on_commit}))

    def gather(self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False) -> list[Any]:
        """Run those of the tasks that are waiting, one after the other, and return all results in order."""
        return [drive(self._recording.result(task, return_exceptions), _call) for task in self._ids(tasks, timeout)]

    def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> Iterator[tuple[str, Any]]:
        """Run those of the tasks that are waiting, one after the other, and yield each task's id and result."""
        for task in dict.fromkeys(self._ids(tasks, timeout)):
            yield task, drive(self._recording.result(task, return_exceptions), _call)

    def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        """Run the task if it is waiting, and return its outcome."""
        drive(self._recording.finish(*self._ids([task], timeout)), _call)
        return self.outcome(task)

    def outcome(self, task: str) -> TaskOutcome:
        """Return the task's current state, and its output or error if it has ended. This does not run it."""
        return self._recording.outcome(task)

    def cancel(self, task: str) -> None:
        """Cancel the task at once. Raises OperationRefused if it has already ended."""
        self._recording.cancel(task, self._by)

    def retry(self, task: str) -> str:
        """Record a copy of a task that has failed or been cancelled, and return the new id."""
        return self._recording.retry(task, self._by)

    def now(self) -> datetime:
        """Return the current time by this machine's clock."""
        return datetime.now(UTC)

    def close(self) -> None:
        """Do nothing. The recorded tasks remain available."""


def _awaitable(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    """Turn a method of `FakeTasks` into a coroutine function for `FakeAsyncTasks`."""

    @wraps(method)
    async def awaited(self: _Double, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return method(self, *args, **kwargs)

    return awaited


class FakeAsyncTasks(_Double, AsyncTasks):
    """An `AsyncTasks` for tests, which needs no servers.

    It works like `FakeTasks`, but an `async` task runs on the caller's event loop, and a plain one in a thread.
    """

    # These methods run no task and never block, so they can reuse the code of `FakeTasks`.
    submit = _awaitable(FakeTasks.submit)
    map = _awaitable(FakeTasks.map)  # type: ignore[assignment]
    outcome = _awaitable(FakeTasks.outcome)
    cancel = _awaitable(FakeTasks.cancel)
    retry = _awaitable(FakeTasks.retry)
    now = _awaitable(FakeTasks.now)
    close = _awaitable(FakeTasks.close)

    async def run(self, *, return_exceptions: bool = False) -> list[Any]:
        """Run the waiting tasks in order, including those that they submit, and return results as `gather` does.

        A task that was submitted by name stays waiting unless `register` has made its function known.
        """
        return await drive_async(self._recording.run_all(return_exceptions), _call_async)

    async def gather(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> list[Any]:
        """Run those of the tasks that are waiting, one after the other, and return all results in order."""
        results = (self._recording.result(task, return_exceptions) for task in self._ids(tasks, timeout))
        return [await drive_async(steps, _call_async) for steps in results]

    async def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> AsyncIterator[tuple[str, Any]]:
        """Run those of the tasks that are waiting, one after the other, and yield each task's id and result."""
        for task in dict.fromkeys(self._ids(tasks, timeout)):
            yield task, await drive_async(self._recording.result(task, return_exceptions), _call_async)

    async def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        """Run the task if it is waiting, and return its outcome."""
        await drive_async(self._recording.finish(*self._ids([task], timeout)), _call_async)
        return self._recording.outcome(task)

    async def __aenter__(self) -> Self:
        return self


def _call(bound: Any) -> object:
    """Call a task's function, with its arguments already bound, and return its value. It may be plain or `async`."""
    if not inspect.iscoroutine(value := bound()):
        return value
    with ThreadPoolExecutor(1) as thread:  # the calling thread may already have a running loop
        return thread.submit(copy_context().run, asyncio.run, value).result()


async def _call_async(bound: Any) -> object:
    """Await a task's `async` function, or call a plain one in a thread, and return its value."""
    value = bound() if inspect.iscoroutinefunction(bound) else await asyncio.to_thread(bound)
    return await value if inspect.iscoroutine(value) else value
