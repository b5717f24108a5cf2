"""Tasks: submitted into PostgreSQL, offered to workers through RabbitMQ, and recorded line by line.

Every name here can be imported where the extra `tasks` is not installed, as on a worker.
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
_CLIENTS = {"Tasks": "client", "AsyncTasks": "async_client"}
_NEEDED = ("psycopg", "psycopg_pool", "cronsim")
# Where the other names are. The protocol goes by its released path, which `inspect` looks up for its exceptions.
_HOMES = ("..errors", "..protocol.control", "..protocol.functions", ".errors", ".outcomes")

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
        """Imports on demand, so that a worker's processes load only what they use."""
        if name in _CLIENTS:
            return _client(name)
        if name in ("errors", "model", "outcomes"):
            return import_module(f".{name}", __name__)
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        for home in _HOMES:
            members = vars(import_module(home, __name__))
            globals().update({public: members[public] for public in __all__ if public in members})
        return globals()[name]

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})

    def _client(name: str) -> type:
        """Returns a client's class. Without its packages, one that says what to install when it is called."""
        try:
            for needed in _NEEDED:
                import_module(needed)
        except ModuleNotFoundError as missing:
            words = f"{name} needs the module {missing.name}, which is not here: install rmqcluster[tasks]"

            def refuse(*_: object, **__: object) -> None:
                raise ConfigurationError(words)

            return type(name, (), {"__init__": refuse})
        return getattr(import_module(f"{__name__}.{_CLIENTS[name]}"), name)
