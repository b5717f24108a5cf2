"""Calls a task's function inside a worker's process, with its hooks, Django's housekeeping and the log of its
failure.

`call` runs one task at a time, and `call_async` runs several on the loop of `event_loop.run`. Neither imports asyncio
or logging unless the application needs them.

Both use the coroutine `_run`, and differ in its argument `finish`, which resolves what a function or hook returns.
`_finish_later` simply awaits a coroutine. `_finish_now` lets `call` drive `_run` by hand without a loop, and start the
loop only for a coroutine.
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
from rmqcluster.tasks.protocol.annotations import signature_of
from rmqcluster.tasks.protocol.control import Caught, CurrentTask, DoNotRetry, RetryIn, TimeLimitExceeded
from rmqcluster.tasks.protocol.functions import Postpone, TaskFunction
from rmqcluster.tasks.protocol.task_ids import positional_of
from rmqcluster.tasks.protocol.values import UnfitValue, arguments_of, result_of

if TYPE_CHECKING:
    import asyncio

LOGGER = "rmqcluster.task"
HOOK_LOGGER = "rmqcluster.task.hooks"
EVENT_LOOP = "rmqcluster.tasks.protocol.event_loop"
# The frames of these modules are cut from the beginning of a task's traceback.
HIDDEN_MODULES = (
    "rmqcluster.django.",
    "rmqcluster.tasks.protocol.",
    "rmqcluster.tasks.worker.",
    "asyncio.",
    "importlib.",
)
Finish = Callable[[Any], Awaitable[Any]]  # resolves to the value, or to its result if it is a coroutine


@dataclass(frozen=True, slots=True)
class CallOutcome:
    """The encoded result of a function, or the exception that it raised.

    The caller writes the traceback into the task's log.
    """

    result: bytes = b""
    error: BaseException | None = None
    is_final: bool = False  # the error is one that no retry can help
    retry_seconds: float | None = None  # the delay that `RetryIn` has asked for


class _Process:
    """The state that all tasks of this process share."""

    has_started = False  # the hooks of `on_process_start` have run
    running = 0  # how many tasks are running
    is_interruptible = False  # a task has not reached its closing hooks yet, so `interrupt` may raise


def call(function: TaskFunction[..., Any], payload: bytes, task: CurrentTask) -> CallOutcome:
    """Run one task, whose function is plain or `async`, and return its outcome. No event loop may be running.

    Every exception becomes the outcome, including SystemExit and its like.
    """
    if inspect.iscoroutinefunction(function.function):
        return cast(CallOutcome, import_module(EVENT_LOOP).run(call_async(function, payload, task)))
    # Drive `_run` in the task's own context. It pauses only to hand over a coroutine, such as an `async` hook's.
    context = copy_context()
    steps = _run(function, payload, task, _finish_now)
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
    """Run one task on the running loop, and return its outcome. Give each call an asyncio task of its own.

    If that asyncio task is cancelled, the CancelledError is the outcome, and is not logged. After `wall_seconds`, the
    function gets TimeLimitExceeded at the point where it is waiting.
    """
    run = _run(function, payload, task, _finish_later)
    if wall_seconds is None:
        return await run
    limited = import_module(EVENT_LOOP).Interruptible(run)
    loop = sys.modules["asyncio"].get_running_loop()
    timer = loop.call_later(wall_seconds, limited.interrupt, overdue(wall_seconds))
    try:
        return cast(CallOutcome, await limited)
    finally:
        timer.cancel()


def overdue(wall_seconds: float) -> str:
    """Return the reason that is given when a task reaches its time limit."""
    return f"ran for longer than {wall_seconds:g} s"


def interrupt(reason: str) -> None:
    """Raise TimeLimitExceeded in the function that `call` runs, unless it has ended. A signal handler calls this."""
    if _Process.is_interruptible and not ((loop := loop_in_use()) and loop.interrupt(reason)):
        raise TimeLimitExceeded(reason)


def loop_in_use() -> ModuleType | None:
    """Return the module `event_loop` if something has needed it so far, or else None."""
    return sys.modules.get(EVENT_LOOP)


def traceback_of(error: BaseException) -> str:
    """Format the exception's traceback, beginning at the first frame of the application's own code."""
    return "".join(traceback.format_exception(type(error), error, _users_frames(error)))


async def _run(function: TaskFunction[..., Any], payload: bytes, task: CurrentTask, finish: Finish) -> CallOutcome:
    """Run a task's hooks and its function in order, and return the outcome.

    This serves plain and `async` functions alike: with `_finish_now` it needs no event loop.
    """
    token = control.RUNNING.set(task)
    own_error = None
    _Process.running += 1
    with Caught() as caught:
        try:
            _Process.is_interruptible = True
            await _begin(task, finish)
            args, kwargs = arguments_of(function, payload, positional_of(task.id))
            try:
                value = await finish(function.function(*args, **kwargs))
            except TypeError as type_error:
                # Check the arguments against the signature only now, as that takes longer than a small task.
                _check_fit(function, args, kwargs)
                # The function itself raised this. If it is an UnfitValue, it is about a task that the function
                # submitted and not about its own payload, so a retry may help.
                own_error = type_error
                raise
            outcome = CallOutcome(result_of(function, value, task.id))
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
    """Prepare for a task: run the process's start hooks once, set up its context and Django, and run its hooks."""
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
    """Run the hooks of `on_process_start`, and keep the context variables and asyncio tasks that they create."""
    if _Process.has_started:  # another task ran the hooks while this one waited for the lock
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
    """Return the function that checks Django's connections, in the form that suits this kind of task.

    Coroutines reach the database through a thread of asgiref, so for them the check must run in that thread.
    """
    check: Callable[[bool, bool], object] = frameworks.check_django_connections
    return check if finish is _finish_now else import_module("asgiref.sync").sync_to_async(check)


@coroutine
def _finish_now(value: Any) -> Generator[Any, Any, Any]:
    """Return a plain value as it is, or yield a coroutine to `call`, which runs it and sends back its result.

    The loop cannot be started from here, because it can enter the task's context only once that has been left.
    """
    return (yield value) if inspect.iscoroutine(value) else value


async def _finish_later(value: Any) -> Any:
    return await value if inspect.iscoroutine(value) else value


async def _despite_errors(finish: Finish, hook: control.Hook, *arguments: object) -> None:
    """Call a hook after the task, and only log its exception. The task must not run again because of such a hook."""
    with Caught() as caught:
        await finish(hook(*arguments))
    if (error := caught.error) is not None:
        exc_info = type(error), error, _users_frames(error)
        name = getattr(hook, "__qualname__", hook)
        import_module("logging").getLogger(HOOK_LOGGER).error("%s failed after the task", name, exc_info=exc_info)


def _check_fit(function: TaskFunction[..., Any], args: Any, kwargs: Any) -> None:
    """Raise UnfitValue if the function cannot be called with these arguments."""
    signature = signature_of(function.function)
    try:
        signature.bind(*args, **kwargs)
    except TypeError as error:
        parameters = ", ".join(signature.parameters)
        raise UnfitValue(f"the payload does not fit {function.name}({parameters}): {error}") from None


def _is_cancelled(error: BaseException, finish: Finish) -> bool:
    """Tell whether the error comes from a cancellation of the asyncio task in which `call_async` runs."""
    if finish is _finish_now or isinstance(error, Exception | TimeLimitExceeded):
        return False
    return bool(sys.modules["asyncio"].current_task().cancelling())


def _log_failure(task: CurrentTask, error: BaseException) -> None:
    """Report a task's exception to the application's logging and to Sentry, if it uses them.

    Handlers that write to standard output or error are skipped. They would write into the task's log, which gets the
    traceback from the caller anyway.
    """
    if (logging := sys.modules.get("logging")) is None:
        return
    logger = ancestor = logging.getLogger(LOGGER)
    handlers = [logging.lastResort]
    while ancestor is not None:
        handlers = handlers + ancestor.handlers
        ancestor = ancestor.parent
    for handler in handlers:
        if getattr(handler, "stream", None) in (sys.stdout, sys.stderr):
            handler.addFilter(_is_no_failure)
    extra = {"task_id": task.id, "task_name": task.name, "task_attempt": task.attempt}
    exc_info = type(error), error, _users_frames(error)
    with suppress(Exception):  # a broken handler must not affect the task
        logger.error("task %s failed", task.name, exc_info=exc_info, extra=extra)
    # From version 3 on, Sentry makes no event of a log record unless it is asked to. If it has made one, it drops
    # this duplicate.
    if (sentry := sys.modules.get("sentry_sdk")) is not None:
        with suppress(Exception):
            sentry.capture_exception(exc_info, extras=extra, tags={"task": task.name})


def _is_no_failure(record: Any) -> bool:
    """Tell whether a log record is anything but the report of `_log_failure`. This is a filter for handlers."""
    return bool(record.name != LOGGER)


def _users_frames(error: BaseException) -> TracebackType | None:
    """Return the exception's traceback without the leading frames of `HIDDEN_MODULES`."""
    trace = error.__traceback__
    while trace is not None and f"{trace.tb_frame.f_globals.get('__name__')}.".startswith(HIDDEN_MODULES):
        trace = trace.tb_next
    return trace
