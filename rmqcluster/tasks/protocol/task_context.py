"""Sets up the context variables with which each task begins.

Each task runs in its own copy of the context that the application's imports have left, so that tasks do not affect each
other. What the hooks of `on_process_start` set has to reach all of them.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from typing import Any

_of_process: dict[ContextVar[Any], object] = {}  # the values that every task of this process begins with


@contextmanager
def kept_for_process() -> Iterator[None]:
    """Keep the context variables that are set inside this block for all later tasks of the process.

    The block runs in the context of the first task, so they would otherwise end with that task.
    """
    before = copy_context()
    yield
    for variable, value in copy_context().items():
        if variable not in before or before[variable] is not value:
            _of_process[variable] = value


def prepare() -> None:
    """Prepare the context of a new task, from inside that context.

    This sets the variables that were kept for the process, and copies the values that decimal and asgiref change in
    place.
    """
    for variable, value in _of_process.items():
        variable.set(value)
    if (decimal := sys.modules.get("decimal")) is not None:
        decimal.setcontext(decimal.getcontext().copy())
    for variable, value in copy_context().items():
        if variable.name == "asgiref.local" and isinstance(value, dict):  # asgiref 3.8 changes this dict in place
            variable.set(value.copy())
