"""Submits tasks and looks at them, for applications with threads and for the command line."""

import os
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal, Self, TypeVar, overload

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks import calls, explanation, transactions, waiting
from rmqcluster.tasks.application.app_env import CONNECT_LATER
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.deploys import ProjectPlan
from rmqcluster.tasks.errors import StillRunning as StillRunning
from rmqcluster.tasks.errors import TaskFailed
from rmqcluster.tasks.outcomes import TaskId, result_of
from rmqcluster.tasks.outcomes import TaskOutcome as TaskOutcome
from rmqcluster.tasks.pooling import CONNECTIONS, checked_size
from rmqcluster.tasks.storage import catalog, deletion, origin, projects, records, roles, selection
from rmqcluster.tasks.storage.compatibility import query
from rmqcluster.tasks.storage.database import Connection, audit_line, configured_database, translated
from rmqcluster.tasks.storage.schema import ACCEPT
from rmqcluster.tasks.storage.selection import SelectedTasks, TaskFilter
from rmqcluster.tasks.storage.steps import Statement
from rmqcluster.tasks.storage.submit import TaskBatch, batch_of, store, submit_all, submit_one
from rmqcluster.tasks.thread_pool import ThreadedPool
from rmqcluster.tasks.transactions import submit_all_now, submit_now

R = TypeVar("R")
_REQUEUE = """
    with marked as (
        update dead_letter set requeued = true where %(number)s::bigint is null or number = %(number)s returning 1),
    noted as (
        insert into audit (actor, what, subject) select %(by)s, 'requeued', count(*) || ' dead letters' from marked)
    select count(*) as letters from marked"""


class Tasks:
    """The client for tasks. Make one and share it: it is safe across threads, and after a fork.

    Every method raises DatabaseUnavailable when PostgreSQL does not answer; nothing was submitted then, or it is found
    again under its key. A `timeout` is in seconds, or None for no limit.
    """

    def __init__(self, database: str | None = None, by: str | None = None, *, connections: int = CONNECTIONS) -> None:
        """`by`: who is named in the history; the user and the host where it is not given.

        It opens up to `connections` as they are needed, and one more that all waits share.
        """
        self._where = database if database is not None else configured_database()
        self._by, self._size = by or calls.this_user(), checked_size(connections)
        self._pools: dict[int, ThreadedPool] = {}  # by process: a child must neither use nor close its parent's
        self._sender = transactions.CommitSender()
        if CONNECT_LATER not in os.environ:
            self._pool.check()
        weakref.finalize(self, _close, self._pools)

    @property
    def _pool(self) -> ThreadedPool:
        pid = os.getpid()
        return self._pools.get(pid) or self._pools.setdefault(pid, ThreadedPool(self._where, self._size))

    @overload
    def submit(self, function: Callable[..., Coroutine[Any, Any, R]], /, *args: Any, **kwargs: Any) -> TaskId[R]: ...
    @overload
    def submit(self, function: Callable[..., R], /, *args: Any, **kwargs: Any) -> TaskId[R]: ...
    @overload
    def submit(
        self,
        name: str,
        payload: bytes | str = b"",
        *,
        key: str | None = None,
        priority: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        connection: Connection | None = None,
        unique_key: str | None = None,
        on_commit: bool = False,
    ) -> str: ...
    @calls.signed_as_submit  # type: ignore[misc]
    def submit(self, /, *args: Any, **kwargs: Any) -> str:
        """`submit(function, *args, **kwargs)` or `submit(name, payload)`; returns the id of the task.

        Both take the options `key`, `unique_key`, `priority`, `not_before`, `deadline`, `connection` and `on_commit`.
        The same key with the same payload is the same task; with another payload it raises OperationRefused.
        A `unique_key` is free again once its task has ended. With `connection`, a psycopg connection to the task
        database, the task is part of that connection's transaction, which you commit. With `on_commit`, it is
        submitted when Django's open transactions have committed, or as soon as you ask about it.

        Raises WrongArgument if the definition was not applied, and TypeError for arguments that do not fit.
        """
        call = calls.call_of_submit(self._by, args, kwargs)
        if call.on_commit and (connections := transactions.open_transactions()):
            return self._defer(call, connections)[0]
        return self._pool.run(submit_one(call.submission, *call.payloads), call.connection)

    @overload
    def map(
        self, function: Callable[..., Coroutine[Any, Any, R]], /, *iterables: Iterable[Any], **options: Any
    ) -> list[TaskId[R]]: ...
    @overload
    def map(self, function: Callable[..., R], /, *iterables: Iterable[Any], **options: Any) -> list[TaskId[R]]: ...
    @overload
    def map(self, function: str, /, *iterables: Iterable[bytes | str], **options: Any) -> list[str]: ...
    def map(  # type: ignore[misc]
        self,
        function: Callable[..., Any] | str,
        /,
        *iterables: Iterable[Any],
        priority: str | None = None,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        connection: Connection | None = None,
        on_commit: bool = False,
    ) -> list[Any]:
        """Submit one task for each item, as the builtin `map` would call the function; returns their ids in order.

        All are submitted or none. Give constant arguments with `functools.partial`. A definition's name takes one
        iterable of payloads.
        """
        options = {"priority": priority, "not_before": not_before, "deadline": deadline, "connection": connection}
        call = calls.call_of_map(self._by, function, iterables, {**options, "on_commit": on_commit})
        if call.on_commit and (connections := transactions.open_transactions()):
            return self._defer(call, connections)
        return self._pool.run(submit_all(call.submission, call.payloads), call.connection)

    def _defer(self, call: calls.Call, connections: list[Any]) -> list[str]:
        batch = self._pool.run(batch_of(call.submission, call.payloads))
        # An empty batch meets the same errors, while the caller can still roll back.
        self._pool.run(store(TaskBatch(call.submission)))
        self._sender.defer(batch, partial(self._store, batch), connections)
        return list(batch.ids)

    def _store(self, batch: TaskBatch, cancelled_by: Mapping[str, str]) -> None:
        pool = self._pool
        if not cancelled_by:
            pool.run(store(batch))
            return
        # In one transaction, or the leader could start a task before it is cancelled.
        with pool.borrowed() as connection, translated(), connection.transaction():
            pool.run(store(batch), connection)
            for task, by in cancelled_by.items():
                with suppress(OperationRefused):  # it has ended since a try whose reply was lost
                    pool.run(records.cancel(task, by), connection)

    @overload
    def result(self, task: TaskId[R], timeout: float | None) -> R: ...
    @overload
    def result(self, task: str, timeout: float | None) -> Any: ...
    def result(self, task: str, timeout: float | None) -> Any:
        """Wait for what a function returned, or the bytes that an executable wrote.

        Raises TaskFailed, and StillRunning, a TimeoutError.
        """
        return self.gather([task], timeout)[0]

    @overload
    def gather(
        self, tasks: Iterable[TaskId[R]], timeout: float | None, *, return_exceptions: Literal[False] = False
    ) -> list[R]: ...
    @overload
    def gather(
        self, tasks: Iterable[TaskId[R]], timeout: float | None, *, return_exceptions: bool
    ) -> list[R | TaskFailed]: ...
    @overload
    def gather(self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False) -> list[Any]: ...
    def gather(self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False) -> list[Any]:
        """The `result` of each task, in order, within one timeout for all.

        Raises TaskFailed as soon as one has failed, while the others go on; `return_exceptions` puts it in the list.
        """
        pool = self._pool
        return pool.run(waiting.gather(pool.board, submit_all_now(tasks), timeout, return_exceptions))

    def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> Iterator[tuple[str, Any]]:
        """Like `gather`, but yields each task's id and result once, as soon as it has ended."""
        pool = self._pool
        with pool.board.wait(timeout) as wait:
            pool.run(wait.begin(submit_all_now(tasks)))
            while wait.pending:
                for row in pool.run(wait.more()):
                    yield row.id.hex, result_of(row, return_exceptions)

    def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        """Wait until the task has ended, and return its outcome. Raises StillRunning, a TimeoutError."""
        pool = self._pool
        return pool.run(waiting.outcome(pool.board, submit_now(task), timeout))

    def outcome(self, task: str) -> TaskOutcome:
        """Its state now, without waiting."""
        return self._pool.run(records.outcome(submit_now(task)))

    def cancel(self, task: str) -> None:
        """Ask the scheduler to cancel the task; it does so within a second. Raises OperationRefused if it has ended."""
        if not transactions.cancel_if_waiting(task, self._by):
            self._pool.run(records.cancel(task, self._by))

    def retry(self, task: str) -> str:
        """Submit a copy of a failed task, and return the new id. The failed task keeps its state and history."""
        return self._pool.run(records.retry(task, self._by))

    # What there is

    def now(self) -> datetime:
        """By PostgreSQL's clock, the only one that decides when a task is due."""
        return self._pool.run(records.now())

    def definition(self, name: str, *, or_deleted: bool = False) -> Definition:
        return self._pool.run(catalog.definition(name, or_deleted=or_deleted))

    def rows(self, query: str, values: Sequence[Any] | dict[str, Any] = ()) -> list[dict[str, Any]]:
        """The result of a query: each row by column."""
        return self._pool.run(records.rows(query, values))

    def look(self, task: str) -> dict[str, Any]:
        """Return the task's row as a dict, with its attempts and its history."""
        return self._pool.run(records.look(submit_now(task)))

    def explain(self, task: str) -> str:
        """What it waits for, or why it has ended."""
        return self._pool.run(explanation.explain(submit_now(task)))

    # The operator's side

    def apply(self, definitions: Sequence[Definition]) -> None:
        """Add or update these definitions. All others stay as they are."""
        self._pool.run(catalog.apply(definitions, self._by))

    def differences(self, definitions: Sequence[Definition]) -> list[str]:
        """What `apply` would change, line by line."""
        return self._pool.run(catalog.differences(definitions))

    def plan_deploy(self, definitions: Sequence[Definition], project: str) -> ProjectPlan:
        """What changes if these are all the definitions that the project has now."""
        return self._pool.run(projects.plan(definitions, project))

    def deploy(self, plan: ProjectPlan) -> None:
        """Apply a project's definitions, and stop the schedules that it has removed."""
        self._pool.run(projects.deploy(plan, self._by))

    def deletion_blocker(self, name: str) -> OperationRefused | None:
        """What `delete_definition` would raise now."""
        return self._pool.run(deletion.blocker(name))

    def delete_definition(self, name: str) -> None:
        """Its tasks and their history stay. Raises OperationRefused unless they have all ended."""
        self._pool.run(deletion.delete(name, self._by))

    def enable(self, name: str, enabled: bool) -> None:
        """Tasks of a definition that is not enabled wait."""
        self._pool.run(catalog.enable(name, enabled, self._by))

    def newest(self, wanted: TaskFilter, limit: int) -> list[dict[str, Any]]:
        """The newest tasks that match, each by column."""
        return self._pool.run(selection.newest(wanted, limit))

    def select_to_cancel(self, wanted: TaskFilter) -> SelectedTasks:
        """Those that match and have not ended."""
        return self._pool.run(selection.to_cancel(wanted))

    def cancel_selected(self, selected: SelectedTasks) -> int:
        """Returns how many the leader will end."""
        return self._pool.run(selection.cancel(selected, self._by))

    def select_to_retry(self, wanted: TaskFilter) -> SelectedTasks:
        """Those that match and were not retried yet; the failed ones, unless states are given."""
        return self._pool.run(selection.to_retry(wanted))

    def retry_selected(self, selected: SelectedTasks) -> int:
        """Returns how many it has submitted. No task is retried twice, even by two calls at once."""
        return self._pool.run(selection.retry(selected, self._by))

    def grant(self, role: str) -> None:
        """Let a PostgreSQL role submit, read and cancel tasks."""
        with self._pool.borrowed() as connection:
            roles.grant(connection, role, self._by)

    def requeue(self, number: int | None) -> int:
        """Send dead letters again, one or all; returns how many."""
        return int(self._execute(Statement(_REQUEUE, {"number": number, "by": self._by}))[0].letters)

    def loss(self) -> str:
        """A warning if PostgreSQL has started empty in place of this cluster's task database; else ""."""
        with self._pool.borrowed() as connection:
            at = origin.lost_at(connection)
        return at and origin.loss_in_words(at)

    def accept_empty(self) -> None:
        """Go on with this database, though the cluster had another."""
        self._execute(Statement(ACCEPT), audit_line(self._by, "accepted", "this database in place of the earlier one"))

    def _execute(self, *statements: Statement) -> list[Any]:
        return self._pool.run(query(statements[-1], after=statements[:-1]))

    def close(self) -> None:
        """Close this process's connections. A wait of another thread raises OperationRefused."""
        _close(self._pools)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _close(pools: dict[int, ThreadedPool]) -> None:
    if (pool := pools.pop(os.getpid(), None)) is not None:
        pool.close()
