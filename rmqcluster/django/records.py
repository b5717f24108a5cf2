"""What PostgreSQL has recorded of a task, as Django's TaskResult."""

import re
import sys
from collections.abc import Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any

from rmqcluster._moved import present_name
from rmqcluster.base.strict_json import parse_json
from rmqcluster.django import calls
from rmqcluster.django.framework import base, exceptions, project_time, update
from rmqcluster.tasks import TaskFailed
from rmqcluster.tasks.model import State

if TYPE_CHECKING:
    from rmqcluster.tasks import Tasks

_ID = re.compile(r"[0-9a-f]{32}")  # whole: a beginning would let a visitor guess another's result
_STATUSES = {
    State.WAITING: "READY",
    State.DISPATCHED: "READY",
    State.RUNNING: "RUNNING",
    State.SUCCEEDED: "SUCCESSFUL",
}
_NO_EXCEPTION = "rmqcluster.tasks.TaskFailed"
_TASK = """
    select definition, state, payload, result, error, attempt, worker, submitted_at, finished_at, starts.*,
        (select coalesce(json_agg(a order by number), '[]') from attempt a where a.task = task.id) as tries
    from task, lateral (
        select min(at) as started_at, max(at) as last_attempted_at from history h
        where h.task = task.id and after = 'running') as starts
    where id = %s"""


class RecordedError(base.TaskError):  # type: ignore[misc]
    __slots__ = ()

    @property
    def exception_class(self) -> type[BaseException]:
        """A worker wrote the path, so nothing is imported for it: a class that is not loaded here is TaskFailed."""
        parts = present_name(self.exception_class_path).split(".")
        for cut in range(len(parts) - 1, 0, -1):  # a model's DoesNotExist is a class in a class
            owner: object = sys.modules.get(".".join(parts[:cut]))
            for name in parts[cut:]:
                owner = getattr(owner, "__dict__", {}).get(name)
            if isinstance(owner, type) and issubclass(owner, BaseException):
                return owner
        return TaskFailed


def read(tasks: "Tasks", task_id: str) -> Any:
    """Raises TaskResultDoesNotExist, also for a task that Django did not enqueue."""
    rows = tasks.rows(_TASK, (task_id,)) if _ID.fullmatch(task_id) else []
    if not rows or (task := _task_of(tasks, rows[0]["definition"])) is None:
        raise exceptions.TaskResultDoesNotExist(task_id)
    [row] = rows
    result, state = calls.result_of(task, task_id, _call_of(row)), State(row["state"])
    status, tries = base.TaskResultStatus[_STATUSES.get(state, "FAILED")], row["tries"]
    workers = [attempt["worker"] for attempt in tries]
    if row["worker"] and state is not State.WAITING and row["attempt"] not in [attempt["number"] for attempt in tries]:
        workers.append(row["worker"])  # it runs, or its worker never reported an end
    errors = [_error(attempt["error"], _last_traceback(attempt["log"])) for attempt in tries if attempt["error"]]
    if status == "FAILED":
        if tries and tries[-1]["error"] == row["error"]:
            errors.pop()  # the task has the whole traceback, and the log only a part
        errors.append(_error(row["error"] or state, tasks.outcome(task_id).traceback))
    times = {key: project_time(row[key]) for key in ("started_at", "last_attempted_at", "finished_at")}
    update(result, status=status, errors=errors, worker_ids=workers, **times)
    update(result, enqueued_at=project_time(row["submitted_at"]))
    if state is State.SUCCEEDED:
        update(result, _return_value=parse_json(row["result"]))
    return result


def _call_of(row: Mapping[str, Any]) -> Mapping[str, Any]:
    """Empty for a payload that `enqueue` did not write; such a task fails, and its errors say why."""
    try:
        return dict(parse_json(row["payload"])["call"])
    except (ValueError, TypeError, KeyError):
        return {}


def _task_of(tasks: "Tasks", name: str) -> Any:
    """The module comes from the definition, which neither a worker nor an application's role can write."""
    if calls.declared(name) is None:
        module, _, function = tasks.definition(name, or_deleted=True).function.partition(":")
        if module and calls.name_of(f"{module}.{function}") == name:
            try:
                import_module(module)
            except ModuleNotFoundError as missing:
                if not f"{module}.".startswith(f"{missing.name}."):
                    raise
    return calls.declared(name)


def _last_traceback(log: str) -> str:
    """A failed try's log ends with it."""
    starts = [line.start() for line in re.finditer(r"^(  \+ Exception Group )?Traceback \(", log, re.MULTILINE)]
    return log[starts[-1] :] if starts else log


def _error(summary: str, text: str) -> RecordedError:
    """A worker records the bare name of a class. Only the traceback has its module."""
    name = re.escape(summary.partition(":")[0])
    paths = re.findall(rf"^(?:  \| )?((?:[\w<>]+\.)*{name})(?::|$)", text, re.MULTILINE)
    if not paths:
        return RecordedError(exception_class_path=_NO_EXCEPTION, traceback=summary)
    return RecordedError(
        exception_class_path=paths[-1] if "." in paths[-1] else f"builtins.{paths[-1]}", traceback=text
    )
