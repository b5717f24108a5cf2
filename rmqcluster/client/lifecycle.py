"""Takes care of open clients when the process forks or exits.

At exit, the process waits a few seconds for outstanding confirms and acknowledgements, and logs how many messages may
be lost. After a fork, the child runs the handlers that clients have registered with `on_fork`.
"""

import atexit
import encodings.idna  # noqa: F401 - loaded early, because a child forked during a resolver's import would deadlock
import logging
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from types import MethodType
from typing import Any, Protocol, TypeVar
from weakref import WeakValueDictionary

from rmqcluster.client.errors import Forked
from rmqcluster.client.unread import UnreadFailures

log = logging.getLogger("rmqcluster.client")

EXIT_SECONDS = 5.0  # the wait at exit: half of what `docker stop` allows
# A second flush waits at least this long, for what other threads and exit handlers publish after the first.
LAST_SECONDS = 1.0
T = TypeVar("T")


class Flushable(Protocol):
    """A connection that may still have something to send when the process exits."""

    def flush(self, seconds: float) -> int:
        """Wait until the broker has read what was queued. Returns how many messages were never sent."""


connections: set[Flushable] = set()  # all open connections of this process
_pending: set[Future[Any]] = set()  # the publishes that have no outcome yet
# Maps the id of an object and one of its functions to that object. An entry disappears with its object.
_fork_handlers: WeakValueDictionary[tuple[int, Callable[..., None]], object] = WeakValueDictionary()


class PublishFuture(Future[T]):
    """The future of one publish, for which the process waits at exit.

    Its failure is among `unread` until the program reads it, adds a callback or cancels it. In a forked child it would
    never complete, so waiting for it there raises `Forked`.
    """

    def __init__(self, unread: UnreadFailures | None) -> None:
        super().__init__()
        self._pid = os.getpid()
        self._unread = unread
        self._readers = 0  # the waiting threads and the callbacks
        _pending.add(self)
        super().add_done_callback(untrack)

    def result(self, timeout: float | None = None) -> T:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if self._pid != os.getpid() and not self.done():
            raise Forked("this message was published before the fork; wait for its outcome in the parent process")
        self._readers += 1
        try:
            error = super().exception(timeout)
        finally:
            self._readers -= 1
        if error is not None:
            self._mark_read()
        return error

    def add_done_callback(self, fn: Callable[[Future[T]], object]) -> None:
        self._readers += 1
        super().add_done_callback(fn)
        self._mark_read()

    def cancel(self) -> bool:
        is_cancelled = super().cancel()
        self._mark_read()
        return is_cancelled

    def set_exception(self, exception: BaseException | None) -> None:
        if self._unread is not None and exception is not None and not self._readers:
            self._unread.add(self, exception)
        super().set_exception(exception)

    def _mark_read(self) -> None:
        if self._unread is not None:
            self._unread.forget(self)


def untrack(future: Future[Any]) -> None:
    """Stop waiting for this future at exit, because it is done or another future stands for the same message."""
    _pending.discard(future)


def on_fork(method: Callable[[], None]) -> None:
    """Have a bound method called in every forked child, for as long as its object lives.

    The method must take no lock and start no thread.
    """
    assert isinstance(method, MethodType), "only a method has an object"
    # A `weakref.WeakMethod` would be simpler, but can raise an exception at shutdown.
    _fork_handlers[id(method.__self__), method.__func__] = method.__self__


def _in_child() -> None:
    """Forget the parent's publishes and connections, and run the fork handlers."""
    _pending.clear()
    connections.clear()
    for (_, function), owner in list(_fork_handlers.items()):
        function(owner)


class _ExitFlush:
    """Waits for outstanding messages when the process exits.

    It runs twice: when the main thread ends, and as an `atexit` handler. It closes nothing, because other threads and
    exit handlers may still publish.
    """

    def __init__(self) -> None:
        self._seconds = EXIT_SECONDS

    def after_main_thread(self) -> None:
        """Flush when the main thread ends. Give up on what remains only if no other thread keeps the process alive.

        `atexit` alone is not enough: children of `multiprocessing` skip it, and during it Python 3.12 cannot start the
        thread that a reconnect needs.
        """
        self.run(report=all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()))

    def run(self, report: bool = True) -> None:
        """Wait for pending publishes, flush the connections, and log how many messages were not confirmed.

        Publishes that fail during the wait are always counted. With `report`, so are the messages that are still
        waiting, and a later run no longer waits for them.
        """
        ends_at = time.monotonic() + self._seconds
        done, waiting = wait(_pending.copy(), self._seconds)
        unsent = {
            connection: connection.flush(max(0.0, ends_at - time.monotonic())) for connection in connections.copy()
        }
        self._seconds = max(LAST_SECONDS, ends_at - time.monotonic())
        unconfirmed = sum(1 for future in done if not future.cancelled() and future.exception() is not None)
        if report:
            unconfirmed += len(waiting) + sum(unsent.values())
            _pending.difference_update(waiting)
            connections.difference_update(connection for connection, messages in unsent.items() if messages)
        if unconfirmed:
            log.warning(
                "the process exits with %d unconfirmed message(s), which may be lost; "
                "check the outcome of each publish, and call close() before exiting",
                unconfirmed,
            )


_exit_flush = _ExitFlush()
atexit.register(_exit_flush.run)
# RuntimeError means that this module is being imported after the main thread has ended.
with suppress(AttributeError, RuntimeError):
    threading._register_atexit(_exit_flush.after_main_thread)  # type: ignore[attr-defined]
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
