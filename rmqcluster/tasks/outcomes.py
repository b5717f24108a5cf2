"""What became of a task, as its caller gets it."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from rmqcluster.errors import OperationRefused
from rmqcluster.strict_json import parse_json
from rmqcluster.tasks.errors import TaskFailed
from rmqcluster.tasks.model import State

R_co = TypeVar("R_co", covariant=True)
_EXCEPTION = ("type", "message", "traceback")


class TaskId(str, Generic[R_co]):
    """For type checkers: the id of a task with this type of result. At run time an id is a plain `str`."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class TaskOutcome:
    """What became of a task. `output` is what it wrote, when it succeeded; `traceback` is of a function that failed."""

    task: str
    state: State
    output: bytes
    error: str
    traceback: str = ""


def outcome_of(row: Any) -> TaskOutcome:
    if row.state == State.SUCCEEDED:
        return TaskOutcome(row.id.hex, State.SUCCEEDED, row.result or b"", row.error or "")
    return TaskOutcome(row.id.hex, State(row.state), b"", row.error or "", _failure(row).traceback)


def result_of(row: Any, return_exceptions: bool = False) -> Any:
    """Of a task that has ended. Raises TaskFailed, or returns it."""
    if row.state != State.SUCCEEDED:
        if return_exceptions:
            return _failure(row)
        raise _failure(row)
    if not row.is_function:
        return row.result or b""
    try:
        return parse_json(row.result or b"")
    except ValueError as error:
        raise OperationRefused(
            f"the result of task {row.id.hex} cannot be read as JSON ({error}); outcome(id).output has its bytes"
        ) from None


def _failure(row: Any) -> TaskFailed:
    """A worker wrote the exception, so it may be anything."""
    with suppress(ValueError):
        raised = parse_json(row.result or b"")
        if isinstance(raised, dict) and all(isinstance(raised.get(key), str) for key in _EXCEPTION):
            return TaskFailed(row.id.hex, State(row.state), *(raised[key] for key in _EXCEPTION))
    return TaskFailed(row.id.hex, State(row.state), "", row.error or "", "")
