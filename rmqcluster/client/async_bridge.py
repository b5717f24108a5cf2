"""What `AsyncPublisher` and `AsyncConsumer` share: the link between an event loop and a threaded client.

The *core* is the threaded `Publisher` or `Consumer` that does the actual work.
"""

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
    """Run a blocking function on a new thread, and return its future, which cannot be cancelled.

    A thread of its own neither has to wait for the event loop's executor nor occupies it.
    """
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
    """Lets other threads schedule a callback on the event loop that created this object.

    All calls of `wake` that come before the callback starts are merged into one run.
    """

    def __init__(self, callback: Callable[[], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._callback = callback
        self._is_due = False

    def wake(self) -> None:
        """Schedule the callback, unless it is already scheduled.

        Any thread may call this, even after the loop has been closed.
        """
        if not self._is_due:
            self._is_due = True
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._run)

    def _run(self) -> None:
        self._is_due = False  # Reset this first, or a `wake` during the callback could be missed.
        self._callback()


class AsyncClient(Generic[C]):
    """The base of the asyncio clients. It opens and closes the core, and restricts its use to one event loop."""

    def __init__(self, servers: Servers | None, name: str, create: Callable[[Servers], C]) -> None:
        self._servers = servers
        self._name = name
        self._create = create
        self._core: C | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closing: Future[None] | None = None
        self._is_closed = False
        self._pid = 0

    @property
    def server(self) -> Server | None:
        """The server that it is connected to, or None while it has no connection."""
        return None if self._core is None else self._core.server

    async def open(self) -> None:
        """Read the settings and start connecting, as `async with` does. This does not wait for a server.

        The client then belongs to the running event loop. Raises ConfigurationError if a setting is invalid.
        """
        if self._servers is None:
            self._servers = await asyncio.wrap_future(in_thread(f"{self._name} settings", configured))
        # There must be no `await` from here on, because a cancellation would leak the core.
        if self._core is None and not self._is_closed:
            self._loop = asyncio.get_running_loop()
            self._pid = os.getpid()
            self._core = self._create(self._servers)
        self._opened()

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    def _opened(self) -> C:
        """Return the core, after checking that it is open and belongs to the running event loop."""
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
        """Close the core on another thread, and wait for that. Later calls wait for the same thread."""
        self._is_closed = True
        if (core := self._core) is not None:
            self._closing = self._closing or in_thread(f"{self._name} closing", lambda: core.close(timeout))
            await asyncio.wrap_future(self._closing)
