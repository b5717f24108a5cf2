"""The single event loop on which a worker's process runs `async` tasks and hooks.

The loop lasts from task to task. `lifecycle` imports this module only on demand, because asyncio makes every fork
slower.
"""

import asyncio
from collections.abc import Awaitable, Generator
from contextvars import Context
from functools import cache
from typing import Any

from rmqcluster.tasks.protocol.control import Caught, TimeLimitExceeded

_runner = asyncio.Runner()
_lasting: set[asyncio.Task[Any]] = set()  # asyncio tasks that may outlive the task that is running
_awaited: list["Interruptible"] = []  # what `run` is waiting for, if anything

# Libraries clean up after a CancelledError, so the time limit is raised as an exception that is one too.
_Cancellation = type("TimeLimitExceeded", (TimeLimitExceeded, asyncio.CancelledError), {"__module__": "rmqcluster"})


class Interruptible:
    """Wraps an awaitable, so that `interrupt` can raise TimeLimitExceeded at the point where it is waiting."""

    def __init__(self, awaitable: Awaitable[Any]) -> None:
        self._steps = awaitable.__await__()
        self._task: asyncio.Task[Any] | None = None
        self._reason = ""

    def interrupt(self, reason: str) -> None:
        """Raise TimeLimitExceeded with this reason inside the awaitable, if it is being awaited."""
        if self._task is not None:
            self._reason = reason
            self._task.cancel()

    def __await__(self) -> Generator[Any, None, Any]:
        """Drive the awaitable as `await` would, but turn the cancellation by `interrupt` into the time limit."""
        self._task = asyncio.current_task()
        error = None
        try:
            while True:
                future = self._steps.send(None) if error is None else self._steps.throw(error)
                with Caught() as caught:
                    yield future
                error = caught.error
                if self._reason and isinstance(error, asyncio.CancelledError):
                    error = _Cancellation(self._reason)
                    self._reason = ""
        except StopIteration as end:
            return end.value
        finally:
            self._task = None


def run(awaitable: Awaitable[Any], context: Context | None = None) -> Any:
    """Run the awaitable to its end, and return its value.

    Unlike with `asyncio.run`, the loop stays open, and with it the connections that belong to it.
    """
    loop = _loop()
    caught = Caught()
    asyncio.set_event_loop(loop)  # a plain function may have unset it by calling asyncio.run

    async def outcome() -> Any:
        _awaited.append(Interruptible(awaitable))
        with caught:  # keep the original exception, since the loop would replace a CancelledError
            return await _awaited[-1]

    try:
        value = loop.run_until_complete(loop.create_task(outcome(), context=context))
    finally:
        _awaited.clear()
    if caught.error is not None:
        raise caught.error
    return value


def interrupt(reason: str) -> bool:
    """Raise TimeLimitExceeded in what `run` is waiting for. This is called from a signal handler.

    Returns False, and does nothing, if `run` is not active or a coroutine is executing right now. The handler can then
    raise the exception itself, in the code that is running.
    """
    if not _awaited or asyncio.current_task(_loop()) is not None:
        return False
    _loop().call_soon_threadsafe(_awaited[-1].interrupt, reason)
    return True


def keep_tasks() -> None:
    """Mark the asyncio tasks that exist now as belonging to the process, so that they do not count as stray."""
    _lasting.update(_tasks())


def has_stray_tasks() -> bool:
    """Tell whether an asyncio task is still running that `keep_tasks` has not marked."""
    return not _tasks() <= _lasting


def close() -> None:
    """Cancel whatever is still running and close the loop, as `asyncio.run` does at its end."""
    _runner.close()


def _tasks() -> set[asyncio.Task[Any]]:
    """Return the loop's unfinished asyncio tasks, without creating the loop if there is none yet."""
    return asyncio.all_tasks(_loop()) if _loop.cache_info().currsize else set()


@cache
def _loop() -> asyncio.AbstractEventLoop:
    return _runner.get_loop()
