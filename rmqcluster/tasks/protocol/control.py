"""The API that code inside a task uses: hooks, exceptions that control retries, and `current_task`."""

import os
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Self, TypeVar

from rmqcluster.tasks.protocol.annotations import signature_of

RETRY_SECONDS_MAX = 30 * 86400  # repeated from `messages`, so that this module need not import it
Hook = Callable[..., object]
H = TypeVar("H", bound=Hook)


class DoNotRetry(Exception):
    """Raise this in a task to make it fail at once, even if it has retries left."""


class RetryIn(Exception):
    """Raise this in a task to set the delay before its next try, in place of the backoff.

    It uses up a retry, so the task fails if none is left.
    """

    def __init__(self, seconds: float | timedelta) -> None:
        seconds = seconds.total_seconds() if isinstance(seconds, timedelta) else seconds
        if isinstance(seconds, bool) or not isinstance(seconds, int | float):
            raise TypeError(f"RetryIn takes a number of seconds or a timedelta, not {seconds!r}")
        if not 0 <= seconds <= RETRY_SECONDS_MAX:
            raise ValueError(f"RetryIn takes 0 to {RETRY_SECONDS_MAX} seconds, not {seconds!r}")
        super().__init__(seconds)
        self.seconds = float(seconds)

    def __str__(self) -> str:
        return f"asked for another try in {self.seconds:g} s"


class TimeLimitExceeded(BaseException):
    """Raised inside a task when it reaches its `wall_seconds`, shortly before it is killed.

    It is a BaseException, so `except Exception` does not catch it.
    """


class Caught:
    """A context manager that suppresses any exception, and keeps it in `error`.

    That includes SystemExit, KeyboardInterrupt and CancelledError, which are outcomes of a task like any other
    exception.
    """

    error: BaseException | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        self.error = error
        return True


@dataclass(frozen=True, slots=True)
class CurrentTask:
    """What a running task knows about itself, as `current_task()` returns it.

    `name` is the name of its definition, and `key` is "" if it was submitted without one. `try_number` is 1 plus the
    retries that it has used up. `attempt` is the number in its history, which also counts offers that no worker
    started.
    """

    id: str
    attempt: int
    key: str
    name: str
    try_number: int = 1


# Identifies the worker's slot: its warm process imports this module once, and the processes of its tasks are
# forks of that one.
SLOT_ID = os.urandom(7).hex()
RUNNING: ContextVar[CurrentTask | None] = ContextVar("rmqcluster.task", default=None)
# The hooks that the application has registered, which `lifecycle` calls.
PROCESS_START: list[Hook] = []
TASK_START: list[Hook] = []
TASK_END: list[Hook] = []
TASK_FAILURE: list[Hook] = []


def current_task() -> CurrentTask | None:
    """Return the task that this code is running in.

    Returns None outside a task, as when a test calls the function directly. It also returns None in a thread that the
    task has started, unless that thread has a copy of the task's context, as with `asyncio.to_thread`.
    """
    return RUNNING.get()


def on_process_start(hook: H) -> H:
    """Register `hook()`, plain or `async`, to be called in each process that runs tasks, before its first task."""
    return _register(PROCESS_START, hook, "on_process_start")


def on_task_start(hook: H) -> H:
    """Register `hook(task)`, plain or `async`, to be called before each task.

    If the hook raises an exception, the function is not called, and the try ends as if the function had raised it.
    """
    return _register(TASK_START, hook, "on_task_start", "task")


def on_task_end(hook: H) -> H:
    """Register `hook(task)`, plain or `async`, to be called after each try, even one that has raised an exception.

    It is not called if the task's process is killed. An exception in the hook is only logged.
    """
    return _register(TASK_END, hook, "on_task_end", "task")


def on_task_failure(hook: H) -> H:
    """Register `hook(task, error)`, plain or `async`, to be called after each try that raises an exception.

    It is not called for `Postpone`, or for a cancellation.
    """
    return _register(TASK_FAILURE, hook, "on_task_failure", "task", "error")


def _register(hooks: list[Hook], hook: H, decorator: str, *parameters: Any) -> H:
    """Add the hook to the list, unless it is there already. Raises TypeError if it cannot take those parameters."""
    try:
        signature_of(hook).bind(*parameters)
    except TypeError:
        name = getattr(hook, "__name__", "hook")
        raise TypeError(f"@{decorator} needs a function like `def {name}({', '.join(parameters)})`") from None
    except ValueError:  # a built-in without a signature
        pass
    if hook not in hooks:
        hooks.append(hook)
    return hook
