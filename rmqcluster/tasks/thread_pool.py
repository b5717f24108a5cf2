"""The connection pool of `Tasks`, which executes the client's steps in the calling thread.

A *step* is an SQL statement, a list of them or a pause, yielded by the client's logic (see `storage.steps`).
`async_pool` does the same for asyncio, and `pooling` has what the two share.
"""

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from threading import Event, Lock, Thread
from typing import Any

import psycopg
from psycopg_pool import ConnectionPool, PoolClosed, PoolTimeout

from rmqcluster.tasks import pooling
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.database import Connection, dial, execute, translated
from rmqcluster.tasks.storage.steps import Interval, Steps, T, drive, listed
from rmqcluster.tasks.waiting import Board

STOP_SECONDS = 0.1  # how often the listener checks whether the pool has been closed
WATCH_SECONDS = 1.0  # how often the watchdog looks for overdue connections


class ThreadedPool:
    """The PostgreSQL connections of one process, and the listener that hears which tasks have ended.

    It starts no thread before it is used, so it may be created before a fork.
    """

    def __init__(self, where: str, size: int) -> None:
        self._database = where
        self._state = pooling.PoolState(size)
        self.board = Board(Event)
        self._pool: ConnectionPool[Connection] = ConnectionPool(**self._state.arguments(self._connect))
        self._spare: list[Connection] = []  # opened by `check`, and not yet handed to the pool
        self._lent_at: dict[Connection, float] = {}
        # These two locks are never released: the first caller to acquire one starts that thread.
        self._has_listener = Lock()
        self._has_watchdog = Lock()
        self._closed = Event()

    def check(self) -> None:
        """Connect now, so that a failure is raised at once, and keep the connection for the first call."""
        self._spare.append(self._connect())

    def run(self, steps: Steps[T], connection: Connection | None = None) -> T:
        """Execute the steps and return their result. Statements use the caller's `connection` if one is given."""
        return drive(steps, partial(self._perform, connection))

    def close(self) -> None:
        self._state.is_closed = True
        self._closed.set()
        self.board.set_listening(False)
        self._pool.close(pooling.CLOSE_SECONDS)
        while self._spare:
            self._spare.pop().close()

    @contextmanager
    def borrowed(self) -> Iterator[Connection]:
        """Lend a connection for a `with` block. A watchdog thread cuts the connection if it is kept too long."""
        if self._has_watchdog.acquire(blocking=False):
            Thread(target=self._cut_overdue, name=pooling.NAME, daemon=True).start()
        connection = self._take()
        self._lent_at[connection] = time.monotonic()
        try:
            yield connection
        finally:
            del self._lent_at[connection]
            self._pool.putconn(connection)

    def _perform(self, callers_connection: Connection | None, step: Any) -> list[Any] | None:
        """Carry out one step. Return the rows of its last statement, or None after a pause.

        The first pause that waits for an event starts the listener, unless the connections go through a pooler.
        """
        if isinstance(step, Interval):
            if step.event is not None and self._state.can_listen and self._has_listener.acquire(blocking=False):
                Thread(target=self._listen, name=pooling.LISTENER_NAME, daemon=True).start()
            (step.event or self._closed).wait(step.seconds)
            return None
        statements = listed(step)
        if callers_connection is not None:
            return execute(
                callers_connection, statements, pooling.callers_bracket(callers_connection, psycopg.Connection)
            )
        with self.borrowed() as connection:
            bracket = self._state.bracket(connection, statements)
            return execute(connection, statements, bracket, may_prepare=bracket is None)

    def _take(self) -> Connection:
        """Wait for a live connection from the pool, and discard those that the server has closed."""
        began_at = time.monotonic()
        while True:
            seconds = self._state.slice_seconds(began_at)
            with suppress(PoolTimeout, PoolClosed):
                self._pool.open()
                connection = self._pool.getconn(seconds)
                if pooling.is_alive(connection):
                    return connection
                connection.close()
                self._pool.putconn(connection)

    def _cut_overdue(self) -> None:
        """Run the watchdog: until the pool is closed, cut each connection that has been lent for too long."""
        while not self._closed.wait(WATCH_SECONDS):
            for connection, lent_at in self._lent_at.copy().items():
                if time.monotonic() - lent_at > pooling.BUSY_SECONDS:
                    pooling.cut(connection)

    def _connect(self) -> Connection:
        """Provide a new connection for the pool, and record whether that worked for the callers who wait."""
        if self._spare:
            return self._spare.pop()
        with self._state.attempt():
            connection, is_direct = self._open(pooling.NAME)
        self._state.opened(connection, is_direct)
        return connection

    def _open(self, name: str) -> tuple[Connection, bool]:
        """Open a connection. Return it, and whether it is direct rather than through a pooler such as PgBouncer."""
        with ExitStack() as on_failure:
            connection = on_failure.enter_context(closing(dial(self._database, name)))
            is_direct = bool(execute(connection, [pooling.set_if_direct(connection)]))
            if not is_direct:
                connection.prepare_threshold = None
            on_failure.pop_all()
        return connection, is_direct

    def _listen(self) -> None:
        """Listen for notifications of ended tasks, and reconnect as needed, until the pool is closed.

        While the listener has no direct connection, the waits poll instead.
        """
        while not self._closed.is_set():
            with suppress(DatabaseUnavailable):
                connection, is_direct = self._open(pooling.LISTENER_NAME)
                with closing(connection), translated():
                    if is_direct:
                        self._relay(connection)
            self._closed.wait(pooling.RELISTEN_SECONDS)

    def _relay(self, connection: Connection) -> None:
        """Pass each notification on to the waits for that task, until the connection or the pool is closed."""
        execute(connection, [pooling.LISTEN])
        self.board.set_listening(True)
        try:
            while not self._closed.is_set():
                for notice in connection.notifies(timeout=STOP_SECONDS):
                    self.board.hear(notice.payload)
        finally:
            self.board.set_listening(False)
