"""The public API for tasks: define them with `@task`, and submit them with `Tasks` or `AsyncTasks`.

A task is stored in PostgreSQL, offered to a worker through RabbitMQ, and each change of its state is recorded in its
history. Every name here can be imported even where the extra `tasks` is not installed, as on a worker.
"""

from importlib import import_module
from typing import TYPE_CHECKING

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
_CLIENTS = {"Tasks": "client", "AsyncTasks": "async_client"}  # the module of each client class
_CLIENT_PACKAGES = ("psycopg", "psycopg_pool", "cronsim")  # the packages of the extra `tasks` that a client needs
# The modules that define the other public names.
_DEFINING_MODULES = ("..errors", ".protocol.control", ".protocol.functions", ".errors", ".outcomes")

if TYPE_CHECKING:
    from rmqcluster.errors import ConfigurationError, OperationRefused, WrongArgument
    from rmqcluster.tasks.async_client import AsyncTasks
    from rmqcluster.tasks.client import Tasks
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
else:

    def __getattr__(name: str) -> object:
        """Import a public name when it is first used, so that a worker's processes load only what they need."""
        if name in _CLIENTS:
            return _client(name)
        if name in ("errors", "model", "outcomes"):
            return import_module(f".{name}", __name__)
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        for module in _DEFINING_MODULES:
            members = vars(import_module(module, __name__))
            globals().update({public: members[public] for public in __all__ if public in members})
        return globals()[name]

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})

    def _client(name: str) -> type:
        """Return the class `Tasks` or `AsyncTasks`.

        If a package that it needs is missing, return a placeholder class whose constructor says what to install.
        """
        try:
            for package in _CLIENT_PACKAGES:
                import_module(package)
        except ModuleNotFoundError as missing:
            message = f"{name} needs the module {missing.name}, which is not here: install rmqcluster[tasks]"

            def refuse(*_: object, **__: object) -> None:
                raise ConfigurationError(message)

            return type(name, (), {"__init__": refuse})
        return getattr(import_module(f"{__name__}.{_CLIENTS[name]}"), name)
