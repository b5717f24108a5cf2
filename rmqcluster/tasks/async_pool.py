"""Carries out the client's steps on an event loop."""

import asyncio
import time
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any

import psycopg
from psycopg.rows import namedtuple_row
from psycopg_pool import AsyncConnectionPool, PoolClosed, PoolTimeout

from rmqcluster.tasks import pooling
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.database import login, translated
from rmqcluster.tasks.storage.steps import Bracket, Interval, Statement, Steps, T, bracketed, drive_async, listed
from rmqcluster.tasks.waiting import Board

AsyncConnection = psycopg.AsyncConnection[Any]


class LoopPool:
    """The connections of one event loop.

    A statement that has its turn runs to its end in a task of its own. So a cancelled caller returns at once, and
    neither the pool nor a connection is ever interrupted.
    """

    def __init__(self, where: str, size: int) -> None:
        self._where, self._state, self.board = where, pooling.PoolState(size), Board(asyncio.Event)
        self._pool: AsyncConnectionPool[AsyncConnection] = AsyncConnectionPool(**self._state.arguments(self._connect))
        self._spare: list[AsyncConnection] = []
        self._turns = asyncio.Semaphore(size)
        self._running: set[asyncio.Task[Any]] = set()
        self._listener: asyncio.Task[None] | None = None

    async def check(self) -> None:
        """Connect now, and keep the connection for the first call."""
        self._spare.append(await self._connect())

    async def run(self, steps: Steps[T], connection: AsyncConnection | None = None) -> T:
        return await drive_async(steps, partial(self._perform, connection))

    async def close(self) -> None:
        self._state.is_closed = True
        self.board.set_listening(False)
        if self._listener is not None:
            self._listener.cancel()
        while self._spare:
            await self._spare.pop().close()
        if busy := self._running | {one for one in (self._listener,) if one is not None}:
            await asyncio.wait(busy, timeout=pooling.CLOSE_SECONDS)
        await self._pool.close(pooling.CLOSE_SECONDS)

    async def _perform(self, callers: AsyncConnection | None, step: Any) -> list[Any] | None:
        if isinstance(step, Interval):
            await self._pause(step)
            return None
        if callers is not None:
            return await _execute(callers, listed(step), pooling.callers_bracket(callers, psycopg.AsyncConnection))
        began_at = time.monotonic()
        await self._turns.acquire()
        task = asyncio.create_task(self._use_turn(listed(step), began_at))
        self._running.add(task)
        task.add_done_callback(self._end_turn)
        await asyncio.wait([task])  # unlike awaiting the task, this does not pass a cancellation on
        return task.result()

    async def _pause(self, step: Interval) -> None:
        if step.event is None:
            await asyncio.sleep(step.seconds)
            return
        if self._listener is None and self._state.can_listen and not self._state.is_closed:
            self._listener = asyncio.create_task(self._listen(), name=pooling.LISTENER_NAME)
        with suppress(TimeoutError):
            async with asyncio.timeout(step.seconds):
                await step.event.wait()

    async def _use_turn(self, statements: list[Statement], began_at: float) -> list[Any]:
        connection = await self._take(began_at)
        overdue = asyncio.get_running_loop().call_later(pooling.BUSY_SECONDS, pooling.cut, connection)
        try:
            bracket = self._state.bracket(connection, statements)
            return await _execute(connection, statements, bracket, may_prepare=bracket is None)
        finally:
            overdue.cancel()
            await self._pool.putconn(connection)

    def _end_turn(self, task: "asyncio.Task[Any]") -> None:
        self._running.remove(task)
        self._turns.release()
        if not task.cancelled():
            task.exception()  # its caller may be gone, and asyncio would log it

    async def _take(self, began_at: float) -> AsyncConnection:
        while True:
            seconds = self._state.slice_seconds(began_at)
            with suppress(PoolTimeout, PoolClosed):
                await self._pool.open()
                connection = await self._pool.getconn(seconds)
                if pooling.is_alive(connection):
                    return connection
                await connection.close()
                await self._pool.putconn(connection)

    async def _connect(self) -> AsyncConnection:
        if self._spare:
            return self._spare.pop()
        try:
            connection, is_direct = await self._open(pooling.NAME)
        except DatabaseUnavailable as error:
            self._state.failed(error)
            raise
        self._state.opened(connection, is_direct)
        return connection

    async def _open(self, name: str) -> tuple[AsyncConnection, bool]:
        async with AsyncExitStack() as failed:
            connection = await drive_async(login(self._where, name), _dial)
            failed.push_async_callback(connection.close)
            is_direct = bool(await _execute(connection, [pooling.set_if_direct(connection)]))
            if not is_direct:
                connection.prepare_threshold = None
            failed.pop_all()
        return connection, is_direct

    async def _listen(self) -> None:
        """Until `close`. While it has no connection, those who wait poll."""
        while not self._state.is_closed:
            with suppress(DatabaseUnavailable), translated():
                connection, is_direct = await self._open(pooling.LISTENER_NAME)
                try:
                    if is_direct:
                        await self._relay(connection)
                finally:
                    await connection.close()
            await asyncio.sleep(pooling.RELISTEN_SECONDS)

    async def _relay(self, connection: AsyncConnection) -> None:
        await _execute(connection, [pooling.LISTEN])
        self.board.set_listening(True)
        try:
            async for notice in connection.notifies():
                self.board.hear(notice.payload)
        finally:
            self.board.set_listening(False)


async def _dial(address: str) -> AsyncConnection:
    with translated():
        return await psycopg.AsyncConnection.connect(address, autocommit=True)


async def _execute(
    connection: AsyncConnection,
    statements: list[Statement],
    bracket: Bracket | None = None,
    *,
    may_prepare: bool = False,
) -> list[Any]:
    return await drive_async(bracketed(statements, bracket), partial(_rows, connection, may_prepare))


async def _rows(connection: AsyncConnection, may_prepare: bool, statement: Statement) -> list[Any]:
    with translated():
        async with psycopg.AsyncCursor(connection, row_factory=namedtuple_row) as cursor:
            await cursor.execute(statement.text, statement.values, prepare=may_prepare and statement.is_frequent)
            return [] if cursor.description is None else await cursor.fetchall()
