"""Submissions that wait until Django's open transactions have committed. Django is never imported for this.

Nothing says which database has a task's data. So a task is submitted if all the transactions commit, dropped if none
does, and logged as an error if only some do.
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

OUTAGE_SECONDS, AGAIN_SECONDS = 15.0, 0.25  # long enough for a restart of PostgreSQL
# Stores a batch, and is safe to repeat. It gets who has cancelled which of its tasks, by their ids.
Send = Callable[[Mapping[str, str]], object]
_waiting: WeakValueDictionary[str, "_WaitingBatch"] = WeakValueDictionary()  # by task; their hooks keep them alive


class CommitSender:
    """Sends a client's batches when their time has come."""

    def __init__(self) -> None:
        self._retries: WeakKeyDictionary[Any, _CommitRetry] = WeakKeyDictionary()  # by connection

    def defer(self, batch: "TaskBatch", send: Send, connections: list[Any]) -> None:
        waiting = _WaitingBatch(batch, send, [connection.alias for connection in connections])
        _waiting.update(dict.fromkeys(batch.ids, waiting))
        for connection in connections:
            retry = self._retries.get(connection)
            if retry is None or retry.outage is not None:  # that was an earlier commit
                retry = self._retries[connection] = _CommitRetry()
            hook = partial(waiting.committed, connection.alias, retry)
            # Django has no hook for a rollback. Its only sign is that this one is discarded without a call.
            finalize(hook, waiting.discarded, connection.alias).atexit = False
            connection.on_commit(hook)


class _CommitRetry:
    """A commit with a thousand tasks waits for an outage once, not a thousand times."""

    def __init__(self) -> None:
        self.outage: str | None = None

    def call(self, send: Callable[[], object]) -> None:
        if self.outage is not None:
            raise DatabaseUnavailable(self.outage)
        try:
            Retry(OUTAGE_SECONDS, AGAIN_SECONDS, (DatabaseUnavailable,)).call(send)
        except DatabaseUnavailable as error:
            self.outage = str(error)
            raise


class _WaitingBatch:
    def __init__(self, batch: "TaskBatch", send: Send, aliases: list[str]) -> None:
        self._batch, self._send, self._lock = batch, send, RLock()
        self._open = set(aliases)
        self._committed: list[str] = []
        self._discarded: list[str] = []
        self._cancelled_by: dict[str, str] = {}
        self._is_settled = False  # sent, or logged as lost
        self.callbacks: list[Callable[[], object]] = []

    def send(self) -> None:
        with self._lock:
            if self._is_settled or self._discarded:
                return
            self._send(self._cancelled_by)
            self._is_settled = True
        for callback in self.callbacks:
            callback()

    def cancel(self, task: str, by: str) -> bool:
        with self._lock:
            if not self._is_settled:
                self._cancelled_by[task] = by
            return not self._is_settled

    def committed(self, alias: str, retry: _CommitRetry) -> None:
        """Raises nothing: the caller's data is committed, and Django would skip all later hooks."""
        self._open.discard(alias)
        self._committed.append(alias)
        if self._discarded:
            self._log_partial_commit()
        elif not (self._open or self._is_settled):
            try:
                retry.call(self.send)
            except Exception as error:
                words = "the transaction has committed, but %s could not be submitted (%s); submit again"
                self._log_loss(words, error, cause=error)

    def discarded(self, alias: str) -> None:
        """Runs in the middle of Django's rollback, or of a garbage collection, so it must not use a database."""
        if alias in self._open:
            self._open.remove(alias)
            self._discarded.append(alias)
            self._log_partial_commit()

    def _log_partial_commit(self) -> None:
        if self._committed and not (self._open or self._is_settled):
            words = (
                "did not submit %s: the transaction on %s has committed, but that on %s has rolled back or skipped "
                "its commit hooks; submit again if the data is there"
            )
            self._log_loss(words, ", ".join(map(repr, self._committed)), ", ".join(map(repr, self._discarded)))

    def _log_loss(self, words: str, *details: object, cause: Exception | None = None) -> None:
        self._is_settled = True
        name, payloads = self._batch.submission.name, dict(zip(self._batch.ids, self._batch.payloads, strict=True))
        if ids := [task for task in payloads if task not in self._cancelled_by]:
            tasks = f"task {ids[0]}" if len(ids) == 1 else f"{len(ids)} tasks"
            extra = {"task_ids": ids, "task_name": name, "task_payloads": [payloads[task] for task in ids]}
            log.error(words, f"{tasks} of {name}", *details, exc_info=cause, extra=extra)


def open_transactions() -> list[Any]:
    """This thread's connections that are inside `atomic`. Raises ConfigurationError without Django."""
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
    """False, without a call, if the task does not wait for a commit."""
    if (waiting := _waiting.get(task)) is not None:
        waiting.callbacks.append(callback)
    return waiting is not None


def is_known(task: str) -> bool:
    """May it be waiting for a commit? Never blocks."""
    return _digits(task) in _waiting


def cancel_if_waiting(task: str, by: str) -> bool:
    """The commit will store it as cancelled, so its id stays valid. False if the task does not wait for a commit."""
    waiting = _waiting.get(digits := _digits(task))
    return waiting is not None and waiting.cancel(digits, by)


def submit_now(task: str) -> str:
    """A caller that asks about its task would otherwise wait for its own commit. Returns the id."""
    if _waiting and (waiting := _waiting.get(_digits(task))) is not None:
        waiting.send()
    return task


def submit_all_now(tasks: Iterable[str]) -> Iterable[str]:
    return tasks if isinstance(tasks, str) else map(submit_now, tasks)  # a wait refuses a single id


def _digits(task: str) -> str:
    return str(task).replace("-", "").lower()
