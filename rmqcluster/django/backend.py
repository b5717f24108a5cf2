"""What Django's `TASKS` setting names."""

import inspect
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from rmqcluster.django import calls, records, sqlite
from rmqcluster.django.database import client_of
from rmqcluster.django.framework import backends, base, project_time, signals, update
from rmqcluster.tasks.protocol.functions import ForeignTask, TaskFunction, TaskOptions
from rmqcluster.tasks.transactions import call_when_submitted, submit_now

_OF_ONE_TASK = {"name", "priority", "schedule", "time_zone", "payload", "missed", "overlap"}
_OF_THE_BACKEND = ("database", "on_commit")
OPTIONS = (*_OF_THE_BACKEND, *(key for key in TaskOptions.__annotations__ if key not in _OF_ONE_TASK))


class DjangoTask(base.Task, ForeignTask):  # type: ignore[misc]
    """What Django's `@task` returns with this backend, so that workers find it."""

    __slots__ = ()

    def as_function(self) -> TaskFunction[..., Any]:
        options = getattr(self.get_backend(), "definition", {})  # `using` may have chosen a backend of another kind
        return calls.function_of(self, options)


class TaskBackend(backends.BaseTaskBackend):  # type: ignore[misc]
    """Runs Django's tasks on rmqcluster's workers. `OPTIONS` has `database`, `on_commit`, and keys of our `@task`."""

    task_class = DjangoTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := sorted(self.options.keys() - set(OPTIONS)):
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has no option {unknown[0]!r}; there are {', '.join(OPTIONS)}")
        self.definition = {key: value for key, value in self.options.items() if key not in _OF_THE_BACKEND}
        self._on_commit = self.options.get("on_commit", True)
        if not isinstance(self._on_commit, bool):
            raise ImproperlyConfigured(f"TASKS[{alias!r}]: on_commit is {self._on_commit!r}; give True or False")
        sqlite.let_writers_take_turns()

    def validate_task(self, task: Any) -> None:
        super().validate_task(task)
        calls.function_of(task, self.definition)  # from now on `get_result` knows it

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """In a transaction, on commit. Raises TypeError for arguments that do not fit, and as `Tasks.submit`."""
        self.validate_task(task)
        result = calls.new_result(task, args, kwargs)
        try:
            inspect.signature(task.func, follow_wrapped=False).bind(*[None] * task.takes_context, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{task.name}(): {error}") from None
        update(result, enqueued_at=project_time(datetime.now(UTC)))
        task_id = client_of(self.options.get("database")).submit(
            calls.function_of(task, self.definition),
            call=calls.call_of(result),
            priority="high" if task.priority > 0 else "low" if task.priority < 0 else "normal",
            not_before=task.run_after and task.run_after.astimezone(UTC),  # Django's naive times are local
            on_commit=self._on_commit,
        )
        update(result, id=task_id)
        self._announce(result)
        return result

    def _announce(self, result: Any) -> None:
        """Not before the task exists: a receiver that read its result would submit it early."""
        enqueued = signals.task_enqueued
        if not call_when_submitted(result.id, partial(enqueued.send_robust, type(self), task_result=result)):
            enqueued.send(type(self), task_result=result)

    def get_result(self, result_id: str) -> Any:
        """Submits a task that waits for a commit. Raises TaskResultDoesNotExist, and DatabaseUnavailable."""
        client = client_of(self.options.get("database"))
        return records.read(client, submit_now(str(result_id).replace("-", "").lower()))
