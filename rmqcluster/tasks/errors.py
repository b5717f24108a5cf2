"""The exceptions that callers of `Tasks` catch.

This module needs no database driver, so an application's module with tasks can import it on a worker.
"""

from collections.abc import Sequence

from rmqcluster.base.text import printable
from rmqcluster.errors import ExitCode, RmqclusterError, StoreUnavailable
from rmqcluster.tasks.model import State


class DatabaseUnavailable(StoreUnavailable):
    """PostgreSQL did not answer, ended the connection, or could not do the work.

    That includes a refused login, a missing right and missing tables. The call may or may not have taken effect.
    """


class TablesMissing(DatabaseUnavailable):
    """A statement needs tables that no scheduler has created yet."""


class StillRunning(RmqclusterError, TimeoutError):
    """A wait timed out before its tasks had ended. They go on, and `tasks` has the ids of those that had not ended."""

    exit_code = ExitCode.TRY_AGAIN
    tasks: Sequence[str] = ()


class Deadlock(StillRunning):
    """A wait inside a task was ended before its timeout, because it is part of a deadlock.

    The tasks that it waits for cannot start, or cannot finish, until one of the waiting tasks has ended.
    """


class TaskFailed(RmqclusterError):
    """A task has ended without a result: its `state` is failed, cancelled or expired.

    If it failed because its function raised an exception in the last try, `type`, `message` and `traceback` describe
    that. Otherwise, as after a time limit, `message` is the reason, and the other two are empty.
    """

    def __init__(self, task: str, state: State, type: str, message: str, traceback: str) -> None:  # noqa: A002
        super().__init__(task, state, type, message, traceback)
        self.task = task
        self.state = state
        self.type = type
        self.message = message
        self.traceback = traceback

    def __str__(self) -> str:
        headline = ": ".join(filter(None, (f"task {self.task} {self.state}", self.type, self.message)))
        return "\n".join(map(printable, (headline, *self.traceback.splitlines())))
