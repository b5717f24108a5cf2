"""The arguments of `submit` and `map`: which are the function's, and which are options of the task."""

import getpass
import inspect
import os
import socket
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple, TypeVar

from rmqcluster.protocol.functions import TaskFunction, payload_of
from rmqcluster.tasks.outcomes import SCRIPTS, importable_name
from rmqcluster.tasks.storage.steps import Steps
from rmqcluster.tasks.storage.submit import ANY_FUNCTION, Submission, submit_all, submit_one

F = TypeVar("F", bound=Callable[..., Any])
OPTIONS = ("key", "priority", "not_before", "deadline", "connection")


class Call(NamedTuple):
    """A checked call of `submit` or `map`. `function` is None if a definition was named."""

    submission: Submission
    payloads: Iterable[bytes]
    function: TaskFunction[..., Any] | None = None


def submit(by: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Steps[str]:
    submission, [payload], _ = call_of_submit(by, args, kwargs)
    return submit_one(submission, payload)


def map_over(by: str, target: Any, iterables: Sequence[Iterable[Any]], **given: Any) -> Steps[list[str]]:
    submission, payloads, _ = call_of_map(by, target, iterables, given)
    return submit_all(submission, payloads)


def call_of_submit(by: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
    options = {name: value for name, value in kwargs.items() if name in OPTIONS}
    named = {name: value for name, value in kwargs.items() if name not in OPTIONS}
    _warn_of_naive_times(options)
    if args and callable(args[0]):
        function, first, constant = _unwrapped(args[0])
        positional = (*first, *args[1:])
        submission = _of_function(function, by, options, len(positional), constant)
        return Call(submission, [payload_of(function, positional, constant | named)], function)
    try:
        name, payload = _name_and_payload(*args, **named)
    except TypeError:
        raise TypeError("submit() takes a function under @task and its arguments, or a name and a payload") from None
    return Call(_submission(name, by, options), [_as_bytes(payload)])


def call_of_map(by: str, target: Any, iterables: Sequence[Iterable[Any]], given: Mapping[str, Any]) -> Call:
    options = {name: value for name, value in given.items() if value is not None}
    _warn_of_naive_times(options)
    if not iterables or (not callable(target) and len(iterables) > 1):
        raise TypeError("map() takes a function under @task and one iterable or more, or a name and one of payloads")
    if not callable(target):
        return Call(_submission(target, by, options), map(_as_bytes, iterables[0]))
    function, first, constant = _unwrapped(target)
    submission = _of_function(function, by, options, len(first) + len(iterables), constant)
    rows = zip(*iterables, strict=False)
    return Call(submission, (payload_of(function, (*first, *row), constant) for row in rows), function)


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


def _warn_of_naive_times(options: Mapping[str, Any]) -> None:
    """PostgreSQL reads them in its own zone, which callers of `utcnow()` rely on."""
    for name in ("not_before", "deadline"):
        value = options.get(name)
        if isinstance(value, datetime) and value.utcoffset() is None and _differs_from_utc(value):
            warnings.warn(
                f"{name}= has no time zone, so it is read in PostgreSQL's (normally UTC), not in this machine's; "
                "give one, as in datetime.now(UTC) + timedelta(hours=1)",
                RuntimeWarning,
                stacklevel=5,  # the caller of the client's method
            )


def _differs_from_utc(naive: datetime) -> bool:
    try:
        return bool(naive.astimezone().utcoffset())
    except (OverflowError, ValueError, OSError):  # datetime.min and datetime.max
        return bool(time.localtime().tm_gmtoff)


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
        module, reference = importable_name(module), ANY_FUNCTION
    return _submission(function.name, by, {**options, "function": reference, "module": module})


def _submission(name: str, by: str, options: Mapping[str, Any]) -> Submission:
    if not isinstance(name, str):
        raise TypeError(f"give a function under @task or a definition's name first, not {type(name).__name__}")
    return Submission(name, by, **{key: value for key, value in options.items() if key != "connection"})
