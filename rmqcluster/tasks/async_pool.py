"""The connection pool of `AsyncTasks`, which executes the client's steps on an event loop.

A *step* is an SQL statement, a list of them or a pause, yielded by the client's logic (see `storage.steps`).
`thread_pool` does the same for threads, and `pooling` has what the two share.
"""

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
from rmqcluster.tasks.storage.database import full_address, translated
from rmqcluster.tasks.storage.steps import Bracket, Interval, Statement, Steps, T, bracketed, drive_async, listed
from rmqcluster.tasks.waiting import Board

AsyncConnection = psycopg.AsyncConnection[Any]


class LoopPool:
    """The PostgreSQL connections of one event loop, and the listener that hears which tasks have ended.

    A caller first waits for a *turn*, of which there is one for each connection. Its statements then run to their end
    in an asyncio task of their own. So a cancelled caller returns at once, and interrupts neither the pool nor a pooled
    connection. Statements on a connection that the caller has passed in run directly, without a turn.
    """

    def __init__(self, where: str, size: int) -> None:
        self._database = where
        self._state = pooling.PoolState(size)
        self.board = Board(asyncio.Event)
        self._pool: AsyncConnectionPool[AsyncConnection] = AsyncConnectionPool(**self._state.arguments(self._connect))
        self._spare: list[AsyncConnection] = []  # opened by `check`, and not yet handed to the pool
        self._turns = asyncio.Semaphore(size)
        self._running: set[asyncio.Task[Any]] = set()
        self._listener: asyncio.Task[None] | None = None

    async def check(self) -> None:
        """Connect now, so that a failure is raised at once, and keep the connection for the first call."""
        self._spare.append(await self._connect())

    async def run(self, steps: Steps[T], connection: AsyncConnection | None = None) -> T:
        """Execute the steps and return their result. Statements use the caller's `connection` if one is given."""
        return await drive_async(steps, partial(self._perform, connection))

    async def close(self) -> None:
        """Stop the listener, give running statements a moment to end, and close all connections."""
        self._state.is_closed = True
        self.board.set_listening(False)
        if self._listener is not None:
            self._listener.cancel()
        while self._spare:
            await self._spare.pop().close()
        if unfinished := self._running | {listener for listener in (self._listener,) if listener is not None}:
            await asyncio.wait(unfinished, timeout=pooling.CLOSE_SECONDS)
        await self._pool.close(pooling.CLOSE_SECONDS)

    async def _perform(self, callers_connection: AsyncConnection | None, step: Any) -> list[Any] | None:
        """Carry out one step. Return the rows of its last statement, or None after a pause."""
        if isinstance(step, Interval):
            await self._pause(step)
            return None
        if callers_connection is not None:
            return await _execute(
                callers_connection, listed(step), pooling.callers_bracket(callers_connection, psycopg.AsyncConnection)
            )
        began_at = time.monotonic()
        await self._turns.acquire()
        task = asyncio.create_task(self._use_turn(listed(step), began_at))
        self._running.add(task)
        task.add_done_callback(self._end_turn)
        await asyncio.wait([task])  # Unlike awaiting the task, this does not cancel it when the caller is cancelled.
        return task.result()

    async def _pause(self, step: Interval) -> None:
        """Sleep for the interval, or until its event is set.

        A wait for an event also starts the listener if it does not run yet, unless the connections go through a pooler.
        """
        if step.event is None:
            await asyncio.sleep(step.seconds)
            return
        if self._listener is None and self._state.can_listen and not self._state.is_closed:
            self._listener = asyncio.create_task(self._listen(), name=pooling.LISTENER_NAME)
        with suppress(TimeoutError):
            async with asyncio.timeout(step.seconds):
                await step.event.wait()

    async def _use_turn(self, statements: list[Statement], began_at: float) -> list[Any]:
        """Execute the statements on a pooled connection, and cut that connection if they take too long."""
        connection = await self._take(began_at)
        cut_timer = asyncio.get_running_loop().call_later(pooling.BUSY_SECONDS, pooling.cut, connection)
        try:
            bracket = self._state.bracket(connection, statements)
            return await _execute(connection, statements, bracket, may_prepare=bracket is None)
        finally:
            cut_timer.cancel()
            await self._pool.putconn(connection)

    def _end_turn(self, task: "asyncio.Task[Any]") -> None:
        self._running.remove(task)
        self._turns.release()
        if not task.cancelled():
            task.exception()  # Retrieve the exception, or asyncio would log it if the caller has been cancelled.

    async def _take(self, began_at: float) -> AsyncConnection:
        """Wait for a live connection from the pool, and discard those that the server has closed."""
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
        """Provide a new connection for the pool, and record whether that worked for the callers who wait."""
        if self._spare:
            return self._spare.pop()
        with self._state.attempt():
            connection, is_direct = await self._open(pooling.NAME)
        self._state.opened(connection, is_direct)
        return connection

    async def _open(self, name: str) -> tuple[AsyncConnection, bool]:
        """Open a connection. Return it, and whether it is direct rather than through a pooler such as PgBouncer."""
        async with AsyncExitStack() as on_failure:
            connection = await _dial(full_address(self._database, name))
            on_failure.push_async_callback(connection.close)
            is_direct = bool(await _execute(connection, [pooling.set_if_direct(connection)]))
            if not is_direct:
                connection.prepare_threshold = None
            on_failure.pop_all()
        return connection, is_direct

    async def _listen(self) -> None:
        """Listen for notifications of ended tasks, and reconnect as needed, until the pool is closed.

        While the listener has no direct connection, the waits poll instead.
        """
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
        """Pass each notification on to the waits for that task, for as long as the connection lasts."""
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
    """Execute the statements, inside the transaction or savepoint `bracket` if any, and return the last one's rows."""
    return await drive_async(bracketed(statements, bracket), partial(_rows, connection, may_prepare))


async def _rows(connection: AsyncConnection, may_prepare: bool, statement: Statement) -> list[Any]:
    with translated():
        async with psycopg.AsyncCursor(connection, row_factory=namedtuple_row) as cursor:
            await cursor.execute(statement.text, statement.values, prepare=may_prepare and statement.is_frequent)
            return [] if cursor.description is None else await cursor.fetchall()
