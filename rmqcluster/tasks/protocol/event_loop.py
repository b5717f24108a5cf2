"""The one event loop of a process that runs tasks. Imported on demand, because asyncio makes every fork slower."""

import asyncio
from collections.abc import Awaitable, Generator
from contextvars import Context
from functools import cache
from typing import Any

from rmqcluster.tasks.protocol.control import Caught, TimeLimitExceeded

_runner = asyncio.Runner()
_lasting: set[asyncio.Task[Any]] = set()
_awaited: list["Interruptible"] = []

# Libraries clean up after a CancelledError, so it is both.
_Cancellation = type("TimeLimitExceeded", (TimeLimitExceeded, asyncio.CancelledError), {"__module__": "rmqcluster"})


class Interruptible:
    """Awaits something, in which `interrupt` raises TimeLimitExceeded where it waits."""

    def __init__(self, awaitable: Awaitable[Any]) -> None:
        self._steps = awaitable.__await__()
        self._task: asyncio.Task[Any] | None = None
        self._reason = ""

    def interrupt(self, reason: str) -> None:
        if self._task is not None:
            self._reason = reason
            self._task.cancel()

    def __await__(self) -> Generator[Any, None, Any]:
        self._task, thrown = asyncio.current_task(), None
        try:
            while True:
                future = self._steps.send(None) if thrown is None else self._steps.throw(thrown)
                with Caught() as caught:
                    yield future
                thrown = caught.error
                if self._reason and isinstance(thrown, asyncio.CancelledError):
                    thrown, self._reason = _Cancellation(self._reason), ""
        except StopIteration as end:
            return end.value
        finally:
            self._task = None


def run(awaitable: Awaitable[Any], context: Context | None = None) -> Any:
    """Like `asyncio.run`, but the loop stays, and with it the connections that belong to it."""
    loop, caught = _loop(), Caught()
    asyncio.set_event_loop(loop)  # a plain function may have called asyncio.run

    async def outcome() -> Any:
        _awaited.append(Interruptible(awaitable))
        with caught:  # the loop would replace a CancelledError
            return await _awaited[-1]

    try:
        value = loop.run_until_complete(loop.create_task(outcome(), context=context))
    finally:
        _awaited.clear()
    if caught.error is not None:
        raise caught.error
    return value


def interrupt(reason: str) -> bool:
    """From a signal handler. False unless `run` waits; then the handler can raise in the code that is running."""
    if not _awaited or asyncio.current_task(_loop()) is not None:
        return False
    _loop().call_soon_threadsafe(_awaited[-1].interrupt, reason)
    return True


def keep_tasks() -> None:
    """Those that exist now belong to the process."""
    _lasting.update(_tasks())


def has_stray_tasks() -> bool:
    return not _tasks() <= _lasting


def close() -> None:
    """Cancel what still runs, as `asyncio.run` does at its end."""
    _runner.close()


def _tasks() -> set[asyncio.Task[Any]]:
    return asyncio.all_tasks(_loop()) if _loop.cache_info().currsize else set()


@cache
def _loop() -> asyncio.AbstractEventLoop:
    return _runner.get_loop()
