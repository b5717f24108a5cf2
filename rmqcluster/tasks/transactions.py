"""Ties the submission of tasks to Django's open transactions: a commit submits them, and a rollback drops them.

A task is written to the project's *outbox*, a table, inside each open transaction. A commit hook then forwards it to
the task database. `rmqcluster.django.outbox` forwards whatever the hook could not. A project without that table has
only the hook, and each loss that the process survives is logged.

A project may have transactions open on several databases, and nothing says which of them has a task's data. So the task
is submitted if all of them commit, dropped if none does, and logged as an error if only some do. This module never
imports Django itself.
"""

import logging
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial
from threading import RLock
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from weakref import WeakKeyDictionary, WeakValueDictionary, finalize

from rmqcluster.base.retry import Retry
from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.model import State
from rmqcluster.tasks.outcomes import TaskOutcome

if TYPE_CHECKING:  # Django's backend imports this on workers too, which may have no database driver
    from rmqcluster.tasks.storage.submit import TaskBatch

log = logging.getLogger("rmqcluster.submit")

OUTAGE_SECONDS = 15.0  # how long a commit without an outbox retries a submission; enough for a restart of PostgreSQL
AGAIN_SECONDS = 0.25  # the pause between those tries
REST_FACTOR = 4  # after a failed call, the task database is left alone for this many times as long as the call took
LEFTOVER_SECONDS = 60.0  # how often a process that submits tasks also forwards some that were left in the outbox
OUTBOX_ADVICE = 'add "rmqcluster.django" to INSTALLED_APPS, and run `manage.py migrate` for each database'
# A function that stores a batch, and is safe to repeat. Its second argument maps the id of each task that is to be
# stored as cancelled to who cancelled it.
Store = Callable[["TaskBatch", Mapping[str, str]], object]
# The batches that wait for a commit, by task id. Only Django's commit hooks keep them alive.
_waiting: WeakValueDictionary[str, "_WaitingBatch"] = WeakValueDictionary()


class Destination(NamedTuple):
    """A task database, as a client offers it. `is_default` says that the application has not named it in its code."""

    store: Store
    rows: Callable[..., list[dict[str, Any]]]
    is_default: bool

    def identity(self) -> str:
        """Return a text that tells this database from any other, under whichever address it is reached."""
        return str(self.rows("select extract(epoch from created_at)::text as epoch from task_origin")[0]["epoch"])


class ProjectOutbox(Protocol):
    """The table in a Django project's own databases, which are named by their aliases."""

    def aliases_for(self, connections: Sequence[Any]) -> list[str]:
        """Return the databases in which to keep a task of these transactions; none if one lacks the table."""

    def keep(self, batch: "TaskBatch", aliases: Sequence[str], destination: str) -> None:
        """Write the batch into the current transaction of each database."""

    def kept_batch(self, task: str) -> "TaskBatch | None":
        """Return the batch that begins with this task, if it is kept."""

    def remove(self, task: str, aliases: Iterable[str]) -> None:
        """Delete the batch that begins with this task."""

    def forward_some(self, destination: Destination, aliases: Iterable[str]) -> None:
        """Forward a few of the batches that were left behind."""


outbox: ProjectOutbox | None = None  # set when Django loads the app `rmqcluster.django`


class CommitSender:
    """Submits one client's batches of tasks when Django's transactions commit."""

    def __init__(self) -> None:
        self._retries: WeakKeyDictionary[Any, _CommitRetry] = WeakKeyDictionary()  # by Django connection
        self._identity = ""  # of a task database that is not the default one
        self._outage = ""  # the error of the last failed call
        self._rests_until = 0.0
        self._used_aliases: frozenset[str] = frozenset()
        self._leftovers_due_at = 0.0

    def submit(self, batch: "TaskBatch", destination: Destination, on_commit: bool | None) -> None:
        """Have the batch stored when the open transactions commit, or at once if there is none.

        Raises the errors that storing it would, while the caller can still roll back. An outage of the task database
        is no error if the outbox can keep the batch.
        """
        connections = open_transactions(on_commit)
        manual = [connection for connection in _connections() if on_commit and _is_manual(connection)]
        if not (connections or manual):
            self._submit_at_once(batch, destination)
            return
        aliases = outbox.aliases_for([*connections, *manual]) if outbox else []
        if not aliases:
            _warn_of_missing_outbox()
            destination.store(batch.only([]) if connections else batch, {})
            self.defer(batch, destination.store, connections)
            return
        try:
            with self._sparing():
                destination.store(batch.only([]), {})
                self._identify(destination)
        except DatabaseUnavailable:
            if not (destination.is_default or self._identity):
                raise
        self._keep(batch, aliases)
        if not manual:  # Django has no hook for a commit by hand, so such a batch is left to the workers.
            forward = partial(self._forward, batch, destination, aliases)
            self.defer(batch, destination.store, connections, forward)

    def defer(
        self,
        batch: "TaskBatch",
        store: Store,
        connections: list[Any],
        forward: Callable[[Callable[[], None]], None] | None = None,
    ) -> None:
        """Arrange for the batch to be stored once all these Django connections have committed.

        `forward` is given if the outbox has the batch. It gets the function that stores it, and handles its errors.
        """
        if not connections or not batch.ids:
            return
        aliases = [connection.alias for connection in connections]
        may_go_early = any(map(_is_test_case, connections))
        waiting = _WaitingBatch(batch, store, aliases, forward, may_go_early=may_go_early)
        _waiting.update(dict.fromkeys(batch.ids, waiting))
        for connection in connections:
            retry = self._retries.get(connection)
            if retry is None or retry.outage is not None:  # that outage struck an earlier commit
                retry = self._retries[connection] = _CommitRetry()
            if not _is_test_case(connection):  # `captureOnCommitCallbacks` relies on the positions of the hooks
                # Django skips all hooks behind one that raises, so only a hook at the front is sure to see the commit.
                connection.on_commit(partial(waiting.note_commit, connection.alias))
                connection.run_on_commit.insert(0, connection.run_on_commit.pop())
            hook = partial(waiting.run_hook, connection.alias, retry)
            # Django has no hook for a rollback. The only sign of one is that it discards this hook without
            # calling it.
            finalize(hook, waiting.discarded, connection.alias).atexit = False
            connection.on_commit(hook)

    def _submit_at_once(self, batch: "TaskBatch", destination: Destination) -> None:
        """Store a batch outside any transaction. During an outage, leave it in the outbox if there is one."""
        try:
            with self._sparing():
                self._identify(destination)
                destination.store(batch, {})
        except DatabaseUnavailable as error:
            aliases = outbox.aliases_for([]) if outbox and (destination.is_default or self._identity) else []
            if not aliases:
                self._rests_until = 0.0  # Without an outbox, each call has to try for itself.
                raise
            self._keep(batch, aliases)
            _log_delay(batch, error)
        else:
            self._forward_leftovers(destination)

    def _identify(self, destination: Destination) -> None:
        if outbox and not (destination.is_default or self._identity):
            self._identity = destination.identity()

    def _keep(self, batch: "TaskBatch", aliases: list[str]) -> None:
        if outbox and batch.ids:
            outbox.keep(batch, aliases, self._identity)
            self._used_aliases |= set(aliases)

    def _forward(
        self, batch: "TaskBatch", destination: Destination, aliases: list[str], send: Callable[[], None]
    ) -> None:
        """Send a committed batch, and take it out of the outbox. After any error it stays there."""
        assert outbox is not None
        try:
            with self._sparing():
                send()
            outbox.remove(batch.ids[0], aliases)
        except Exception as error:
            _log_delay(batch, error)
        else:
            self._forward_leftovers(destination)

    def _forward_leftovers(self, destination: Destination) -> None:
        """Now and then do a little of the workers' job, since they may be unable to reach the project's database."""
        if outbox and self._used_aliases and time.monotonic() >= self._leftovers_due_at:
            self._leftovers_due_at = time.monotonic() + LEFTOVER_SECONDS
            try:
                outbox.forward_some(destination, self._used_aliases)
            except Exception as error:
                log.warning("could not forward the tasks that were left in the outbox: %s", error)

    @contextmanager
    def _sparing(self) -> Iterator[None]:
        """Guard a call of the task database, so that a host that does not answer holds up only a few requests."""
        began_at = time.monotonic()
        if began_at < self._rests_until:
            raise DatabaseUnavailable(self._outage)
        try:
            yield
        except DatabaseUnavailable as error:
            now = time.monotonic()
            self._outage = str(error)
            if now - began_at > 1:  # a refused connection costs nothing
                self._rests_until = now + REST_FACTOR * (now - began_at)
            raise


class _CommitRetry:
    """Retries the submissions of one commit during an outage of PostgreSQL, in a project without an outbox.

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

    def __init__(
        self,
        batch: "TaskBatch",
        store: Store,
        aliases: list[str],
        forward: Callable[[Callable[[], None]], None] | None,
        *,
        may_go_early: bool,
    ) -> None:
        self.batch = batch
        self._store = store
        self._forward = forward
        self._may_go_early = may_go_early
        self._lock = RLock()
        self._aliases = aliases
        self._pending_hooks = set(aliases)
        self._committed: set[str] = set()
        self._rolled_back: set[str] = set()
        self._cancelled: set[str] = set()
        self._is_settled = False  # it has been sent, or logged as lost
        self.callbacks: list[Callable[[], object]] = []  # called once it has been sent

    @property
    def is_held(self) -> bool:
        """Whether a transaction is still open whose rollback has to be able to drop the batch."""
        return not (self._may_go_early or self._rolled_back or len(self._committed) == len(self._aliases))

    def send(self) -> None:
        """Submit the batch and call the callbacks, unless it is settled or a transaction has rolled back."""
        with self._lock:
            if self._is_settled or self._rolled_back:
                return
            self._store(self.batch, {})
            self._is_settled = True
        for callback in self.callbacks:
            callback()

    def cancel(self, task: str, by: str) -> bool:
        """Store the task as cancelled, so that no forwarding can start it. Return False if it is stored already."""
        with self._lock:
            if not self._is_settled:
                self._store(self.batch.only([task]), {task: by})
                self._cancelled.add(task)
            return not self._is_settled

    def note_commit(self, alias: str) -> None:
        self._committed.add(alias)

    def run_hook(self, alias: str, retry: _CommitRetry) -> None:
        """Handle the commit of one database, and submit the batch if that was the last one.

        This is Django's commit hook. It logs errors and never raises, because the caller's data is already committed,
        and Django would skip all later hooks.
        """
        self._committed.add(alias)
        self._pending_hooks.discard(alias)
        if self._pending_hooks:
            return
        if self._rolled_back:
            self._log_partial_commit()
        elif self._forward is not None:
            self._forward(self.send)
        elif not self._is_settled:
            try:
                retry.call(self.send)
            except Exception as error:
                self._log_loss(error, cause=error)

    def discarded(self, alias: str) -> None:
        """Handle Django's dropping of a commit hook. If it was never called, that was a rollback or another's error.

        This runs in the middle of Django's rollback, or of a garbage collection, so it must not use a database.
        """
        if alias not in self._pending_hooks:
            return
        self._pending_hooks.remove(alias)
        if alias not in self._committed:
            self._rolled_back.add(alias)
        if self._pending_hooks or self._is_settled or not self._committed:
            return
        reason = "an earlier commit hook has raised an exception"
        if self._rolled_back:
            self._log_partial_commit()
        elif self._forward is not None:
            _log_delay(self.batch, reason)
        else:
            self._log_loss(reason)

    def _log_loss(self, reason: object, cause: Exception | None = None) -> None:
        template = "the transaction has committed, but %s was not submitted (%s); submit again. To prevent this, %s"
        self._give_up(template, reason, OUTBOX_ADVICE, cause=cause)

    def _log_partial_commit(self) -> None:
        template = "did not submit %s: the transaction on %s has committed, but that on %s has rolled back; %s"
        advice = "see `manage.py forward_tasks`" if self._forward else "submit again if the data is there"
        committed, rolled_back = (", ".join(map(repr, sorted(names))) for names in (self._committed, self._rolled_back))
        self._give_up(template, committed, rolled_back, advice)

    def _give_up(self, template: str, *details: object, cause: Exception | None = None) -> None:
        """Log an error with the ids and payloads of the tasks that were neither sent nor cancelled.

        The first placeholder of `template` is for the tasks, and the others are for `details`.
        """
        if self._is_settled:
            return
        self._is_settled = True
        lost = self.batch.only([task for task in self.batch.ids if task not in self._cancelled])
        if lost.ids:
            extra = {"task_ids": lost.ids, "task_name": lost.submission.name, "task_payloads": lost.payloads}
            log.error(template, _in_words(lost), *details, exc_info=cause, extra=extra)


def _in_words(batch: "TaskBatch") -> str:
    tasks = f"task {batch.ids[0]}" if len(batch.ids) == 1 else f"{len(batch.ids)} tasks"
    return f"{tasks} of {batch.submission.name}"


def _log_delay(batch: "TaskBatch", reason: object) -> None:
    log.warning("the outbox keeps %s, to be forwarded later: %s", _in_words(batch), reason)


@cache
def _warn_of_missing_outbox() -> None:
    log.warning("a task is lost if this process dies right after its transaction commits; %s", OUTBOX_ADVICE)


def _connections() -> list[Any]:
    """Return the Django connections that this thread has used."""
    database = sys.modules.get("django.db")
    if database is None or not sys.modules["django.conf"].settings.configured:
        return []
    return list(database.connections.all(initialized_only=True))


def _is_manual(connection: Any) -> bool:
    """Tell whether the program has turned autocommit off, and so commits by hand."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    return not (connection.settings_dict["AUTOCOMMIT"] if connection.connection is None else connection.autocommit)


def _is_test_case(connection: Any) -> bool:
    """Tell whether the transaction is that of Django's `TestCase`, which never commits."""
    return any(block._from_testcase for block in connection.atomic_blocks)


def open_transactions(on_commit: bool | None) -> list[Any]:
    """Return the Django connections for whose `atomic` blocks a submission with this option waits.

    Without the option, it waits only in a project that has the outbox, since a crash could otherwise lose the task.
    Raises ConfigurationError for `on_commit=True` if the program does not use Django.
    """
    if on_commit is False or (on_commit is None and outbox is None):
        return []
    if on_commit and "django.conf" not in sys.modules:
        raise ConfigurationError(
            "on_commit= waits for a transaction of Django, which this program does not use; "
            "submit after your commit, or give connection="
        )
    atomic = [connection for connection in _connections() if connection.in_atomic_block and connection.commit_on_exit]
    return [connection for connection in atomic if on_commit or not _is_test_case(connection)]


def call_when_submitted(task: str, callback: Callable[[], object]) -> bool:
    """Have the callback called once a task that waits for a commit has been submitted by this process.

    Returns False, and never calls it, if the task was not held back for a commit. Call this right after the submission:
    a callback that is added after `submit_now` has sent the task is not called either.
    """
    if (waiting := _waiting.get(task)) is not None:
        waiting.callbacks.append(callback)
    return waiting is not None


def is_known(task: str) -> bool:
    """Tell whether the task may be waiting for a commit. Unlike `cancel_if_waiting`, this never blocks."""
    return _digits(task) in _waiting


def held_batch(task: str) -> "TaskBatch | None":
    """Return the task's batch if nothing but a commit may submit it."""
    waiting = _waiting.get(_digits(task))
    return waiting.batch if waiting is not None and waiting.is_held else None


def held_outcome(task: str) -> TaskOutcome | None:
    """Return the outcome of a task that nothing but a commit may submit, and otherwise None."""
    return None if held_batch(task) is None else TaskOutcome(_digits(task), State.WAITING, b"", "")


def cancel_if_waiting(task: str, by: str) -> bool:
    """Cancel a task that is waiting for a commit. Return False if it is not waiting for one."""
    waiting = _waiting.get(digits := _digits(task))
    return waiting is not None and waiting.cancel(digits, by)


def submit_now(task: str) -> str:
    """Submit the task at once if it waits only for commit hooks or for a `TestCase`, and return the id unchanged.

    The other tasks of the same `map` are submitted with it. Raises OperationRefused while its transaction is open: the
    caller would wait for its own commit, and a rollback has to be able to drop the task.
    """
    if _waiting and (waiting := _waiting.get(_digits(task))) is not None:
        if waiting.is_held:
            raise OperationRefused(
                f"task {task} is submitted only when its transaction commits; "
                "ask about it after that, or submit it with on_commit=False"
            )
        waiting.send()
    return task


def submit_all_now(tasks: Iterable[str]) -> Iterable[str]:
    """Apply `submit_now` to each id as it is read."""
    # A single id in place of a list is passed on as it is, so that the wait refuses it.
    return tasks if isinstance(tasks, str) else map(submit_now, tasks)


def _digits(task: str) -> str:
    """Return the id as it is stored here: in lower case, without hyphens."""
    return str(task).replace("-", "").lower()
