"""What connects an event loop to a client whose connection has a thread of its own."""

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from threading import Thread
from typing import Generic, Protocol, Self, TypeVar

from rmqcluster.client.errors import Closed, Forked
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers, configured

T = TypeVar("T")


class _Core(Protocol):
    @property
    def server(self) -> Server | None: ...

    def close(self, timeout: float) -> None: ...


C = TypeVar("C", bound=_Core)


def in_thread(name: str, function: Callable[[], T]) -> "Future[T]":
    """Start a blocking call that cannot be cancelled. It neither waits for the loop's executor nor occupies it."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def call() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    Thread(target=call, name=f"rmqcluster {name}", daemon=True).start()
    return future


class LoopWaker:
    """Has a callback run on the running loop, once for any number of calls that come before it does."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._loop, self._callback, self._is_due = asyncio.get_running_loop(), callback, False

    def wake(self) -> None:
        """For any thread, also after the loop was closed."""
        if not self._is_due:
            self._is_due = True
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._run)

    def _run(self) -> None:
        self._is_due = False  # first, or what arrives during the callback could be missed
        self._callback()


class AsyncClient(Generic[C]):
    """Opens and closes the threaded client that does the work, and keeps its use to one event loop."""

    def __init__(self, servers: Servers | None, name: str, create: Callable[[Servers], C]) -> None:
        self._servers, self._name, self._create = servers, name, create
        self._core: C | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closing: Future[None] | None = None
        self._is_closed, self._pid = False, 0

    @property
    def server(self) -> Server | None:
        """Where it is connected to now."""
        return None if self._core is None else self._core.server

    async def open(self) -> None:
        """Read the settings and start connecting, as `async with` does. It then belongs to the running event loop.

        Does not wait for a server. Raises ConfigurationError.
        """
        if self._servers is None:
            self._servers = await asyncio.wrap_future(in_thread(f"{self._name} settings", configured))
        if self._core is None and not self._is_closed:  # no await from here on: a cancellation would leak it
            self._loop, self._pid = asyncio.get_running_loop(), os.getpid()
            self._core = self._create(self._servers)
        self._opened()

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    def _opened(self) -> C:
        if self._is_closed:
            raise Closed(f"this {self._name} is closed")
        if self._core is None:
            raise Closed(f"this {self._name} is not open yet; use it in `async with`, or await its open()")
        if self._loop is not asyncio.get_running_loop():
            if self._pid != os.getpid():
                raise Forked(f"{self._name} belongs to process {self._pid}; open a new one after the fork")
            raise RuntimeError(f"this {self._name} was opened in another event loop; open one for each loop")
        return self._core

    async def _close(self, timeout: float) -> None:
        self._is_closed = True
        if (core := self._core) is not None:
            self._closing = self._closing or in_thread(f"{self._name} closing", lambda: core.close(timeout))
            await asyncio.wrap_future(self._closing)
