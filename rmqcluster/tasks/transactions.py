"""Implements `on_commit=True`: holds tasks back until Django's open transactions have committed.

A project may have transactions open on several databases, and nothing says which of them has a task's data. So the task
is submitted if all of them commit, dropped if none does, and logged as an error if only some do. The exception is a
task that its caller asks about before the commit; see `submit_now`. This module never imports Django itself.
"""

import logging
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from threading import RLock
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, WeakValueDictionary, finalize

from rmqcluster.base.retry import Retry
from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.errors import DatabaseUnavailable

if TYPE_CHECKING:  # Django's backend imports this on workers too, which may have no database driver
    from rmqcluster.tasks.storage.submit import TaskBatch

log = logging.getLogger("rmqcluster.submit")

OUTAGE_SECONDS = 15.0  # how long a submission is retried after the commit; enough for a restart of PostgreSQL
AGAIN_SECONDS = 0.25  # the pause between those tries
# A function that stores a batch, and is safe to repeat. Its argument maps the id of each task that was cancelled
# in the meantime to who cancelled it.
Send = Callable[[Mapping[str, str]], object]
# The batches that wait for a commit, by task id. Only Django's commit hooks keep them alive.
_waiting: WeakValueDictionary[str, "_WaitingBatch"] = WeakValueDictionary()


class CommitSender:
    """Submits one client's batches of tasks when Django's transactions commit."""

    def __init__(self) -> None:
        self._retries: WeakKeyDictionary[Any, _CommitRetry] = WeakKeyDictionary()  # by Django connection

    def defer(self, batch: "TaskBatch", send: Send, connections: list[Any]) -> None:
        """Arrange for `send` to be called once all these Django connections have committed."""
        waiting = _WaitingBatch(batch, send, [connection.alias for connection in connections])
        _waiting.update(dict.fromkeys(batch.ids, waiting))
        for connection in connections:
            retry = self._retries.get(connection)
            if retry is None or retry.outage is not None:  # that outage struck an earlier commit
                retry = self._retries[connection] = _CommitRetry()
            hook = partial(waiting.committed, connection.alias, retry)
            # Django has no hook for a rollback. The only sign of one is that it discards this hook without
            # calling it.
            finalize(hook, waiting.discarded, connection.alias).atexit = False
            connection.on_commit(hook)


class _CommitRetry:
    """Retries the submissions of one commit during an outage of PostgreSQL.

    Once one has given up, the others fail at once. So a commit with a thousand tasks waits once, not a thousand times.
    """

    def __init__(self) -> None:
        self.outage: str | None = None  # the error with which a submission gave up

    def call(self, send: Callable[[], object]) -> None:
        """Call `send`, and retry while PostgreSQL is unavailable, unless an earlier call has already given up."""
        if self.outage is not None:
            raise DatabaseUnavailable(self.outage)
        try:
            Retry(OUTAGE_SECONDS, AGAIN_SECONDS, (DatabaseUnavailable,)).call(send)
        except DatabaseUnavailable as error:
            self.outage = str(error)
            raise


class _WaitingBatch:
    """A batch of tasks that waits for the transactions on some Django databases, which are named by their aliases."""

    def __init__(self, batch: "TaskBatch", send: Send, aliases: list[str]) -> None:
        self._batch = batch
        self._send = send
        self._lock = RLock()
        self._open = set(aliases)
        self._committed: list[str] = []
        self._discarded: list[str] = []
        self._cancelled_by: dict[str, str] = {}
        self._is_settled = False  # it has been sent, or logged as lost
        self.callbacks: list[Callable[[], object]] = []  # called once it has been sent

    def send(self) -> None:
        """Submit the batch and call the callbacks, unless it is settled or a transaction has rolled back."""
        with self._lock:
            if self._is_settled or self._discarded:
                return
            self._send(self._cancelled_by)
            self._is_settled = True
        for callback in self.callbacks:
            callback()

    def cancel(self, task: str, by: str) -> bool:
        """Note that the task is to be stored as cancelled. Return False if it is too late for that."""
        with self._lock:
            if not self._is_settled:
                self._cancelled_by[task] = by
            return not self._is_settled

    def committed(self, alias: str, retry: _CommitRetry) -> None:
        """Handle the commit of one database, and submit the batch if that was the last one.

        This is Django's commit hook. It logs errors and never raises, because the caller's data is already committed,
        and Django would skip all later hooks.
        """
        self._open.discard(alias)
        self._committed.append(alias)
        if self._discarded:
            self._log_partial_commit()
        elif not (self._open or self._is_settled):
            try:
                retry.call(self.send)
            except Exception as error:
                template = "the transaction has committed, but %s could not be submitted (%s); submit again"
                self._log_loss(template, error, cause=error)

    def discarded(self, alias: str) -> None:
        """Handle Django's dropping of a commit hook. If the hook was never called, its transaction has rolled back.

        This runs in the middle of Django's rollback, or of a garbage collection, so it must not use a database.
        """
        if alias in self._open:
            self._open.remove(alias)
            self._discarded.append(alias)
            self._log_partial_commit()

    def _log_partial_commit(self) -> None:
        """Log the batch as lost if all its transactions have ended, and some of them did commit."""
        if self._committed and not (self._open or self._is_settled):
            template = (
                "did not submit %s: the transaction on %s has committed, but that on %s has rolled back or skipped "
                "its commit hooks; submit again if the data is there"
            )
            self._log_loss(template, ", ".join(map(repr, self._committed)), ", ".join(map(repr, self._discarded)))

    def _log_loss(self, template: str, *details: object, cause: Exception | None = None) -> None:
        """Give the batch up, and log an error with the ids and payloads of its tasks that were not cancelled.

        The first placeholder of `template` is for the tasks, and the others are for `details`.
        """
        self._is_settled = True
        name = self._batch.submission.name
        payloads = dict(zip(self._batch.ids, self._batch.payloads, strict=True))
        if ids := [task for task in payloads if task not in self._cancelled_by]:
            tasks = f"task {ids[0]}" if len(ids) == 1 else f"{len(ids)} tasks"
            extra = {"task_ids": ids, "task_name": name, "task_payloads": [payloads[task] for task in ids]}
            log.error(template, f"{tasks} of {name}", *details, exc_info=cause, extra=extra)


def open_transactions() -> list[Any]:
    """Return this thread's Django connections that are inside an `atomic` block which will commit at its end.

    Raises ConfigurationError if the program does not use Django.
    """
    if "django.conf" not in sys.modules:
        raise ConfigurationError(
            "on_commit= waits for a transaction of Django, which this program does not use; "
            "submit after your commit, or give connection="
        )
    database = sys.modules.get("django.db")
    connections = database.connections.all(initialized_only=True) if database else []
    # With autocommit off, leaving `atomic` commits nothing, and Django may never run the hooks.
    return [connection for connection in connections if connection.in_atomic_block and connection.commit_on_exit]


def call_when_submitted(task: str, callback: Callable[[], object]) -> bool:
    """Have the callback called once a task that waits for a commit has been submitted.

    Returns False, and never calls it, if the task was not held back for a commit. Call this right after the submission:
    a callback that is added after `submit_now` has sent the task is not called either.
    """
    if (waiting := _waiting.get(task)) is not None:
        waiting.callbacks.append(callback)
    return waiting is not None


def is_known(task: str) -> bool:
    """Tell whether the task may be waiting for a commit. Unlike `cancel_if_waiting`, this never blocks."""
    return _digits(task) in _waiting


def cancel_if_waiting(task: str, by: str) -> bool:
    """Cancel a task that is waiting for a commit. Return False if it is not waiting for one.

    The commit will still store the task, as cancelled, so that its id stays valid.
    """
    waiting = _waiting.get(digits := _digits(task))
    return waiting is not None and waiting.cancel(digits, by)


def submit_now(task: str) -> str:
    """Submit the task at once if it is waiting for a commit, and return the id unchanged.

    A caller that asks about its task inside the transaction would otherwise wait for its own commit. The other tasks of
    the same `map` are submitted with it, and a later rollback withdraws none of them.
    """
    if _waiting and (waiting := _waiting.get(_digits(task))) is not None:
        waiting.send()
    return task


def submit_all_now(tasks: Iterable[str]) -> Iterable[str]:
    """Apply `submit_now` to each id as it is read."""
    # A single id in place of a list is passed on as it is, so that the wait refuses it.
    return tasks if isinstance(tasks, str) else map(submit_now, tasks)


def _digits(task: str) -> str:
    """Return the id as it is stored here: in lower case, without hyphens."""
    return str(task).replace("-", "").lower()
