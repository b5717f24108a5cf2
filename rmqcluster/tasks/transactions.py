"""Submissions that wait until Django's open transactions have committed. Django is never imported for this."""

import logging
import math
import sys
import time
from collections.abc import Callable, Iterable
from threading import RLock
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from rmqcluster.errors import ConfigurationError
from rmqcluster.retry import Retry
from rmqcluster.tasks.errors import DatabaseUnavailable

if TYPE_CHECKING:  # Django's backend imports this on workers too, which may have no database driver
    from rmqcluster.tasks.storage.submit import TaskBatch

log = logging.getLogger("rmqcluster.submit")

OUTAGE_SECONDS, AGAIN_SECONDS = 15.0, 0.25  # long enough for a restart of PostgreSQL
SAME_COMMIT_SECONDS = 1.0  # after a submission was given up, those that follow so soon are given up with it
# By id. Only Django's lists of commit hooks keep them alive: it has no hook for a rollback, and just clears those.
_waiting: WeakValueDictionary[str, "_WaitingBatch"] = WeakValueDictionary()


class CommitSender:
    """Sends a client's batches when their time has come. `send` must be safe to repeat."""

    def __init__(self) -> None:
        self._outage, self._gave_up_at = "", -math.inf

    def defer(self, batch: "TaskBatch", send: Callable[[], object], connections: list[Any]) -> None:
        waiting = _WaitingBatch(batch, send, self, len(connections))
        _waiting.update(dict.fromkeys(batch.ids, waiting))
        for connection in connections:
            connection.on_commit(waiting.committed)

    def persist(self, send: Callable[[], object]) -> None:
        """A commit with a thousand tasks waits for an outage once, not a thousand times."""
        if time.monotonic() - self._gave_up_at < SAME_COMMIT_SECONDS:
            raise DatabaseUnavailable(self._outage)
        try:
            Retry(OUTAGE_SECONDS, AGAIN_SECONDS, (DatabaseUnavailable,)).call(send)
        except DatabaseUnavailable as error:
            self._outage, self._gave_up_at = str(error), time.monotonic()
            raise


class _WaitingBatch:
    def __init__(self, batch: "TaskBatch", send: Callable[[], object], sender: CommitSender, transactions: int) -> None:
        self._batch, self._send, self._sender, self._uncommitted = batch, send, sender, transactions
        self._lock, self._is_sent = RLock(), False
        self.callbacks: list[Callable[[], object]] = []

    def send(self) -> None:
        with self._lock:
            if self._is_sent:
                return
            self._send()
            self._is_sent = True
        for callback in self.callbacks:
            callback()

    def committed(self) -> None:
        """Raises nothing: the caller's data is committed, and Django would skip all later hooks."""
        self._uncommitted -= 1
        if self._uncommitted or self._is_sent:
            return
        try:
            self._sender.persist(self.send)
        except Exception as error:
            ids, name = self._batch.ids, self._batch.submission.name
            tasks = f"task {ids[0]}" if len(ids) == 1 else f"{len(ids)} tasks"
            extra = {"task_ids": ids, "task_name": name, "task_payloads": self._batch.payloads}
            words = "the transaction has committed, but %s of %s could not be submitted (%s); submit again"
            log.exception(words, tasks, name, error, extra=extra)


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


def submit_now(task: str) -> str:
    """A caller that asks about its task would otherwise wait for its own commit. Returns the id."""
    if _waiting and (waiting := _waiting.get(str(task).replace("-", "").lower())) is not None:
        waiting.send()
    return task


def submit_all_now(tasks: Iterable[str]) -> Iterable[str]:
    return tasks if isinstance(tasks, str) else map(submit_now, tasks)  # a wait refuses a single id
