"""Tasks: submitted into PostgreSQL, offered to workers through RabbitMQ, and recorded line by line.

`from rmqcluster.tasks import Tasks` is what applications use.
"""

from typing import TYPE_CHECKING

from rmqcluster.worker.functions import TaskFunction, secret, task

__all__ = ["TaskFunction", "Tasks", "secret", "task"]

if TYPE_CHECKING:
    from rmqcluster.tasks.client import Tasks
else:

    def __getattr__(name: str) -> type:
        """On demand: the command line imports this package also where PostgreSQL's driver is not installed."""
        if name != "Tasks":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from rmqcluster.tasks.client import Tasks

        return Tasks
