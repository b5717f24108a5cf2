"""What an application says to its worker, and asks of it: hooks, exceptions with a meaning, and the running task."""

import inspect
import os
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Self, TypeVar

RETRY_SECONDS_MAX = 30 * 86400  # as `messages` has it, which a task's process does not load
Hook = Callable[..., object]
H = TypeVar("H", bound=Hook)


class DoNotRetry(Exception):
    """Raise it in a task to have it fail now, whatever retries it has left."""

    __module__ = "rmqcluster.protocol.control"  # stored in tracebacks, where earlier releases look it up


class RetryIn(Exception):
    """Raise it in a task to have its next try wait so long, instead of the backoff. It uses up a retry."""

    __module__ = "rmqcluster.protocol.control"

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
    """Raised in a task at its `wall_seconds`, shortly before it is killed. `except Exception` does not catch it."""

    __module__ = "rmqcluster.protocol.control"


class Caught:
    """SystemExit, KeyboardInterrupt and CancelledError are outcomes of a task like any other exception."""

    error: BaseException | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        self.error = error
        return True


@dataclass(frozen=True, slots=True)
class CurrentTask:
    """The task that is running. `key` is "" if it has none.

    `try_number` is 1 plus the retries that it has used up. `attempt` is the number in its history, which also counts
    offers that no worker started.
    """

    id: str
    attempt: int
    key: str
    name: str
    try_number: int = 1


SLOT_ID = os.urandom(7).hex()  # each slot imports this once, and forks its tasks from that process
RUNNING: ContextVar[CurrentTask | None] = ContextVar("rmqcluster.task", default=None)
PROCESS_START: list[Hook] = []
TASK_START: list[Hook] = []
TASK_END: list[Hook] = []
TASK_FAILURE: list[Hook] = []


def current_task() -> CurrentTask | None:
    """The task that this code runs in; None if its function was called directly, or in a thread that it started."""
    return RUNNING.get()


def on_process_start(hook: H) -> H:
    """Call `hook()`, plain or `async`, in each process that runs tasks, before its first one."""
    return _register(PROCESS_START, hook, "on_process_start")


def on_task_start(hook: H) -> H:
    """Call `hook(task)`, plain or `async`, before each task. If it raises, the task fails without having run."""
    return _register(TASK_START, hook, "on_task_start", "task")


def on_task_end(hook: H) -> H:
    """Call `hook(task)`, plain or `async`, after each task, also after one that has raised."""
    return _register(TASK_END, hook, "on_task_end", "task")


def on_task_failure(hook: H) -> H:
    """Call `hook(task, error)`, plain or `async`, for each try that raises anything but `Postpone`."""
    return _register(TASK_FAILURE, hook, "on_task_failure", "task", "error")


def _register(hooks: list[Hook], hook: H, decorator: str, *parameters: Any) -> H:
    try:
        inspect.signature(hook).bind(*parameters)
    except TypeError:
        name = getattr(hook, "__name__", "hook")
        raise TypeError(f"@{decorator} needs a function like `def {name}({', '.join(parameters)})`") from None
    except ValueError:  # a built-in without a signature
        pass
    if hook not in hooks:
        hooks.append(hook)
    return hook
