"""`Tasks`, the client that submits, awaits and manages tasks, for applications with threads and for the commands.

Most methods only hand a generator of SQL statements (see `storage.steps`) to the connection pool, which executes them.
`AsyncTasks` uses the same generators.
"""

import os
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Literal, Self, TypeVar, overload

from rmqcluster.errors import OperationRefused
from rmqcluster.tasks import calls, explanation, transactions, waiting
from rmqcluster.tasks.application.app_env import CONNECT_LATER
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.deploys import ProjectPlan
from rmqcluster.tasks.errors import TaskFailed
from rmqcluster.tasks.outcomes import TaskId, TaskOutcome, result_of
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
    """The client that submits tasks, waits for them and manages their definitions.

    Create one and share it: it is safe to use from several threads, and after a fork. A `task` argument is a task's id
    or an unambiguous beginning of one. A `timeout` is in seconds, or None for no limit.

    A method that needs PostgreSQL raises DatabaseUnavailable if that does not answer. A submission may or may not have
    been stored then. Give it a `key`, so that repeating it finds the same task.
    """

    _connects_at_once = True

    def __init__(self, database: str | None = None, by: str | None = None, *, connections: int = CONNECTIONS) -> None:
        """Connect to the task database.

        `database` is a PostgreSQL URL or connection string; by default it comes from `RMQCLUSTER_DATABASE_URL` or the
        `POSTGRES_` settings. `by` is the name that the history records for this client's actions; the default is
        `user@host`. The client opens up to `connections` connections as it needs them, and one more that all waits
        share. It opens the first one at once. On workers to which `app` or `dev` has given the task database, that
        waits for the first call, so that a module can create a client when it is imported.
        """
        self._database = database if database is not None else configured_database()
        self._is_default = database is None
        self._by = by or calls.this_user()
        self._size = checked_size(connections)
        # There is a pool for each process id, because a forked child must neither use nor close its parent's.
        self._pools: dict[int, ThreadedPool] = {}
        self._sender = transactions.CommitSender()
        if self._connects_at_once and CONNECT_LATER not in os.environ:
            self._pool.check()
        weakref.finalize(self, _close, self._pools)

    @property
    def _pool(self) -> ThreadedPool:
        """This process's connection pool, which is created at its first use."""
        pid = os.getpid()
        return self._pools.get(pid) or self._pools.setdefault(pid, ThreadedPool(self._database, self._size))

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
        on_commit: bool | None = None,
    ) -> str: ...
    @calls.signed_as_submit  # type: ignore[misc]
    def submit(self, /, *args: Any, **kwargs: Any) -> str:
        """Submit a task, and return its id.

        Call it as `submit(function, *args, **kwargs)` with a function under `@task`, or as `submit(name, payload)` with
        the name of a definition. Both forms take these options:

        - `key` makes the submission safe to repeat. While the task is stored, the same key for the same definition
          returns that task if the payload is the same, and raises OperationRefused if it differs.
        - `unique_key` is like `key`, but is free again once its task has ended.
        - `priority` is "high", "normal" or "low", and overrides that of the definition.
        - `not_before` delays the task, and `deadline` makes it expire. Each is a `datetime`, or a `timedelta` from now.
          A naive time is refused unless this machine and PostgreSQL have the same zone.
        - `connection`, a psycopg connection to the task database, makes the submission part of that connection's
          transaction, which you commit.
        - `on_commit` concerns Django's `atomic`. Inside it, a task without `connection` is submitted by the commit and
          dropped by a rollback, unless you ask about it before. With True such asking is refused. With False the task
          is submitted at once, and only then may it have a key there. True cannot be combined with `connection`.

        Raises WrongArgument if the definition has not been applied or runs another function, TypeError if the arguments
        do not fit, and ConfigurationError for an invalid option or a payload that is too large.
        """
        call = calls.call_of_submit(self._by, args, kwargs)
        if transactions.open_transactions(call.on_commit) or call.on_commit:
            return self._defer(call)[0]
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
        on_commit: bool | None = None,
    ) -> list[Any]:
        """Submit one task for each item, as the builtin `map` would call the function, and return the ids.

        The ids are in the order of the items. Either all tasks are submitted or none is, and lists of different lengths
        are refused. Give constant arguments with `functools.partial`. In place of a function you can give the name of a
        definition, with one iterable of payloads. The options are those of `submit`, without `key` and `unique_key`.
        """
        options = {"priority": priority, "not_before": not_before, "deadline": deadline, "connection": connection}
        call = calls.call_of_map(self._by, function, iterables, {**options, "on_commit": on_commit})
        if transactions.open_transactions(call.on_commit) or call.on_commit:
            return self._defer(call)
        return self._pool.run(submit_all(call.submission, call.payloads), call.connection)

    def _defer(self, call: calls.Call) -> list[str]:
        """Check the tasks now, have them stored when Django's open transactions commit, and return their ids."""
        batch = self._pool.run(batch_of(call.submission, call.payloads))
        self._sender.submit(batch, self._destination(), call.on_commit)
        return list(batch.ids)

    def _destination(self) -> transactions.Destination:
        return transactions.Destination(self._store, self.rows, self._is_default)

    def _store(self, batch: TaskBatch, cancelled_by: Mapping[str, str]) -> None:
        """Store a deferred batch, and cancel those of its tasks that `cancelled_by` names."""
        pool = self._pool
        if not cancelled_by:
            pool.run(store(batch))
            return
        # Do both in one transaction, or the leading scheduler could start a task before it is cancelled.
        with pool.borrowed() as connection, translated(), connection.transaction():
            pool.run(store(batch), connection)
            for task, by in cancelled_by.items():
                # The task may have ended already, if an earlier try stored it and only the reply was lost.
                with suppress(OperationRefused):
                    pool.run(records.cancel(task, by), connection)

    @overload
    def result(self, task: TaskId[R], timeout: float | None) -> R: ...
    @overload
    def result(self, task: str, timeout: float | None) -> Any: ...
    def result(self, task: str, timeout: float | None) -> Any:
        """Wait for the task to end, and return what its function returned or the bytes that its executable wrote.

        Raises TaskFailed if the task did not succeed, and StillRunning, a TimeoutError, if it has not ended in time.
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
        """Wait for all these tasks, and return their results in the same order. The timeout is for all together.

        Raises TaskFailed as soon as one task has failed, expired or been cancelled; the others go on. With
        `return_exceptions`, the TaskFailed takes that task's place in the list instead. Raises StillRunning if some
        have not ended in time.
        """
        pool = self._pool
        return pool.run(waiting.gather(pool.board, submit_all_now(tasks), timeout, return_exceptions))

    def as_completed(
        self, tasks: Iterable[str], timeout: float | None, *, return_exceptions: bool = False
    ) -> Iterator[tuple[str, Any]]:
        """Yield each task's id and result as soon as that task has ended.

        A task that is listed twice is yielded once. Failures and the timeout are handled as in `gather`.
        """
        pool = self._pool
        with pool.board.wait(timeout) as wait:
            pool.run(wait.begin(submit_all_now(tasks)))
            while wait.pending:
                for row in pool.run(wait.more()):
                    yield row.id.hex, result_of(row, return_exceptions)

    def wait(self, task: str, timeout: float | None) -> TaskOutcome:
        """Wait until the task has ended, and return its outcome, whether it succeeded or not.

        Raises StillRunning, a TimeoutError, if it has not ended in time.
        """
        pool = self._pool
        return pool.run(waiting.outcome(pool.board, submit_now(task), timeout))

    def outcome(self, task: str) -> TaskOutcome:
        """Return the task's current state, and its output or error if it has ended. This does not wait."""
        return transactions.held_outcome(task) or self._pool.run(records.outcome(submit_now(task)))

    def cancel(self, task: str) -> None:
        """Ask the scheduler to cancel the task, which normally takes less than a second. This does not wait for it.

        Raises OperationRefused if the task has already ended.
        """
        if not transactions.cancel_if_waiting(task, self._by):
            self._pool.run(records.cancel(task, self._by))

    def retry(self, task: str) -> str:
        """Submit a copy of a task that has failed, expired or been cancelled, and return the new id.

        The original keeps its state and history. The copy has its payload, priority and `unique_key`, but no `key`,
        `not_before` or `deadline`. If another task holds that unique key now, `submit`'s rules for keys apply. Raises
        OperationRefused for a task in any other state.
        """
        return self._pool.run(records.retry(task, self._by))

    # Queries

    def now(self) -> datetime:
        """Return the current time by PostgreSQL's clock, which alone decides when a task is due."""
        return self._pool.run(records.now())

    def definition(self, name: str, *, or_deleted: bool = False) -> Definition:
        """Return the stored definition with this name.

        Raises WrongArgument if there is none, or if it was deleted and `or_deleted` is not set.
        """
        return self._pool.run(catalog.definition(name, or_deleted=or_deleted))

    def rows(self, query: str, values: Sequence[Any] | dict[str, Any] = ()) -> list[dict[str, Any]]:
        """Run an SQL query on the task database, and return each row as a dict by column name."""
        return self._pool.run(records.rows(query, values))

    def look(self, task: str) -> dict[str, Any]:
        """Return a dict with the task's row, its attempts and its history.

        Its keys are `task`, `attempts`, `attempts_without_result` and `history`. The payload and the result are cut to
        their first 1,000 bytes.
        """
        return self._pool.run(records.look(submit_now(task)))

    def explain(self, task: str) -> str:
        """Return a sentence that says what the task is waiting for, since when it runs, or why it has ended."""
        return self._pool.run(explanation.explain(submit_now(task)))

    # Methods for the operator's commands

    def apply(self, definitions: Sequence[Definition]) -> None:
        """Add or update these definitions. All others stay as they are.

        A definition that this changes no longer belongs to a project, until one deploys it again.
        """
        self._pool.run(catalog.apply(definitions, self._by))

    def differences(self, definitions: Sequence[Definition]) -> list[str]:
        """Return one line for each change that `apply` would make with these definitions."""
        return self._pool.run(catalog.differences(definitions))

    def plan_deploy(self, definitions: Sequence[Definition], project: str) -> ProjectPlan:
        """Return a plan of what would change if these were now all the definitions of the project.

        Pass the plan to `deploy` to carry it out.
        """
        return self._pool.run(projects.plan(definitions, project))

    def deploy(self, plan: ProjectPlan) -> None:
        """Carry out a plan of `plan_deploy`: apply the project's definitions, and stop the schedules it has removed.

        The schedule of a removed definition goes on if another project still has that definition.
        """
        self._pool.run(projects.deploy(plan, self._by))

    def deletion_blocker(self, name: str) -> OperationRefused | None:
        """Return an OperationRefused that says why the definition cannot be deleted now, or None.

        `delete_definition` may still be refused if a task is being submitted at that moment.
        """
        return self._pool.run(deletion.blocker(name))

    def delete_definition(self, name: str) -> None:
        """Delete a definition. Its tasks and their history are kept.

        Raises OperationRefused unless all its tasks have ended, and also while one may be being submitted.
        """
        self._pool.run(deletion.delete(name, self._by))

    def enable(self, name: str, enabled: bool) -> None:
        """Enable or disable a definition.

        While it is disabled, none of its tasks is offered to a worker, and its schedule is paused. Tasks that are
        already running go on.
        """
        self._pool.run(catalog.enable(name, enabled, self._by))

    def newest(self, wanted: TaskFilter, limit: int) -> list[dict[str, Any]]:
        """Return up to `limit` tasks that match the filter, the newest first, each as a dict by column name."""
        return self._pool.run(selection.newest(wanted, limit))

    def select_to_cancel(self, wanted: TaskFilter) -> SelectedTasks:
        """Select the tasks that match the filter and have not ended, for `cancel_selected`.

        Those whose cancellation is already requested are left out.
        """
        return self._pool.run(selection.to_cancel(wanted))

    def cancel_selected(self, selected: SelectedTasks) -> int:
        """Ask the scheduler to cancel the selected tasks, and return how many it will end."""
        return self._pool.run(selection.cancel(selected, self._by))

    def select_to_retry(self, wanted: TaskFilter) -> SelectedTasks:
        """Select the tasks that match the filter and have not been retried yet, for `retry_selected`.

        Only failed tasks are selected, unless the filter names states. A task is left out if its definition was
        deleted, or if its `unique_key` is in use or was submitted again with the same payload.
        """
        return self._pool.run(selection.to_retry(wanted))

    def retry_selected(self, selected: SelectedTasks) -> int:
        """Submit a copy of each selected task, and return how many were submitted.

        It skips a task that has been retried already, even by another call at the same time.
        """
        return self._pool.run(selection.retry(selected, self._by))

    def select_to_release(self, wanted: TaskFilter | str) -> SelectedTasks:
        """Select the tasks that a restore has held, by a filter or an id, for `release_selected`.

        Raises OperationRefused for the id of a task that is not held.
        """
        return self._pool.run(selection.held(wanted) if isinstance(wanted, str) else selection.to_release(wanted))

    def release_selected(self, selected: SelectedTasks) -> int:
        """Let the selected tasks run, although they may have run after the backup. Returns how many were released."""
        return self._pool.run(selection.release(selected, self._by))

    def grant(self, role: str) -> None:
        """Let a PostgreSQL role submit, read and cancel tasks."""
        with self._pool.borrowed() as connection:
            roles.grant(connection, role, self._by)

    def requeue(self, number: int | None) -> int:
        """Have the scheduler publish the dead letter with this number again, or all of them if it is None.

        Returns how many dead letters were marked for that.
        """
        return int(self._execute(Statement(_REQUEUE, {"number": number, "by": self._by}))[0].letters)

    def loss(self) -> str:
        """Return a warning if PostgreSQL has started empty in place of this cluster's task database, or else ""."""
        with self._pool.borrowed() as connection:
            lost_at = origin.lost_at(connection)
        return lost_at and origin.loss_in_words(lost_at)

    def accept_empty(self) -> None:
        """Accept this database in place of the one that was lost, which ends the warning of `loss`."""
        self._execute(Statement(ACCEPT), audit_line(self._by, "accepted", "this database in place of the earlier one"))

    def _execute(self, *statements: Statement) -> list[Any]:
        """Execute the statements in one transaction, and return the rows of the last one."""
        return self._pool.run(query(statements[-1], after=statements[:-1]))

    def close(self) -> None:
        """Close this process's connections. A wait that another thread has in progress raises OperationRefused."""
        _close(self._pools)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _close(pools: dict[int, ThreadedPool]) -> None:
    """Close the pool of this process, and leave alone any that were inherited from a parent."""
    if (pool := pools.pop(os.getpid(), None)) is not None:
        pool.close()
