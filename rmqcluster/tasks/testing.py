"""Doubles of `Tasks` and `AsyncTasks` for an application's tests. They need no server.

They encode and refuse what the real ones do, record each task, and run it in this process when asked.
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
    def __init__(self, database: str | None = None, by: str | None = None, *, connections: int = CONNECTIONS) -> None:  # noqa: ARG002
        """Takes the arguments of the real client, and opens nothing."""
        checked_size(connections)
        self._by, self._recording = by or calls.this_user(), Recording()

    @property
    def submitted(self) -> list[SubmittedTask]:
        """All tasks so far, in order."""
        return list(self._recording.tasks.values())

    def register(self, *functions: TaskFunction[..., Any]) -> None:
        """Let tasks that are submitted by the names of these functions run, too."""
        self._recording.register(functions)

    def _record(self, call: calls.Call) -> list[str]:
        return self._recording.add(calls.refuse_on_commit(call) if isinstance(self, AsyncTasks) else call)

    def _ids(self, tasks: Iterable[str], timeout: float | None) -> list[str]:
        if timeout is not None and math.isnan(timeout):
            raise ValueError("the timeout is not a number")
        if isinstance(tasks, str):
            raise TypeError("give a list of ids; result() takes a single one")
        return [self._recording.find(task).id for task in tasks]

    @property
    def _pool(self) -> NoReturn:
        raise OperationRefused(f"{type(self).__name__} has no database for this call; look at its list `submitted`")


class FakeTasks(_Double, Tasks):
    """A `Tasks` without servers. A task runs in the calling thread, when `run` is called or its end is waited for."""

    def run(self, *, return_exceptions: bool = False) -> list[Any]:
        """Run the waiting tasks in order, also those that they submit; returns their results as `gather` does."""
        return drive(self._recording.run_all(return_exceptions), _call)

    @calls.signed_as_submit
    def submit(self, /, *args: Any, **kwargs: Any) -> Any:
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
        on_commit: bool = False,
    ) -> list[Any]:
        options = {"priority": priority, "not_before": not_before, "deadline": deadline, "connection": connection}
        return self._record(calls.call_of_map(self._by, function, iterables, {**options, "on_commit": on_commit}))

    def gather(self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False) -> list[Any]:
        return [drive(self._recording.result(task, return_exceptions), _call) for task in self._ids(tasks, timeout)]

    def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> Iterator[tuple[str, Any]]:
        for task in dict.fromkeys(self._ids(tasks, timeout)):
            yield task, drive(self._recording.result(task, return_exceptions), _call)

    def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        drive(self._recording.finish(*self._ids([task], timeout)), _call)
        return self.outcome(task)

    def outcome(self, task: str) -> TaskOutcome:
        return self._recording.outcome(task)

    def cancel(self, task: str) -> None:
        self._recording.cancel(task, self._by)

    def retry(self, task: str) -> str:
        return self._recording.retry(task, self._by)

    def now(self) -> datetime:
        return datetime.now(UTC)

    def close(self) -> None:
        """What was recorded stays."""


def _awaitable(method: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    @wraps(method)
    async def awaited(self: _Double, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return method(self, *args, **kwargs)

    return awaited


class FakeAsyncTasks(_Double, AsyncTasks):
    """An `AsyncTasks` without servers. An `async` task runs on the caller's loop, and a plain one in a thread."""

    # These run no task, so they have nothing to wait for.
    submit = _awaitable(FakeTasks.submit)
    map = _awaitable(FakeTasks.map)  # type: ignore[assignment]
    outcome = _awaitable(FakeTasks.outcome)
    cancel = _awaitable(FakeTasks.cancel)
    retry = _awaitable(FakeTasks.retry)
    now = _awaitable(FakeTasks.now)
    close = _awaitable(FakeTasks.close)

    async def run(self, *, return_exceptions: bool = False) -> list[Any]:
        """As `FakeTasks.run`."""
        return await drive_async(self._recording.run_all(return_exceptions), _call_async)

    async def gather(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> list[Any]:
        results = (self._recording.result(task, return_exceptions) for task in self._ids(tasks, timeout))
        return [await drive_async(steps, _call_async) for steps in results]

    async def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> AsyncIterator[tuple[str, Any]]:
        for task in dict.fromkeys(self._ids(tasks, timeout)):
            yield task, await drive_async(self._recording.result(task, return_exceptions), _call_async)

    async def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        await drive_async(self._recording.finish(*self._ids([task], timeout)), _call_async)
        return self._recording.outcome(task)

    async def __aenter__(self) -> Self:
        return self


def _call(bound: Any) -> object:
    if not inspect.iscoroutine(value := bound()):
        return value
    with ThreadPoolExecutor(1) as thread:  # this one may have a running loop
        return thread.submit(copy_context().run, asyncio.run, value).result()


async def _call_async(bound: Any) -> object:
    value = bound() if inspect.iscoroutinefunction(bound) else await asyncio.to_thread(bound)
    return await value if inspect.iscoroutine(value) else value
