"""`TaskBackend`, the class that a Django project names in its `TASKS` setting.

It submits Django's tasks to rmqcluster's task database. There, each task function has a *definition*, which holds its
name and its options, such as retries and limits.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from rmqcluster.django import calls, records, sqlite
from rmqcluster.django.database import client_of
from rmqcluster.django.framework import backends, base, exceptions, project_time, signals, update
from rmqcluster.tasks import transactions
from rmqcluster.tasks.protocol.annotations import signature_of
from rmqcluster.tasks.protocol.functions import ForeignTask, TaskFunction, TaskOptions

# Options of our `@task` that describe a single task, and so cannot be set for a whole backend.
_PER_TASK_OPTIONS = {"name", "priority", "schedule", "time_zone", "payload", "missed", "overlap"}
_BACKEND_OPTIONS = ("database", "on_commit")  # These configure the backend, and are no part of a definition.
OPTIONS = (*_BACKEND_OPTIONS, *(key for key in TaskOptions.__annotations__ if key not in _PER_TASK_OPTIONS))


class DjangoTask(base.Task, ForeignTask):  # type: ignore[misc]
    """The object that Django's `@task` returns with this backend. Workers recognise it as a `ForeignTask`."""

    __slots__ = ()

    def as_function(self) -> TaskFunction[..., Any]:
        """Return the rmqcluster function that runs this task on a worker."""
        # `Task.using` may have chosen another kind of backend, which has no `definition`.
        options = getattr(self.get_backend(), "definition", {})
        return calls.function_of(self, options)


class TaskBackend(backends.BaseTaskBackend):  # type: ignore[misc]
    """A backend that runs Django's tasks on rmqcluster's workers.

    Its `OPTIONS` may have `database`, `on_commit`, and the keys of rmqcluster's own `@task` that can apply to many
    tasks. Creating it also makes the project's SQLite transactions take the write lock when they begin, unless the
    project has set `transaction_mode` itself.
    """

    task_class = DjangoTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := sorted(self.options.keys() - set(OPTIONS)):
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has no option {unknown[0]!r}; there are {', '.join(OPTIONS)}")
        self.definition = {key: value for key, value in self.options.items() if key not in _BACKEND_OPTIONS}
        self._on_commit = self.options.get("on_commit", True)
        if not isinstance(self._on_commit, bool):
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: on_commit is {self._on_commit!r}; give True or False")
        sqlite.let_writers_take_turns()

    def check(self, **_: Any) -> list[Any]:
        """Return the warnings for Django's system checks."""
        if transactions.outbox is not None or not self._on_commit:
            return []
        problem = f"TASKS[{self.alias!r}] loses a task if a process dies right after the commit."
        return [checks.Warning(problem, hint=f"To prevent that, {transactions.OUTBOX_ADVICE}.", id="rmqcluster.W001")]

    def validate_task(self, task: Any) -> None:
        """Run Django's checks on a task, and register it. Django calls this when the task is declared."""
        super().validate_task(task)
        calls.function_of(task, self.definition)  # This registers the task, so that `get_result` can find it.

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Submit a task, and return its `TaskResult`. Inside a transaction, it is submitted on commit by default.

        Raises TypeError if the arguments do not fit the function, ImproperlyConfigured if the task was declared for a
        backend with other options, and the errors of `Tasks.submit`.
        """
        self.validate_task(task)
        self._check_same_options(task)
        result = calls.new_result(task, args, kwargs)
        try:
            signature_of(task.func, follow_wrapped=False).bind(*[None] * task.takes_context, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{task.name}(): {error}") from None
        update(result, enqueued_at=project_time(datetime.now(UTC)))
        task_id = client_of(self.options.get("database")).submit(
            calls.function_of(task, self.definition),
            call=calls.call_of(result),
            priority=_priority_level(task.priority),
            not_before=task.run_after and task.run_after.astimezone(UTC),  # Django's naive times are local.
            on_commit=self._on_commit,
        )
        update(result, id=task_id)
        self._announce(result)
        return result

    def _check_same_options(self, task: Any) -> None:
        """Refuse a task that `using` has moved here, if it would still run with another backend's retries or limits."""
        declared = calls.declared(calls.name_of(task.module_path))
        if getattr(declared.get_backend(), "definition", self.definition) != self.definition:
            raise ImproperlyConfigured(
                f"{task.name} is declared for TASKS[{declared.backend!r}], so it cannot run with the OPTIONS of "
                f"TASKS[{self.alias!r}]; declare a task with @task(backend={self.alias!r})"
            )

    def _announce(self, result: Any) -> None:
        """Send the `task_enqueued` signal: now, or after the commit if the task is waiting for one.

        It must not be sent earlier, because a rollback may still drop the task.
        """
        enqueued = signals.task_enqueued
        if not transactions.call_when_submitted(
            result.id, partial(enqueued.send_robust, type(self), task_result=result)
        ):
            enqueued.send(type(self), task_result=result)

    def get_result(self, result_id: str) -> Any:
        """Return the current `TaskResult` of a task. One that waits for a commit, or in the outbox, is READY.

        Raises TaskResultDoesNotExist for an unknown id, and DatabaseUnavailable if the task database cannot be reached.
        """
        client = client_of(self.options.get("database"))
        task_id = str(result_id).replace("-", "").lower()
        if (batch := transactions.held_batch(task_id)) is not None:
            return records.of_unsent(client, task_id, batch)
        try:
            return records.read(client, transactions.submit_now(task_id))
        except exceptions.TaskResultDoesNotExist:
            if transactions.outbox is None or not task_id.isalnum():
                raise
        if (batch := transactions.outbox.kept_batch(task_id)) is not None:
            return records.of_unsent(client, task_id, batch)
        return records.read(client, task_id)  # It may have been forwarded between the two readings.


def _priority_level(priority: int) -> str:
    """Map Django's numeric priority to one of rmqcluster's three levels."""
    if priority > 0:
        return "high"
    if priority < 0:
        return "low"
    return "normal"
