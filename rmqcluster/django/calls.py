"""Wraps a Django task in a function that rmqcluster's workers can run, and builds the payload for it.

The wrapper has a single argument, the *call*: a JSON object with the task's arguments, priority, queue name and times.
A *definition* is the entry for a task function in the task database. `update` sets fields of Django's frozen
dataclasses, and `project_time` makes a time naive and local if the project does not use time zones.
"""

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

NAME_CHARACTERS = 100  # the longest name that a definition may have
# The Django tasks that this process has seen, with their wrappers, by the name of their definition.
_declared: dict[str, tuple[Any, TaskFunction[..., Any]]] = {}


def name_of(path: str) -> str:
    """Return the name of the definition for the task with this dotted path.

    The name includes the module, because two Django apps may each have a task `cleanup`. A path that would give an
    invalid name is shortened, and made unique with a hash.
    """
    name = path.replace(".", "-")
    if len(name) <= NAME_CHARACTERS and name.isascii() and name[0] != "_":
        return name
    return f"{hashlib.sha256(path.encode()).hexdigest()[:12]}-{re.sub(r'[^A-Za-z0-9_]', '-', name)[-80:]}"


def declared(name: str) -> Any:
    """Return the Django task whose definition has this name, or None if this process has not seen it."""
    return _declared[name][0] if name in _declared else None


def function_of(task: Any, options: Mapping[str, Any]) -> TaskFunction[..., Any]:
    """Return the wrapper for a Django task, and register it on first use.

    All the copies that `Task.using` makes of a task share one wrapper, with the `options` of the first call.
    """
    name = name_of(task.module_path)
    if name not in _declared or _declared[name][0].func is not task.func:
        # There are no retries by default, because users of Django's API do not expect a task to run twice.
        task_options: Any = {"retries": 0, **options, "name": name}
        if not inspect.iscoroutinefunction(task.func):
            task_options.pop("concurrency", None)
        _declared[name] = task, TaskFunction(_runner(task), task_options)
    return _declared[name][1]


def call_of(result: Any) -> dict[str, Any]:
    """Return the call for a `TaskResult`. It has all that `result_of` needs, so a worker need not ask the database."""
    task = result.task
    times = {"run_after": task.run_after, "enqueued_at": result.enqueued_at}
    call = {"args": result.args, "kwargs": result.kwargs, "priority": task.priority, "queue_name": task.queue_name}
    call |= {key: moment.astimezone(UTC).isoformat() for key, moment in times.items() if moment is not None}
    return _without_subclasses(call)  # type: ignore[no-any-return]


def _without_subclasses(value: Any) -> Any:
    """Convert choices, safe strings and the like to their built-in types, since Django's tasks take any JSON."""
    if isinstance(value, dict):
        return {_without_subclasses(key): _without_subclasses(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_subclasses(item) for item in value]
    for kind, converted in ((str, str.__str__), (int, int.__int__), (float, float.__float__)):
        if isinstance(value, kind) and type(value) is not bool:
            return converted(value)  # type: ignore[arg-type]
    return value


def result_of(task: Any, task_id: str, call: Mapping[str, Any]) -> Any:
    """Rebuild a task's `TaskResult` from its call, as it was before the first try.

    A call that was submitted by hand may leave out any key.
    """
    overrides = {key: call[key] for key in ("priority", "queue_name") if key in call}
    result = new_result(task, call.get("args", []), call.get("kwargs", {}))
    task_copy = replace(task)
    # This bypasses Django's validation, because QUEUES may have changed since the task was enqueued.
    update(task_copy, **overrides, run_after=_parse_time(call.get("run_after")))
    update(result, id=task_id, task=task_copy, enqueued_at=_parse_time(call.get("enqueued_at")))
    return result


def new_result(task: Any, args: Any, kwargs: Any) -> Any:
    """Return a `TaskResult` with the status READY, and without an id or any times.

    Raises TypeError or ValueError for arguments that Django does not accept.
    """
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


def _parse_time(text: str | None) -> datetime | None:
    return project_time(datetime.fromisoformat(text)) if text else None


def _runner(task: Any) -> Any:
    """Return the function that a worker calls for a Django task. It is async if the task is."""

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
        await sync_to_async(attempt.start)()  # Receivers of the signals may use the ORM, which is synchronous.
        try:
            value = _normalized(await attempt.call())
        except (Exception, SystemExit, TimeLimitExceeded) as error:
            trace = error.__traceback__
            await sync_to_async(attempt.fail)(error)
            error.__traceback__ = trace  # asgiref has raised it again on its own thread, which changed the traceback.
            raise
        return await sync_to_async(attempt.succeed)(value)

    runner = run_async if inspect.iscoroutinefunction(task.func) else run
    for attribute in ("__module__", "__name__", "__qualname__"):
        setattr(runner, attribute, getattr(task.func, attribute))
    return runner


def _normalized(value: object) -> Any:
    """Return a task's result as plain JSON values. Raises `DoNotRetry` if that is impossible."""
    try:
        return _without_subclasses(normalize_json(value))
    except (TypeError, ValueError) as error:
        raise DoNotRetry(f"the result of a Django task has to be JSON ({error}); convert it, as with str()") from error


class _Attempt:
    """One try at a task on a worker. It sends the same signals as Django's own backends."""

    def __init__(self, task: Any, call: Mapping[str, Any]) -> None:
        running = current_task()
        now = project_time(datetime.now(UTC))
        assert running is not None  # Only a worker calls the runner.
        self._sender = type(task.get_backend())
        self._result = result_of(task, running.id, call)
        # Django derives `context.attempt` from the length of this list. The earlier workers are not known here.
        workers = [""] * (running.attempt - 1) + [socket.gethostname()]
        status = base.TaskResultStatus.RUNNING
        update(self._result, status=status, started_at=now, last_attempted_at=now, worker_ids=workers)

    def start(self) -> None:
        signals.task_started.send(self._sender, task_result=self._result)

    def call(self) -> Any:
        """Call the task's own function. For an async task, this returns the coroutine."""
        result = self._result
        context = [base.TaskContext(task_result=result)] if result.task.takes_context else []
        return result.task.func(*context, *result.args, **result.kwargs)

    def succeed(self, value: Any) -> Any:
        self._finish(base.TaskResultStatus.SUCCESSFUL, _return_value=value)
        return value

    def fail(self, error: BaseException) -> None:
        """Report the try as failed, unless the task has only asked to be run again later."""
        if not isinstance(error, Postpone | RetryIn):
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            traceback = "".join(format_exception(error))
            errors = [base.TaskError(exception_class_path=path, traceback=traceback)]
            self._finish(base.TaskResultStatus.FAILED, errors=errors)

    def _finish(self, status: object, **fields: object) -> None:
        """Complete the result, and send `task_finished`. An exception in a receiver is only logged."""
        update(self._result, status=status, finished_at=project_time(datetime.now(UTC)), **fields)
        signals.task_finished.send_robust(self._sender, task_result=self._result)
