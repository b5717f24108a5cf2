"""What callers of `Tasks` catch. Needs no database driver, so a module with tasks can import it on a worker."""

from collections.abc import Sequence

from rmqcluster.base.text import printable
from rmqcluster.errors import ExitCode, RmqclusterError, StoreUnavailable
from rmqcluster.tasks.model import State


class DatabaseUnavailable(StoreUnavailable):
    """PostgreSQL did not answer, or ended the connection. Nothing is known of what was under way."""


class TablesMissing(DatabaseUnavailable):
    """No scheduler has created the tables that a statement needs."""


class StillRunning(RmqclusterError, TimeoutError):
    """A task had not ended in time; it goes on. `tasks` has the ids of all that had not."""

    exit_code = ExitCode.TRY_AGAIN
    tasks: Sequence[str] = ()


class Deadlock(StillRunning):
    """A wait inside a task ends before its timeout: what it waits for cannot run until a waiting task has ended."""


class TaskFailed(RmqclusterError):
    """A task has ended without a result: its `state` is failed, cancelled or expired.

    If its function raised an exception, `type`, `message` and `traceback` describe that. Otherwise `message` is the
    reason, and the other two are empty.
    """

    def __init__(self, task: str, state: State, type: str, message: str, traceback: str) -> None:  # noqa: A002
        super().__init__(task, state, type, message, traceback)
        self.task, self.state, self.type, self.message, self.traceback = task, state, type, message, traceback

    def __str__(self) -> str:
        what = ": ".join(filter(None, (f"task {self.task} {self.state}", self.type, self.message)))
        return "\n".join(map(printable, (what, *self.traceback.splitlines())))
