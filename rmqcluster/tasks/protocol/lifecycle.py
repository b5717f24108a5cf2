"""How a worker calls a function: runs its hooks, checks Django's connections, and logs its failure.

`call` is for one task at a time, and `call_async` for several on the loop of `event_loop.run`. Neither imports asyncio
or logging unless the application needs them.
"""

import inspect
import sys
import traceback
from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import cache, partial
from importlib import import_module
from types import ModuleType, TracebackType, coroutine
from typing import TYPE_CHECKING, Any, cast

from rmqcluster.tasks.protocol import control, frameworks, task_context
from rmqcluster.tasks.protocol.control import Caught, CurrentTask, DoNotRetry, RetryIn, TimeLimitExceeded
from rmqcluster.tasks.protocol.functions import Postpone, TaskFunction
from rmqcluster.tasks.protocol.task_ids import positional_of
from rmqcluster.tasks.protocol.values import UnfitValue, arguments_of, result_of

if TYPE_CHECKING:
    import asyncio

LOGGER, HOOK_LOGGER = "rmqcluster.task", "rmqcluster.task.hooks"
EVENT_LOOP = "rmqcluster.tasks.protocol.event_loop"
HIDDEN_MODULES = (
    "rmqcluster.django.",
    "rmqcluster.tasks.protocol.",
    "rmqcluster.tasks.worker.",
    "asyncio.",
    "importlib.",
)
Finish = Callable[[Any], Awaitable[Any]]  # gives a value, or what it resolves to if it is awaitable


@dataclass(frozen=True, slots=True)
class CallOutcome:
    """The encoded result, or what was raised. The runner puts the traceback into the task's log."""

    result: bytes = b""
    error: BaseException | None = None
    is_final: bool = False
    retry_seconds: float | None = None


class _Process:
    has_started = False  # its hooks have run
    running = 0  # tasks
    is_interruptible = False


def call(function: TaskFunction[..., Any], payload: bytes, task: CurrentTask) -> CallOutcome:
    """Plain or `async`, while no loop runs. SystemExit and its like are outcomes as any other exception."""
    if inspect.iscoroutinefunction(function.function):
        return cast(CallOutcome, import_module(EVENT_LOOP).run(call_async(function, payload, task)))
    context, steps = copy_context(), _run(function, payload, task, _finish_now)
    step = partial(steps.send, None)
    while True:
        try:
            awaited = context.run(step)
        except StopIteration as end:
            return cast(CallOutcome, end.value)
        with Caught() as caught:
            step = partial(steps.send, import_module(EVENT_LOOP).run(awaited, context))
        if caught.error is not None:
            step = partial(steps.throw, caught.error)


async def call_async(
    function: TaskFunction[..., Any], payload: bytes, task: CurrentTask, wall_seconds: float | None = None
) -> CallOutcome:
    """Each in an asyncio task of its own. If that is cancelled, the CancelledError is the outcome, and is not logged.

    After `wall_seconds` the function gets TimeLimitExceeded where it waits.
    """
    run = _run(function, payload, task, _finish_later)
    if wall_seconds is None:
        return await run
    limited, loop = import_module(EVENT_LOOP).Interruptible(run), sys.modules["asyncio"].get_running_loop()
    timer = loop.call_later(wall_seconds, limited.interrupt, overdue(wall_seconds))
    try:
        return cast(CallOutcome, await limited)
    finally:
        timer.cancel()


def overdue(wall_seconds: float) -> str:
    return f"ran for longer than {wall_seconds:g} s"


def interrupt(reason: str) -> None:
    """From a signal handler: the function that `call` runs gets TimeLimitExceeded, unless it has ended."""
    if _Process.is_interruptible and not ((loop := loop_in_use()) and loop.interrupt(reason)):
        raise TimeLimitExceeded(reason)


def loop_in_use() -> ModuleType | None:
    """The module `event_loop`, if it has been needed."""
    return sys.modules.get(EVENT_LOOP)


def traceback_of(error: BaseException) -> str:
    """From the first frame that is the user's."""
    return "".join(traceback.format_exception(type(error), error, _users_frames(error)))


async def _run(function: TaskFunction[..., Any], payload: bytes, task: CurrentTask, finish: Finish) -> CallOutcome:
    """One text for both kinds of function: with `_finish_now` it needs no loop."""
    token, own_error = control.RUNNING.set(task), None
    _Process.running += 1
    with Caught() as caught:
        try:
            _Process.is_interruptible = True
            await _begin(task, finish)
            args, kwargs = arguments_of(function, payload, positional_of(task.id))
            try:
                value = await finish(function.function(*args, **kwargs))
            except TypeError as raised:
                _check_fit(function, args, kwargs)  # only now, as it takes longer than a small task
                own_error = raised  # an UnfitValue of a task that it submits says nothing about its own payload
                raise
            outcome = CallOutcome(result_of(function, value))
        finally:
            _Process.is_interruptible = False
    if (error := caught.error) is not None:
        is_final = isinstance(error, DoNotRetry) or (isinstance(error, UnfitValue) and error is not own_error)
        outcome = CallOutcome(b"", error, is_final, error.seconds if isinstance(error, RetryIn) else None)
        if not isinstance(error, Postpone) and not _is_cancelled(error, finish):
            _log_failure(task, error)
            for hook in control.TASK_FAILURE:
                await _despite_errors(finish, hook, task, error)
    for hook in reversed(control.TASK_END):
        await _despite_errors(finish, hook, task)
    if frameworks.has_django():
        await _despite_errors(finish, _django_check(finish), False, _Process.running == 1)
        await _despite_errors(finish, frameworks.keep_django_backends)
    _Process.running -= 1
    control.RUNNING.reset(token)
    return outcome


async def _begin(task: CurrentTask, finish: Finish) -> None:
    if control.PROCESS_START and not _Process.has_started:
        if finish is _finish_now:
            await _start_process(finish)
        else:
            async with _start_lock():
                await _start_process(finish)
    task_context.prepare()
    if frameworks.has_django():
        frameworks.reuse_django_backends()
        await finish(_django_check(finish)(True, _Process.running == 1))
    for hook in control.TASK_START:
        await finish(hook(task))


async def _start_process(finish: Finish) -> None:
    if _Process.has_started:  # by the task that had the lock
        return
    with task_context.kept_for_process():
        for hook in control.PROCESS_START:
            await finish(hook())
    _Process.has_started = True
    if loop := loop_in_use():
        loop.keep_tasks()


@cache
def _start_lock() -> "asyncio.Lock":
    lock: asyncio.Lock = sys.modules["asyncio"].Lock()
    return lock


def _django_check(finish: Finish) -> Callable[[bool, bool], object]:
    """Coroutines reach the database through a thread of asgiref, which has the connections."""
    check: Callable[[bool, bool], object] = frameworks.check_django_connections
    return check if finish is _finish_now else import_module("asgiref.sync").sync_to_async(check)


@coroutine
def _finish_now(value: Any) -> Generator[Any, Any, Any]:
    """Hands a coroutine to `call`: the loop can enter the task's context only once that has been left."""
    return (yield value) if inspect.iscoroutine(value) else value


async def _finish_later(value: Any) -> Any:
    return await value if inspect.iscoroutine(value) else value


async def _despite_errors(finish: Finish, hook: control.Hook, *arguments: object) -> None:
    """The function has run, and must not run again because of what follows it."""
    with Caught() as caught:
        await finish(hook(*arguments))
    if (error := caught.error) is not None:
        exc_info = type(error), error, _users_frames(error)
        name = getattr(hook, "__qualname__", hook)
        import_module("logging").getLogger(HOOK_LOGGER).error("%s failed after the task", name, exc_info=exc_info)


def _check_fit(function: TaskFunction[..., Any], args: Any, kwargs: Any) -> None:
    signature = inspect.signature(function.function)
    try:
        signature.bind(*args, **kwargs)
    except TypeError as error:
        parameters = ", ".join(signature.parameters)
        raise UnfitValue(f"the payload does not fit {function.name}({parameters}): {error}") from None


def _is_cancelled(error: BaseException, finish: Finish) -> bool:
    if finish is _finish_now or isinstance(error, Exception | TimeLimitExceeded):
        return False
    return bool(sys.modules["asyncio"].current_task().cancelling())


def _log_failure(task: CurrentTask, error: BaseException) -> None:
    """For every handler but those that write into the task's log, which gets the traceback from the runner."""
    if (logging := sys.modules.get("logging")) is None:
        return
    logger = above = logging.getLogger(LOGGER)
    handlers = [logging.lastResort]
    while above is not None:
        handlers, above = handlers + above.handlers, above.parent
    for handler in handlers:
        if getattr(handler, "stream", None) in (sys.stdout, sys.stderr):
            handler.addFilter(_is_no_failure)
    extra = {"task_id": task.id, "task_name": task.name, "task_attempt": task.attempt}
    exc_info = type(error), error, _users_frames(error)
    with suppress(Exception):  # of a handler
        logger.error("task %s failed", task.name, exc_info=exc_info, extra=extra)
    # From version 3 on, it makes no event of a log record unless it is asked to. It drops a duplicate.
    if (sentry := sys.modules.get("sentry_sdk")) is not None:
        with suppress(Exception):
            sentry.capture_exception(exc_info, extras=extra, tags={"task": task.name})


def _is_no_failure(record: Any) -> bool:
    return bool(record.name != LOGGER)


def _users_frames(error: BaseException) -> TracebackType | None:
    trace = error.__traceback__
    while trace is not None and f"{trace.tb_frame.f_globals.get('__name__')}.".startswith(HIDDEN_MODULES):
        trace = trace.tb_next
    return trace
