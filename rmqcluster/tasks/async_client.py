"""Submits tasks and waits for them, for applications with asyncio."""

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
    """`Tasks` for asyncio, with the same arguments, results and errors; managing definitions is left to `Tasks`.

    Every call is safe to cancel. That ends only the call: tasks go on, and a submission that was already sent may
    still take effect, so give it a key if you will repeat it.
    """

    def __init__(self, database: str | None = None, by: str | None = None, *, connections: int = CONNECTIONS) -> None:
        """Reads no settings and opens nothing; `async with` or the first call does."""
        self._where, self._by, self._size = database, by or "", checked_size(connections)
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}

    async def _pool(self) -> LoopPool:
        if self._where is None:
            self._where = await asyncio.to_thread(configured_database)
        if not self._by:
            self._by = await asyncio.to_thread(calls.this_user)
        loop = asyncio.get_running_loop()
        if loop not in self._pools:
            for ended in [one for one in list(self._pools) if one.is_closed()]:
                self._pools.pop(ended, None)
            self._pools[loop] = LoopPool(self._where, self._size)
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
        """As `Tasks.submit`, but `on_commit` is refused; `connection` is a psycopg `AsyncConnection`."""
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
        on_commit: bool = False,
    ) -> list[Any]:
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
        pool = await self._pool()
        return await pool.run(waiting.gather(pool.board, tasks, timeout, return_exceptions))

    async def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> AsyncIterator[tuple[str, Any]]:
        """For `async for`."""
        pool = await self._pool()
        with pool.board.wait(timeout) as wait:
            await pool.run(wait.begin(tasks))
            while wait.pending:
                for row in await pool.run(wait.more()):
                    yield row.id.hex, result_of(row, return_exceptions)

    async def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        pool = await self._pool()
        return await pool.run(waiting.outcome(pool.board, task, timeout))

    async def outcome(self, task: str) -> TaskOutcome:
        return await (await self._pool()).run(records.outcome(task))

    async def cancel(self, task: str) -> None:
        pool = await self._pool()
        # In a thread, as a commit holds the task's lock while it talks to the database.
        if transactions.is_known(task) and await asyncio.to_thread(transactions.cancel_if_waiting, task, self._by):
            return
        await pool.run(records.cancel(task, self._by))

    async def retry(self, task: str) -> str:
        return await (await self._pool()).run(records.retry(task, self._by))

    async def now(self) -> datetime:
        return await (await self._pool()).run(records.now())

    async def definition(self, name: str) -> Definition:
        return await (await self._pool()).run(catalog.definition(name))

    async def rows(self, query: str, values: Sequence[Any] | dict[str, Any] = ()) -> list[dict[str, Any]]:
        return await (await self._pool()).run(records.rows(query, values))

    async def look(self, task: str) -> dict[str, Any]:
        return await (await self._pool()).run(records.look(task))

    async def explain(self, task: str) -> str:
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
