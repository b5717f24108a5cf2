"""What the context variables of a task begin with. Each task runs in its own copy of the imports' context."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any

_of_process: dict[ContextVar[Any], object] = {}


@contextmanager
def kept_for_process() -> Iterator[None]:
    """What is set inside holds for all later tasks, though it is set in the context of the first."""
    before = copy_context()
    yield
    for variable, value in copy_context().items():
        if variable not in before or before[variable] is not value:
            _of_process[variable] = value


def prepare() -> None:
    """In a task's context: adds what was kept, and copies the values that their libraries change in place."""
    for variable, value in _of_process.items():
        variable.set(value)
    if (decimal := sys.modules.get("decimal")) is not None:
        decimal.setcontext(decimal.getcontext().copy())
    for variable, value in copy_context().items():
        if variable.name == "asgiref.local" and isinstance(value, dict):  # asgiref 3.8
            variable.set(value.copy())
