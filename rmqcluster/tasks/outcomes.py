"""Turns the database row of a task into what its caller gets: an outcome, a decoded result, or a TaskFailed."""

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
SCRIPTS = ("__main__", "__mp_main__")  # a script's module names; workers import that file under another name
_EXCEPTION = ("type", "message", "traceback")  # the keys of the JSON in which a worker reports an exception


class TaskId(str, Generic[R_co]):
    """The id of a task whose result has the given type. It exists for type checkers; at run time an id is a `str`."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class TaskOutcome:
    """The state of a task, with its output or its error.

    `task` is its id. `output` has the bytes that it produced, if it succeeded. `error` says why it did not, and
    `traceback` is set if its function failed with an exception.
    """

    task: str
    state: State
    output: bytes
    error: str
    traceback: str = ""


def outcome_of(row: Any) -> TaskOutcome:
    """Build the outcome from a task's row, which needs the columns id, state, result and error."""
    if row.state == State.SUCCEEDED:
        return TaskOutcome(row.id.hex, State.SUCCEEDED, row.result or b"", row.error or "")
    return TaskOutcome(row.id.hex, State(row.state), b"", row.error or "", _failure(row).traceback)


def result_of(row: Any, return_exceptions: bool = False) -> Any:
    """Return the result of a task that has ended: a function's decoded value, or the bytes of an executable.

    If the task did not succeed, raises TaskFailed, or returns it with `return_exceptions`. Raises OperationRefused if a
    function's result cannot be decoded. The row comes from the query `_ENDED` in `waiting`.
    """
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
    """Return the name under which a worker would import the running script. `script` is one of `SCRIPTS`."""
    module = sys.modules[script]
    return module.__spec__.name if module.__spec__ else Path(getattr(module, "__file__", "MODULE")).stem


def _function_of(row: Any) -> Callable[..., Any] | None:
    """Return the task's function, whose annotation is needed to decode its result, if this process has it."""
    return _imported(row.function or "") or BY_FIXED_NAME.get(row.definition)


def _imported(reference: str) -> Callable[..., Any] | None:
    """Return the function with a reference like `shop.jobs:resize`, if this process has already imported it.

    Text from the database must never cause an import.
    """
    module, _, name = reference.partition(":")
    scripts = [script for script in SCRIPTS if script in sys.modules and importable_name(script) == module]
    for candidate in (*scripts, module):
        function = getattr(sys.modules.get(candidate), "__dict__", {}).get(name)
        if callable(function):
            return function  # type: ignore[no-any-return]
    return None


def _failure(row: Any) -> TaskFailed:
    """Build the TaskFailed for a task that did not succeed, with its function's exception if one is stored.

    A worker wrote that exception, so it may be malformed, and is checked.
    """
    with suppress(ValueError):
        exception = parse_json(row.result or b"")
        if isinstance(exception, dict) and all(isinstance(exception.get(key), str) for key in _EXCEPTION):
            return TaskFailed(row.id.hex, State(row.state), *(exception[key] for key in _EXCEPTION))
    return TaskFailed(row.id.hex, State(row.state), "", row.error or "", "")
