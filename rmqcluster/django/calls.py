"""A Django task as a function that workers run, and what its payload holds."""

import hashlib
import inspect
import re
import socket
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from traceback import format_exception
from typing import Any

from asgiref.sync import sync_to_async

from rmqcluster.django.framework import base, normalize_json, project_time, signals, update
from rmqcluster.tasks import DoNotRetry, Postpone, RetryIn, TimeLimitExceeded, current_task
from rmqcluster.tasks.protocol.functions import TaskFunction

NAME_CHARACTERS = 100  # of a definition
_declared: dict[str, tuple[Any, TaskFunction[..., Any]]] = {}  # by the name of the definition


def name_of(path: str) -> str:
    """Of a task's definition. It has the module, as two Django apps may each have a task `cleanup`."""
    name = path.replace(".", "-")
    if len(name) <= NAME_CHARACTERS and name.isascii() and name[0] != "_":
        return name
    return f"{hashlib.sha256(path.encode()).hexdigest()[:12]}-{re.sub(r'[^A-Za-z0-9_]', '-', name)[-80:]}"


def declared(name: str) -> Any:
    """The task of this definition, or None if this process has not seen it."""
    return _declared[name][0] if name in _declared else None


def function_of(task: Any, options: Mapping[str, Any]) -> TaskFunction[..., Any]:
    """The same for all copies that `using` makes of a task."""
    name = name_of(task.module_path)
    if name not in _declared or _declared[name][0].func is not task.func:
        given: Any = {"retries": 0, **options, "name": name}  # Django's API promises no second run
        if not inspect.iscoroutinefunction(task.func):
            given.pop("concurrency", None)
        _declared[name] = task, TaskFunction(_runner(task), given)
    return _declared[name][1]


def call_of(result: Any) -> dict[str, Any]:
    """All that `result_of` needs, so that a worker does not have to ask the database."""
    task = result.task
    times = {"run_after": task.run_after, "enqueued_at": result.enqueued_at}
    call = {"args": result.args, "kwargs": result.kwargs, "priority": task.priority, "queue_name": task.queue_name}
    return call | {key: moment.astimezone(UTC).isoformat() for key, moment in times.items() if moment is not None}


def result_of(task: Any, task_id: str, call: Mapping[str, Any]) -> Any:
    """Before its first try. A call that was submitted by hand may leave out any key."""
    chosen = {key: call[key] for key in ("priority", "queue_name") if key in call}
    result = new_result(task, call.get("args", []), call.get("kwargs", {}))
    copy = replace(task)
    update(copy, **chosen, run_after=_time(call.get("run_after")))  # not validated: QUEUES may have changed since
    update(result, id=task_id, task=copy, enqueued_at=_time(call.get("enqueued_at")))
    return result


def new_result(task: Any, args: Any, kwargs: Any) -> Any:
    """Raises TypeError or ValueError for arguments that Django does not take."""
    return base.TaskResult(
        task=task,
        id="",
        status=base.TaskResultStatus.READY,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
        **dict.fromkeys(("enqueued_at", "started_at", "last_attempted_at", "finished_at")),
    )


def _time(text: str | None) -> datetime | None:
    return project_time(datetime.fromisoformat(text)) if text else None


def _runner(task: Any) -> Any:
    def run(call: Any) -> Any:
        attempt = _Attempt(task, call)
        attempt.start()
        try:
            value = _normalized(attempt.call())
        except (Exception, SystemExit, TimeLimitExceeded) as error:
            attempt.fail(error)
            raise
        return attempt.succeed(value)

    async def run_async(call: Any) -> Any:
        attempt = _Attempt(task, call)
        await sync_to_async(attempt.start)()  # receivers of the signals may use the ORM
        try:
            value = _normalized(await attempt.call())
        except (Exception, SystemExit, TimeLimitExceeded) as error:
            trace = error.__traceback__
            await sync_to_async(attempt.fail)(error)
            error.__traceback__ = trace  # asgiref has raised it again in its thread
            raise
        return await sync_to_async(attempt.succeed)(value)

    runner = run_async if inspect.iscoroutinefunction(task.func) else run
    for attribute in ("__module__", "__name__", "__qualname__"):
        setattr(runner, attribute, getattr(task.func, attribute))
    return runner


def _normalized(value: object) -> Any:
    try:
        return normalize_json(value)
    except (TypeError, ValueError) as error:
        raise DoNotRetry(f"the result of a Django task has to be JSON ({error}); convert it, as with str()") from error


class _Attempt:
    """One try on a worker, with the signals that Django's own backends send."""

    def __init__(self, task: Any, call: Mapping[str, Any]) -> None:
        running, now = current_task(), project_time(datetime.now(UTC))
        assert running is not None  # only a worker calls the runner
        self._sender, self._result = type(task.get_backend()), result_of(task, running.id, call)
        workers = [""] * (running.attempt - 1) + [socket.gethostname()]  # `context.attempt` counts them
        status = base.TaskResultStatus.RUNNING
        update(self._result, status=status, started_at=now, last_attempted_at=now, worker_ids=workers)

    def start(self) -> None:
        signals.task_started.send(self._sender, task_result=self._result)

    def call(self) -> Any:
        result = self._result
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        return result.task.func(*context, *result.args, **result.kwargs)

    def succeed(self, value: Any) -> Any:
        self._finish(base.TaskResultStatus.SUCCESSFUL, _return_value=value)
        return value

    def fail(self, error: BaseException) -> None:
        if not isinstance(error, Postpone | RetryIn):
            path, traceback = f"{type(error).__module__}.{type(error).__qualname__}", "".join(format_exception(error))
            errors = [base.TaskError(exception_class_path=path, traceback=traceback)]
            self._finish(base.TaskResultStatus.FAILED, errors=errors)

    def _finish(self, status: object, **fields: object) -> None:
        """A receiver that raises is logged, and does not change what became of the task."""
        update(self._result, status=status, finished_at=project_time(datetime.now(UTC)), **fields)
        signals.task_finished.send_robust(self._sender, task_result=self._result)
