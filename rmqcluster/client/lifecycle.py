"""What happens to open clients when the process forks or exits."""

import atexit
import encodings.idna  # noqa: F401 - a child forked while a resolver thread imports this would wait for it for ever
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

log = logging.getLogger("rmqcluster.client")

EXIT_SECONDS = 5.0  # half of what `docker stop` allows
LAST_SECONDS = 1.0  # at least, for what other threads and exit handlers publish after that
T = TypeVar("T")


class Flushable(Protocol):
    def flush(self, seconds: float) -> int:
        """Wait until the broker has read what was queued. Returns how many messages were never sent."""


connections: set[Flushable] = set()
_pending: set[Future[Any]] = set()
_fork_handlers: WeakValueDictionary[tuple[int, Callable[..., None]], object] = WeakValueDictionary()


class PublishFuture(Future[T]):
    """The outcome of a publish. The process waits for it at exit; a forked child cannot wait for it."""

    def __init__(self) -> None:
        super().__init__()
        self._pid = os.getpid()
        _pending.add(self)
        self.add_done_callback(untrack)

    def result(self, timeout: float | None = None) -> T:
        self._check_process()
        return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._check_process()
        return super().exception(timeout)

    def _check_process(self) -> None:
        if self._pid != os.getpid() and not self.done():
            raise Forked("this message was published before the fork; wait for its outcome in the parent process")


def untrack(future: Future[Any]) -> None:
    """Do not count this future at exit: it is done, or another one stands for its message."""
    _pending.discard(future)


def on_fork(method: Callable[[], None]) -> None:
    """Call this bound method in every forked child while its object lives. It must take no lock and start no thread."""
    assert isinstance(method, MethodType), "only a method has an object"
    _fork_handlers[id(method.__self__), method.__func__] = method.__self__  # WeakMethod can raise at shutdown


def _in_child() -> None:
    _pending.clear()
    connections.clear()
    for (_, function), owner in list(_fork_handlers.items()):
        function(owner)


class _ExitFlush:
    """Runs twice and closes nothing, because other threads and exit handlers may still publish."""

    def __init__(self) -> None:
        self._seconds = EXIT_SECONDS

    def after_main_thread(self) -> None:
        """Children of `multiprocessing` skip `atexit`, and there Python 3.12 cannot start a thread to reconnect."""
        self.run(report=all(one.daemon or one is threading.current_thread() for one in threading.enumerate()))

    def run(self, report: bool = True) -> None:
        ends_at = time.monotonic() + self._seconds
        done, waiting = wait(_pending.copy(), self._seconds)
        unsent = {one: one.flush(max(0.0, ends_at - time.monotonic())) for one in connections.copy()}
        self._seconds = max(LAST_SECONDS, ends_at - time.monotonic())
        count = sum(1 for one in done if not one.cancelled() and one.exception() is not None)
        if report:
            count += len(waiting) + sum(unsent.values())
            _pending.difference_update(waiting)
            connections.difference_update(one for one, messages in unsent.items() if messages)
        if count:
            log.warning(
                "the process exits with %d unconfirmed message(s), which may be lost; "
                "call close() and check the outcome of each publish before exiting",
                count,
            )


_exit_flush = _ExitFlush()
atexit.register(_exit_flush.run)
with suppress(AttributeError, RuntimeError):  # the latter: imported after the main thread has ended
    threading._register_atexit(_exit_flush.after_main_thread)  # type: ignore[attr-defined]
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_in_child)
