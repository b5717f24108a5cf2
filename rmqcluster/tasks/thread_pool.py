"""Carries out the client's steps for threads."""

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
from rmqcluster.tasks.storage.database import Connection, dial, execute, login, translated
from rmqcluster.tasks.storage.steps import Interval, Steps, T, drive, listed
from rmqcluster.tasks.waiting import Board

STOP_SECONDS = 0.1  # until the listener notices that it is to end
WATCH_SECONDS = 1.0


class ThreadedPool:
    """The connections of one process. It starts no thread before it is used, so it may be created before a fork."""

    def __init__(self, where: str, size: int) -> None:
        self._where, self._state, self.board = where, pooling.PoolState(size), Board(Event)
        self._pool: ConnectionPool[Connection] = ConnectionPool(**self._state.arguments(self._connect))
        self._spare: list[Connection] = []
        self._lent_at: dict[Connection, float] = {}
        self._has_listener, self._has_watchdog, self._closed = Lock(), Lock(), Event()

    def check(self) -> None:
        """Connect now, and keep the connection for the first call."""
        self._spare.append(self._connect())

    def run(self, steps: Steps[T], connection: Connection | None = None) -> T:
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
        if self._has_watchdog.acquire(blocking=False):
            Thread(target=self._cut_overdue, name=pooling.NAME, daemon=True).start()
        connection = self._take()
        self._lent_at[connection] = time.monotonic()
        try:
            yield connection
        finally:
            del self._lent_at[connection]
            self._pool.putconn(connection)

    def _perform(self, callers: Connection | None, step: Any) -> list[Any] | None:
        if isinstance(step, Interval):
            if step.event is not None and self._state.can_listen and self._has_listener.acquire(blocking=False):
                Thread(target=self._listen, name=pooling.LISTENER_NAME, daemon=True).start()
            (step.event or self._closed).wait(step.seconds)
            return None
        statements = listed(step)
        if callers is not None:
            return execute(callers, statements, pooling.callers_bracket(callers, psycopg.Connection))
        with self.borrowed() as connection:
            bracket = self._state.bracket(connection, statements)
            return execute(connection, statements, bracket, may_prepare=bracket is None)

    def _take(self) -> Connection:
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
        while not self._closed.wait(WATCH_SECONDS):
            for connection, lent_at in self._lent_at.copy().items():
                if time.monotonic() - lent_at > pooling.BUSY_SECONDS:
                    pooling.cut(connection)

    def _connect(self) -> Connection:
        if self._spare:
            return self._spare.pop()
        try:
            connection, is_direct = self._open(pooling.NAME)
        except DatabaseUnavailable as error:
            self._state.failed(error)
            raise
        self._state.opened(connection, is_direct)
        return connection

    def _open(self, name: str) -> tuple[Connection, bool]:
        with ExitStack() as failed:
            connection = failed.enter_context(closing(drive(login(self._where, name), dial)))
            is_direct = bool(execute(connection, [pooling.set_if_direct(connection)]))
            if not is_direct:
                connection.prepare_threshold = None
            failed.pop_all()
        return connection, is_direct

    def _listen(self) -> None:
        """Until `close`. While it has no connection, those who wait poll."""
        while not self._closed.is_set():
            with suppress(DatabaseUnavailable):
                connection, is_direct = self._open(pooling.LISTENER_NAME)
                with closing(connection), translated():
                    if is_direct:
                        self._relay(connection)
            self._closed.wait(pooling.RELISTEN_SECONDS)

    def _relay(self, connection: Connection) -> None:
        execute(connection, [pooling.LISTEN])
        self.board.set_listening(True)
        try:
            while not self._closed.is_set():
                for notice in connection.notifies(timeout=STOP_SECONDS):
                    self.board.hear(notice.payload)
        finally:
            self.board.set_listening(False)
