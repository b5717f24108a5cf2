"""The arguments of `submit` and `map`: which are the function's, and which are options of the task."""

import getpass
import inspect
import os
import socket
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from rmqcluster.protocol.functions import TaskFunction, payload_of
from rmqcluster.tasks.storage.steps import Steps
from rmqcluster.tasks.storage.submit import ANY_FUNCTION, Submission, submit_all, submit_one

F = TypeVar("F", bound=Callable[..., Any])
OPTIONS = ("key", "priority", "not_before", "deadline", "connection")
SCRIPTS = ("__main__", "__mp_main__")  # workers know such a module by another name


def submit(by: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Steps[str]:
    options = {name: value for name, value in kwargs.items() if name in OPTIONS}
    named = {name: value for name, value in kwargs.items() if name not in OPTIONS}
    if args and callable(args[0]):
        function, first, constant = _unwrapped(args[0])
        positional = (*first, *args[1:])
        submission = _of_function(function, by, options, len(positional), constant)
        return submit_one(submission, payload_of(function, positional, constant | named))
    try:
        name, payload = _name_and_payload(*args, **named)
    except TypeError:
        raise TypeError("submit() takes a function under @task and its arguments, or a name and a payload") from None
    return submit_one(_submission(name, by, options), _as_bytes(payload))


def map_over(by: str, target: Any, iterables: Sequence[Iterable[Any]], **given: Any) -> Steps[list[str]]:
    options = {name: value for name, value in given.items() if value is not None}
    if not iterables or (not callable(target) and len(iterables) > 1):
        raise TypeError("map() takes a function under @task and one iterable or more, or a name and one of payloads")
    if not callable(target):
        return submit_all(_submission(target, by, options), map(_as_bytes, iterables[0]))
    function, first, constant = _unwrapped(target)
    submission = _of_function(function, by, options, len(first) + len(iterables), constant)
    rows = zip(*iterables, strict=False)
    return submit_all(submission, (payload_of(function, (*first, *row), constant) for row in rows))


def signed_as_submit(method: F) -> F:
    """`submit` cannot declare `name` and `payload`, as a function may have such parameters. This shows them."""

    def shown(self, name, payload=b"", *args, key=None, priority=None, not_before=None, deadline=None,  # type: ignore[no-untyped-def]
              connection=None, **kwargs): ...  # fmt: skip

    method.__signature__ = inspect.signature(shown)  # type: ignore[attr-defined]
    return method


def this_user() -> str:
    """Who is named in the history. A container's or a slot's user may have no name."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"{user}@{socket.gethostname()}"


def _name_and_payload(name: str, payload: Any = b"") -> tuple[str, Any]:
    return name, payload


def _as_bytes(payload: Any) -> bytes:
    if not isinstance(payload, str | bytes | bytearray | memoryview):
        raise TypeError(f"a payload is bytes or str, not {type(payload).__name__}; encode it, or submit the function")
    return payload.encode() if isinstance(payload, str) else bytes(payload)


def _unwrapped(target: Any) -> tuple[TaskFunction[..., Any], tuple[Any, ...], dict[str, Any]]:
    """The function, and the arguments that `partial` has fixed."""
    if isinstance(target, partial):
        function, args, keywords = _unwrapped(target.func)
        return function, (*args, *target.args), keywords | target.keywords
    if not isinstance(target, TaskFunction):
        raise TypeError(f"{getattr(target, '__qualname__', target)} is no task: put @task above its definition")
    return target, (), {}


def _of_function(
    function: TaskFunction[..., Any], by: str, options: Mapping[str, Any], positional: int, constant: Mapping[str, Any]
) -> Submission:
    """Raises TypeError for an option that could as well be an argument."""
    parameters = list(inspect.signature(function.function).parameters.values()) if options else []
    for place, one in enumerate(parameters):
        is_given = one.name in constant or (place < positional and one.kind is one.POSITIONAL_OR_KEYWORD)
        if one.name in options and not is_given and one.kind is not one.VAR_KEYWORD:
            raise TypeError(
                f"{one.name}= is both a parameter of {function.name}() and an option of the task. Give the argument "
                f"by position or as functools.partial({function.name}, {one.name}=…); then {one.name}= is the option"
            )
    module, reference = function.reference.partition(":")[0], function.reference
    if module in SCRIPTS:
        script = sys.modules[module]
        module = script.__spec__.name if script.__spec__ else Path(getattr(script, "__file__", "MODULE")).stem
        reference = ANY_FUNCTION
    return _submission(function.name, by, {**options, "function": reference, "module": module})


def _submission(name: str, by: str, options: Mapping[str, Any]) -> Submission:
    if not isinstance(name, str):
        raise TypeError(f"give a function under @task or a definition's name first, not {type(name).__name__}")
    return Submission(name, by, **{key: value for key, value in options.items() if key != "connection"})
