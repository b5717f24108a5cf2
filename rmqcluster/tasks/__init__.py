"""Tasks: submitted into PostgreSQL, offered to workers through RabbitMQ, and recorded line by line.

Every name here can be imported where the extra `tasks` is not installed, as on a worker.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

from rmqcluster.errors import ConfigurationError, OperationRefused, WrongArgument
from rmqcluster.tasks._moved import Redirector
from rmqcluster.tasks.errors import DatabaseUnavailable, Deadlock, StillRunning, TaskFailed
from rmqcluster.tasks.outcomes import TaskId, TaskOutcome
from rmqcluster.tasks.protocol.control import (
    CurrentTask,
    DoNotRetry,
    RetryIn,
    TimeLimitExceeded,
    current_task,
    on_process_start,
    on_task_end,
    on_task_failure,
    on_task_start,
)
from rmqcluster.tasks.protocol.functions import Postpone, TaskFunction, secret, task

__all__ = [
    "AsyncTasks",
    "ConfigurationError",
    "CurrentTask",
    "DatabaseUnavailable",
    "Deadlock",
    "DoNotRetry",
    "OperationRefused",
    "Postpone",
    "RetryIn",
    "StillRunning",
    "TaskFailed",
    "TaskFunction",
    "TaskId",
    "TaskOutcome",
    "Tasks",
    "TimeLimitExceeded",
    "WrongArgument",
    "current_task",
    "on_process_start",
    "on_task_end",
    "on_task_failure",
    "on_task_start",
    "secret",
    "task",
]
_CLIENTS = {"Tasks": "client", "AsyncTasks": "async_client"}
_NEEDED = ("psycopg", "psycopg_pool", "cronsim")
sys.meta_path.insert(0, Redirector())  # first, so that files left by an earlier installation are not found

if TYPE_CHECKING:
    from rmqcluster.tasks.async_client import AsyncTasks
    from rmqcluster.tasks.client import Tasks
else:

    def __getattr__(name: str) -> type:
        """The clients, on demand. Without their packages, a class that says what to install when it is called."""
        if name not in _CLIENTS:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            for needed in _NEEDED:
                import_module(needed)
        except ModuleNotFoundError as missing:
            words = f"{name} needs the module {missing.name}, which is not here: install rmqcluster[tasks]"

            def refuse(*_: object, **__: object) -> None:
                raise ConfigurationError(words)

            return type(name, (), {"__init__": refuse})
        return getattr(import_module(f"{__name__}.{_CLIENTS[name]}"), name)
