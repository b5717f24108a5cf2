"""What became of a task, as its caller gets it."""

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Generic, TypeVar

from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import OperationRefused
from rmqcluster.tasks.errors import TaskFailed
from rmqcluster.tasks.model import State
from rmqcluster.tasks.protocol.functions import BY_FIXED_NAME
from rmqcluster.tasks.protocol.values import is_extended, value_of

R_co = TypeVar("R_co", covariant=True)
SCRIPTS = ("__main__", "__mp_main__")  # workers know such a module by another name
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
    result = row.result or b""
    try:
        return value_of(result, _function_of(row) if is_extended(result) else None)
    except ValueError as error:
        raise OperationRefused(
            f"the result of task {row.id.hex} cannot be read as JSON ({error}); outcome(id).output has its bytes"
        ) from None


def importable_name(script: str) -> str:
    """Of one of `SCRIPTS`."""
    module = sys.modules[script]
    return module.__spec__.name if module.__spec__ else Path(getattr(module, "__file__", "MODULE")).stem


def _function_of(row: Any) -> Callable[..., Any] | None:
    return _imported(row.function or "") or BY_FIXED_NAME.get(row.definition)


def _imported(reference: str) -> Callable[..., Any] | None:
    """A definition's function, if this process has it already. Nothing that is stored causes an import."""
    module, _, name = reference.partition(":")
    scripts = [script for script in SCRIPTS if script in sys.modules and importable_name(script) == module]
    for candidate in (*scripts, module):
        function = getattr(sys.modules.get(candidate), "__dict__", {}).get(name)
        if callable(function):
            return function  # type: ignore[no-any-return]
    return None


def _failure(row: Any) -> TaskFailed:
    """A worker wrote the exception, so it may be anything."""
    with suppress(ValueError):
        raised = parse_json(row.result or b"")
        if isinstance(raised, dict) and all(isinstance(raised.get(key), str) for key in _EXCEPTION):
            return TaskFailed(row.id.hex, State(row.state), *(raised[key] for key in _EXCEPTION))
    return TaskFailed(row.id.hex, State(row.state), "", row.error or "", "")
