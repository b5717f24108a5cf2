"""The arguments of `submit` and `map`: which are the function's, and which are options of the task."""

import getpass
import inspect
import os
import socket
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple, TypeVar

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.outcomes import SCRIPTS, importable_name
from rmqcluster.tasks.protocol.functions import ForeignTask, TaskFunction, WithOptions, payload_of
from rmqcluster.tasks.storage.submission import ANY_FUNCTION, Submission

F = TypeVar("F", bound=Callable[..., Any])
# Programs that are older than the later options may pass arguments of those names, so there the function comes first.
FIRST_OPTIONS, LATER_OPTIONS = ("key", "priority", "not_before", "deadline", "connection"), ("unique_key", "on_commit")
OPTIONS, KEYS = (*FIRST_OPTIONS, *LATER_OPTIONS), ("key", "unique_key")


class Call(NamedTuple):
    """A checked call of `submit` or `map`. `function` is None if a definition was named."""

    submission: Submission
    payloads: Iterable[bytes]
    function: TaskFunction[..., Any] | None = None
    connection: Any = None
    on_commit: bool = False


class _Callee(NamedTuple):
    """A function, with what `partial` and `with_options` have fixed."""

    function: TaskFunction[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    options: Mapping[str, Any] | None


def call_of_submit(by: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
    if args and isinstance(args[0], ForeignTask):
        raise TypeError("this is a task of Django's framework: call its enqueue() instead of submit()")
    if args and callable(args[0]):
        callee = _unwrapped(args[0])
        positional = (*callee.args, *args[1:])
        keywords = _options_among(kwargs, callee, len(positional)) if callee.options is None else {}
        named = callee.kwargs | {name: value for name, value in kwargs.items() if name not in keywords}
        call = _of_function(callee.function, by, callee.options or keywords, len(positional))
        return call._replace(payloads=[payload_of(callee.function, positional, named)])
    try:
        name, payload = _name_and_payload(*args, **{key: value for key, value in kwargs.items() if key not in OPTIONS})
    except TypeError:
        raise TypeError("submit() takes a function under @task and its arguments, or a name and a payload") from None
    options = {key: value for key, value in kwargs.items() if key in OPTIONS}
    return _call(name, by, options)._replace(payloads=[_as_bytes(payload)])


def call_of_map(by: str, target: Any, iterables: Sequence[Iterable[Any]], given: Mapping[str, Any]) -> Call:
    options = {name: value for name, value in given.items() if value is not None}
    if options.get("on_commit") is False:
        del options["on_commit"]
    if not iterables or (not callable(target) and len(iterables) > 1):
        raise TypeError("map() takes a function under @task and one iterable or more, or a name and one of payloads")
    if not callable(target):
        return _call(target, by, options)._replace(payloads=map(_as_bytes, iterables[0]))
    callee = _unwrapped(target)
    function, positional = callee.function, len(callee.args) + len(iterables)
    _check_unambiguous(options, callee, positional)
    options = {**(callee.options or {}), **options}
    if any(options.get(name) is not None for name in KEYS):
        raise TypeError("a key belongs to one task, and map() makes many; use submit() for each")
    if len(lengths := {len(iterable) for iterable in iterables if isinstance(iterable, Sized)}) > 1:
        _warn(f"map() stops after {min(lengths)} of {max(lengths)} items; give iterables of the same length")
    payloads = (payload_of(function, (*callee.args, *row), callee.kwargs) for row in zip(*iterables, strict=False))
    return _of_function(function, by, options, positional)._replace(payloads=payloads)


def refuse_on_commit(call: Call) -> Call:
    """For the clients of asyncio. Raises ConfigurationError."""
    if call.on_commit:
        raise ConfigurationError("on_commit= needs Tasks, not AsyncTasks: Django has no transactions in async code")
    return call


def signed_as_submit(method: F) -> F:
    """`submit` cannot declare `name` and `payload`, as a function may have such parameters. This shows them."""

    def shown(self, name, payload=b"", *args, key=None, priority=None, not_before=None, deadline=None,  # type: ignore[no-untyped-def]
              connection=None, unique_key=None, on_commit=False, **kwargs): ...  # fmt: skip

    method.__signature__ = inspect.signature(shown)  # type: ignore[attr-defined]
    return method


def this_user() -> str:
    """Who is named in the history. A container's or a slot's user may have no name."""
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"{user}@{socket.gethostname()}"


def _warn_of_times(options: Mapping[str, Any]) -> None:
    """PostgreSQL reads naive times in its own zone, which callers of `utcnow()` rely on."""
    for name in ("not_before", "deadline"):
        value = options.get(name)
        if isinstance(value, datetime) and value.utcoffset() is None and _differs_from_utc(value):
            _warn(
                f"{name}= has no time zone, so it is read in PostgreSQL's (normally UTC), not in this machine's; "
                "give one, as in datetime.now(UTC) + timedelta(hours=1)"
            )
    with suppress(KeyError, TypeError):  # only the server's clock could compare a time with an offset
        if options["deadline"] < options["not_before"]:
            _warn("deadline= is earlier than not_before=, so the task will expire without running; give a later one")


def _warn(text: str) -> None:
    """At the application's line."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("rmqcluster."):
        frame, level = frame.f_back, level + 1
    warnings.warn(text, RuntimeWarning, stacklevel=level)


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


def _unwrapped(target: Any) -> _Callee:
    if isinstance(target, partial):
        inner = _unwrapped(target.func)
        return inner._replace(args=(*inner.args, *target.args), kwargs=inner.kwargs | target.keywords)
    if isinstance(target, WithOptions):
        return _Callee(target.function, (), {}, target.options)
    if not isinstance(target, TaskFunction):
        raise TypeError(f"{getattr(target, '__qualname__', target)} is no task: put @task above its definition")
    return _Callee(target, (), {}, None)


def _options_among(keywords: Mapping[str, Any], callee: _Callee, positional: int) -> dict[str, Any]:
    """Of the keywords of `submit`. A later option is an argument wherever the function could be called with it."""
    options = {name: value for name, value in keywords.items() if name in OPTIONS}
    for name in sorted(options.keys() & LATER_OPTIONS):
        named, takes_any = _parameters(callee.function)
        if name in named[positional:] or name in callee.kwargs:
            del options[name]
        elif takes_any and name not in named:
            _warn(f"{_ambiguity(callee.function, name)}. It is taken as the argument")
            del options[name]
    _check_unambiguous(options, callee, positional)
    return options


def _check_unambiguous(options: Mapping[str, Any], callee: _Callee, positional: int) -> None:
    """Raises TypeError, or warns, where an option could as well be an argument that was not given yet."""
    if not options:
        return
    named, takes_any = _parameters(callee.function)
    for name in sorted(options.keys() - {*named[:positional], *callee.kwargs}):
        if name in named:
            raise TypeError(_ambiguity(callee.function, name))
        if takes_any:
            _warn(f"{_ambiguity(callee.function, name)}. It is taken as the option")


def _parameters(function: TaskFunction[..., Any]) -> tuple[list[str], bool]:
    """Their names, and whether it also takes any other keyword."""
    parameters = inspect.signature(function.function).parameters.values()
    named = [parameter.name for parameter in parameters if parameter.kind is not parameter.VAR_KEYWORD]
    return named, len(named) < len(parameters)


def _ambiguity(function: TaskFunction[..., Any], name: str) -> str:
    shown = function.function.__name__
    return (
        f"{name}= is both a parameter of {shown}() and an option of the task. Write "
        f"{shown}.with_options({name}=…) for the option, or functools.partial({shown}, {name}=…) for the argument"
    )


def _of_function(function: TaskFunction[..., Any], by: str, options: Mapping[str, Any], positional: int) -> Call:
    module, reference = function.reference.partition(":")[0], function.reference
    if module in SCRIPTS:
        module, reference = importable_name(module), ANY_FUNCTION
    expected = {"function": reference, "module": module, "may_have_moved": function.has_fixed_name}
    return _call(function.name, by, options, positional=positional, **expected)._replace(function=function)


def _call(name: str, by: str, options: Mapping[str, Any], **of_function: Any) -> Call:
    """Without payloads yet."""
    if not isinstance(name, str):
        raise TypeError(f"give a function under @task or a definition's name first, not {type(name).__name__}")
    if unknown := sorted(options.keys() - set(OPTIONS)):
        raise TypeError(f"a submission has no option {unknown[0]!r}; there are {', '.join(OPTIONS)}")
    stored = dict(options)
    connection, on_commit = stored.pop("connection", None), stored.pop("on_commit", False)
    if not isinstance(on_commit, bool):
        raise ConfigurationError(f"on_commit= takes True or False, not {type(on_commit).__name__}")
    if on_commit and connection is not None:
        raise ConfigurationError("with connection=, a task already waits for that commit; leave out on_commit=")
    if on_commit and any(options.get(key) is not None for key in KEYS):
        raise ConfigurationError(
            "on_commit= returns the task's id at once, but with a key that is known only at the submission; "
            "write transaction.on_commit(lambda: tasks.submit(…))"
        )
    submission = Submission(name, by, **stored, **of_function)
    _warn_of_times(options)
    return Call(submission, (), None, connection, on_commit)
