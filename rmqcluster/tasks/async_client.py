"""`AsyncTasks`, the client that submits tasks and waits for them in applications that use asyncio.

It runs the same generators of SQL statements as `Tasks` (see `storage.steps`), through one connection pool for each
event loop.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, Self, TypeVar, overload

from rmqcluster.tasks import calls, explanation, transactions, waiting
from rmqcluster.tasks.async_pool import AsyncConnection, LoopPool
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.errors import TaskFailed
from rmqcluster.tasks.outcomes import TaskId, TaskOutcome, result_of
from rmqcluster.tasks.pooling import CONNECTIONS, checked_size
from rmqcluster.tasks.storage import catalog, records
from rmqcluster.tasks.storage.database import configured_database
from rmqcluster.tasks.storage.submit import submit_all, submit_one

R = TypeVar("R")


class AsyncTasks:
    """The asyncio counterpart of `Tasks`. Its methods have the same results and errors as those of `Tasks`.

    It submits, awaits, inspects and cancels tasks; use `Tasks` to manage definitions, and for `on_commit=True`.

    Every call is safe to cancel. That ends only the call: the tasks go on, and a submission that was already sent may
    still take effect, so give it a key if you will repeat it.
    """

    def __init__(self, database: str | None = None, by: str | None = None, *, connections: int = CONNECTIONS) -> None:
        """Create a client with the arguments of `Tasks`.

        The settings are read and a connection is opened only by `async with` or the first call.
        """
        self._database = database
        self._by = by or ""
        self._size = checked_size(connections)
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}

    async def _pool(self) -> LoopPool:
        """Return the running event loop's pool. A loop's first call creates it, and drops the pools of closed loops."""
        if self._database is None:
            self._database = await asyncio.to_thread(configured_database)
        if not self._by:
            self._by = await asyncio.to_thread(calls.this_user)
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for closed_loop in [other_loop for other_loop in list(self._pools) if other_loop.is_closed()]:
                self._pools.pop(closed_loop, None)
            self._pools[loop] = LoopPool(self._database, self._size)
        return self._pools[loop]

    @overload
    async def submit(
        self, function: Callable[..., Coroutine[Any, Any, R]], /, *args: Any, **kwargs: Any
    ) -> TaskId[R]: ...
    @overload
    async def submit(self, function: Callable[..., R], /, *args: Any, **kwargs: Any) -> TaskId[R]: ...
    @overload
    async def submit(
        self,
        name: str,
        payload: bytes | str = b"",
        *,
        key: str | None = None,
        priority: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        connection: AsyncConnection | None = None,
        unique_key: str | None = None,
    ) -> str: ...
    @calls.signed_as_submit  # type: ignore[misc]
    async def submit(self, /, *args: Any, **kwargs: Any) -> str:
        """Submit a task as `Tasks.submit` does, and return its id.

        `connection` takes a psycopg `AsyncConnection`. `on_commit=True` raises ConfigurationError.
        """
        pool = await self._pool()
        call = calls.refuse_on_commit(calls.call_of_submit(self._by, args, kwargs))
        return await pool.run(submit_one(call.submission, *call.payloads), call.connection)

    @overload
    async def map(
        self, function: Callable[..., Coroutine[Any, Any, R]], /, *iterables: Iterable[Any], **options: Any
    ) -> list[TaskId[R]]: ...
    @overload
    async def map(
        self, function: Callable[..., R], /, *iterables: Iterable[Any], **options: Any
    ) -> list[TaskId[R]]: ...
    @overload
    async def map(self, function: str, /, *iterables: Iterable[bytes | str], **options: Any) -> list[str]: ...
    async def map(  # type: ignore[misc]
        self,
        function: Callable[..., Any] | str,
        /,
        *iterables: Iterable[Any],
        priority: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        connection: AsyncConnection | None = None,
        on_commit: bool | None = None,
    ) -> list[Any]:
        """Submit one task for each item as `Tasks.map` does, and return their ids in order."""
        pool = await self._pool()
        options = {"priority": priority, "not_before": not_before, "deadline": deadline, "connection": connection}
        call = calls.call_of_map(self._by, function, iterables, {**options, "on_commit": on_commit})
        calls.refuse_on_commit(call)
        return await pool.run(submit_all(call.submission, call.payloads), call.connection)

    @overload
    async def result(self, task: TaskId[R], timeout: float | None) -> R: ...
    @overload
    async def result(self, task: str, timeout: float | None) -> Any: ...
    async def result(self, task: str, timeout: float | None) -> Any:
        """Wait for the task to end, and return its result. See `Tasks.result`."""
        return (await self.gather([task], timeout))[0]

    @overload
    async def gather(
        self, tasks: Iterable[TaskId[R]], timeout: float | None, *, return_exceptions: Literal[False] = False
    ) -> list[R]: ...
    @overload
    async def gather(
        self, tasks: Iterable[TaskId[R]], timeout: float | None, *, return_exceptions: bool
    ) -> list[R | TaskFailed]: ...
    @overload
    async def gather(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> list[Any]: ...
    async def gather(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> list[Any]:
        """Wait for all these tasks, and return their results in the same order. See `Tasks.gather`."""
        pool = await self._pool()
        return await pool.run(waiting.gather(pool.board, tasks, timeout, return_exceptions))

    async def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> AsyncIterator[tuple[str, Any]]:
        """Yield each task's id and result as soon as that task has ended. Use it with `async for`."""
        pool = await self._pool()
        with pool.board.wait(timeout) as wait:
            await pool.run(wait.begin(tasks))
            while wait.pending:
                for row in await pool.run(wait.more()):
                    yield row.id.hex, result_of(row, return_exceptions)

    async def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        """Wait until the task has ended, and return its outcome. See `Tasks.wait`."""
        pool = await self._pool()
        return await pool.run(waiting.outcome(pool.board, task, timeout))

    async def outcome(self, task: str) -> TaskOutcome:
        """Return the task's current state, and its output or error if it has ended. This does not wait."""
        return await (await self._pool()).run(records.outcome(task))

    async def cancel(self, task: str) -> None:
        """Ask the scheduler to cancel the task. Raises OperationRefused if it has already ended."""
        pool = await self._pool()
        # The task may be waiting for a Django commit. Cancel it in a thread, because the commit holds the task's
        # lock while it talks to the database.
        if transactions.is_known(task) and await asyncio.to_thread(transactions.cancel_if_waiting, task, self._by):
            return
        await pool.run(records.cancel(task, self._by))

    async def retry(self, task: str) -> str:
        """Submit a copy of a task that did not succeed, and return the new id. See `Tasks.retry`."""
        return await (await self._pool()).run(records.retry(task, self._by))

    async def now(self) -> datetime:
        """Return the current time by PostgreSQL's clock, which alone decides when a task is due."""
        return await (await self._pool()).run(records.now())

    async def definition(self, name: str) -> Definition:
        """Return the stored definition with this name. Raises WrongArgument if there is none."""
        return await (await self._pool()).run(catalog.definition(name))

    async def rows(self, query: str, values: Sequence[Any] | dict[str, Any] = ()) -> list[dict[str, Any]]:
        """Run an SQL query on the task database, and return each row as a dict by column name."""
        return await (await self._pool()).run(records.rows(query, values))

    async def look(self, task: str) -> dict[str, Any]:
        """Return a dict with the task's row, its attempts and its history. See `Tasks.look`."""
        return await (await self._pool()).run(records.look(task))

    async def explain(self, task: str) -> str:
        """Return a sentence that says what the task is waiting for, since when it runs, or why it has ended."""
        return await (await self._pool()).run(explanation.explain(task))

    async def close(self) -> None:
        """Close this event loop's connections."""
        if (pool := self._pools.pop(asyncio.get_running_loop(), None)) is not None:
            await asyncio.shield(pool.close())

    async def __aenter__(self) -> Self:
        await (await self._pool()).check()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
