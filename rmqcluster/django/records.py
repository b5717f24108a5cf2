"""Reads what PostgreSQL has recorded of a task, and turns it into Django's `TaskResult`."""

import re
import sys
from collections.abc import Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any

from rmqcluster.django import calls
from rmqcluster.django.framework import base, exceptions, project_time, update
from rmqcluster.tasks import TaskFailed
from rmqcluster.tasks.model import State
from rmqcluster.tasks.protocol.values import value_of

if TYPE_CHECKING:
    from rmqcluster.tasks import Tasks
    from rmqcluster.tasks.storage.submit import TaskBatch

# Only whole ids are accepted. With a prefix, a visitor could guess somebody else's result.
_ID = re.compile(r"[0-9a-f]{32}")
# Django's status for each of our states. All other states count as FAILED.
_STATUSES = {
    State.WAITING: "READY",
    State.DISPATCHED: "READY",
    State.RUNNING: "RUNNING",
    State.SUCCEEDED: "SUCCESSFUL",
}
_NO_EXCEPTION = "rmqcluster.tasks.TaskFailed"  # reported for a try whose exception is not known
# Failures that were stored by 0.18.2 or before name our exceptions as `rmqcluster.protocol.control.DoNotRetry`.
_FORMER_PACKAGE = re.compile(r"^rmqcluster\.protocol\.")
_TASK_QUERY = """
    select definition, state, payload, result, error, attempt, worker, submitted_at, finished_at, starts.*,
        (select coalesce(json_agg(a order by number), '[]') from attempt a where a.task = task.id) as tries
    from task, lateral (
        select min(at) as started_at, max(at) as last_attempted_at from history h
        where h.task = task.id and after = 'running') as starts
    where id = %s"""


class RecordedError(base.TaskError):  # type: ignore[misc]
    """Django's `TaskError` for a failure that was read from the database."""

    __slots__ = ()

    @property
    def exception_class(self) -> type[BaseException]:
        """The exception's class if this process has already loaded it, and otherwise `TaskFailed`.

        The path was written by a worker and cannot be trusted, so nothing is imported for it.
        """
        parts = _FORMER_PACKAGE.sub("rmqcluster.tasks.protocol.", self.exception_class_path).split(".")
        # Try every split into module and class, because a class can be nested, like a model's DoesNotExist.
        for module_length in range(len(parts) - 1, 0, -1):
            owner: object = sys.modules.get(".".join(parts[:module_length]))
            for name in parts[module_length:]:
                owner = getattr(owner, "__dict__", {}).get(name)
            if isinstance(owner, type) and issubclass(owner, BaseException):
                return owner
        return TaskFailed


def read(tasks: "Tasks", task_id: str) -> Any:
    """Return the `TaskResult` of the task with this id.

    Raises TaskResultDoesNotExist if there is no such task, or if it is not a Django task.
    """
    rows = tasks.rows(_TASK_QUERY, (task_id,)) if _ID.fullmatch(task_id) else []
    if not rows or (task := _task_of(tasks, rows[0]["definition"])) is None:
        raise exceptions.TaskResultDoesNotExist(task_id)
    [row] = rows
    result = calls.result_of(task, task_id, _call_of(row))
    state = State(row["state"])
    status = base.TaskResultStatus[_STATUSES.get(state, "FAILED")]
    tries = row["tries"]
    workers = [attempt["worker"] for attempt in tries]
    if row["worker"] and state is not State.WAITING and row["attempt"] not in [attempt["number"] for attempt in tries]:
        workers.append(row["worker"])  # This try is still running, or its worker never reported its end.
    errors = [_error(attempt["error"], _last_traceback(attempt["log"])) for attempt in tries if attempt["error"]]
    if status == "FAILED":
        if tries and tries[-1]["error"] == row["error"]:
            errors.pop()  # It is added again below, with the whole traceback. The try's log has only a part.
        errors.append(_error(row["error"] or state, tasks.outcome(task_id).traceback))
    times = {key: project_time(row[key]) for key in ("started_at", "last_attempted_at", "finished_at")}
    update(result, status=status, errors=errors, worker_ids=workers, **times)
    update(result, enqueued_at=project_time(row["submitted_at"]))
    if state is State.SUCCEEDED:
        update(result, _return_value=value_of(row["result"]))
    return result


def of_unsent(tasks: "Tasks", task_id: str, batch: "TaskBatch") -> Any:
    """Return the `TaskResult` of a task that the task database does not have yet."""
    if (task := _task_of(tasks, batch.submission.name)) is None:
        raise exceptions.TaskResultDoesNotExist(task_id)
    return calls.result_of(task, task_id, _call_of({"payload": batch.only([task_id]).payloads[0]}))


def _call_of(row: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the task's arguments and options from its payload, as `calls.call_of` wrote them.

    The result is empty if the payload has no usable `call`, as may happen when a task is submitted by hand. Such a task
    fails, and its errors say why.
    """
    try:
        return dict(value_of(row["payload"])["call"])
    except (ValueError, TypeError, KeyError):
        return {}


def _task_of(tasks: "Tasks", name: str) -> Any:
    """Return the Django task for the definition `name`, or None. Import its module if necessary.

    The import is safe because the module's name comes from the definition, which neither a worker nor an application's
    database role can write.
    """
    if calls.declared(name) is None:
        module, _, function = tasks.definition(name, or_deleted=True).function.partition(":")
        if module and calls.name_of(f"{module}.{function}") == name:
            try:
                import_module(module)
            except ModuleNotFoundError as missing:
                # Ignore only the absence of this module or its package, not a broken import inside it.
                if not f"{module}.".startswith(f"{missing.name}."):
                    raise
    return calls.declared(name)


def _last_traceback(log: str) -> str:
    """Return the traceback with which a failed try's log ends, or the whole log if it has none."""
    starts = [line.start() for line in re.finditer(r"^(  \+ Exception Group )?Traceback \(", log, re.MULTILINE)]
    return log[starts[-1] :] if starts else log


def _error(summary: str, traceback: str) -> RecordedError:
    """Build the error for a failure from its one-line `summary` and its `traceback`.

    The summary has only the bare name of the exception's class, so the class's module is looked up in the traceback.
    If it is not found there, the error gets the class `TaskFailed`, and the summary in place of the traceback.
    """
    name = re.escape(summary.partition(":")[0])
    paths = re.findall(rf"^(?:  \| )?((?:[\w<>]+\.)*{name})(?::|$)", traceback, re.MULTILINE)
    if not paths:
        return RecordedError(exception_class_path=_NO_EXCEPTION, traceback=summary)
    return RecordedError(
        exception_class_path=paths[-1] if "." in paths[-1] else f"builtins.{paths[-1]}", traceback=traceback
    )
