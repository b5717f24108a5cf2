"""What Django's `TASKS` setting names."""

import inspect
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import cache
from typing import Any

from django.core.exceptions import ImproperlyConfigured

import rmqcluster.tasks
from rmqcluster.django import calls, records
from rmqcluster.django.framework import backends, base, project_time, signals, update
from rmqcluster.protocol.functions import ForeignTask, TaskFunction, TaskOptions

_OF_ONE_TASK = {"name", "priority", "schedule", "time_zone", "payload", "missed", "overlap"}
OPTIONS = ("database", *(key for key in TaskOptions.__annotations__ if key not in _OF_ONE_TASK))


class DjangoTask(base.Task, ForeignTask):  # type: ignore[misc]
    """What Django's `@task` returns with this backend, so that workers find it."""

    __slots__ = ()

    def as_function(self) -> TaskFunction[..., Any]:
        options = getattr(self.get_backend(), "definition", {})  # `using` may have chosen a backend of another kind
        return calls.function_of(self, options)


class TaskBackend(backends.BaseTaskBackend):  # type: ignore[misc]
    """Runs Django's tasks on rmqcluster's workers. `OPTIONS` has `database`, and keys of `rmqcluster.tasks.task`."""

    task_class = DjangoTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        if unknown := sorted(self.options.keys() - set(OPTIONS)):
            raise ImproperlyConfigured(f"TASKS[{alias!r}] has no option {unknown[0]!r}; there are {', '.join(OPTIONS)}")
        self.definition = {key: value for key, value in self.options.items() if key != "database"}

    def validate_task(self, task: Any) -> None:
        super().validate_task(task)
        calls.function_of(task, self.definition)  # from now on `get_result` knows it

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """At once, also inside a transaction. Raises TypeError for arguments that do not fit, and as `Tasks.submit`."""
        self.validate_task(task)
        result = calls.new_result(task, args, kwargs)
        try:
            inspect.signature(task.func, follow_wrapped=False).bind(*[None] * task.takes_context, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{task.name}(): {error}") from None
        update(result, enqueued_at=project_time(datetime.now(UTC)))
        task_id = _client(self.options.get("database")).submit(
            calls.function_of(task, self.definition),
            calls.call_of(result),
            priority="high" if task.priority > 0 else "low" if task.priority < 0 else "normal",
            not_before=task.run_after and task.run_after.astimezone(UTC),  # Django's naive times are local
        )
        update(result, id=task_id)
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Raises TaskResultDoesNotExist, and DatabaseUnavailable."""
        return records.read(_client(self.options.get("database")), str(result_id).replace("-", ""))


@cache
def _client(database: str | None) -> "rmqcluster.tasks.Tasks":
    """One for the process, as Django makes a backend for each thread. None is made at import, so before a fork."""
    return rmqcluster.tasks.Tasks(database)
