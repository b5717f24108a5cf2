"""Parses the arguments of `submit` and `map`: which belong to the task's function, and which are options of the
task.

The real clients and their test doubles all use it, so they check arguments in the same way.
"""

import getpass
import inspect
import os
import socket
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence, Sized
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.outcomes import SCRIPTS, importable_name
from rmqcluster.tasks.protocol.annotations import signature_of
from rmqcluster.tasks.protocol.functions import ForeignTask, TaskFunction, WithOptions, payload_of
from rmqcluster.tasks.storage.submission import ANY_FUNCTION, Submission
from rmqcluster.tasks.transactions import open_transactions

F = TypeVar("F", bound=Callable[..., Any])
# The later options were added after programs could already have arguments with those names. So where a
# parameter has such a name, `submit` passes it to the function.
FIRST_OPTIONS = ("key", "priority", "not_before", "deadline", "connection")
LATER_OPTIONS = ("unique_key", "on_commit")
OPTIONS = (*FIRST_OPTIONS, *LATER_OPTIONS)
KEYS = ("key", "unique_key")


class Call(NamedTuple):
    """A checked call of `submit` or `map`. `function` is None if the caller gave the name of a definition."""

    submission: Submission
    payloads: Iterable[bytes]
    function: TaskFunction[..., Any] | None = None
    connection: Any = None
    on_commit: bool | None = None


class _Callee(NamedTuple):
    """A task function, with the arguments that `partial` has fixed and the options that `with_options` has given."""

    function: TaskFunction[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    options: Mapping[str, Any] | None


def call_of_submit(by: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
    """Parse the arguments of `submit` into a `Call` with one payload. `by` names the submitter in the history."""
    if args and isinstance(args[0], ForeignTask):
        raise TypeError("this is a task of Django's framework: call its enqueue() instead of submit()")
    if args and callable(args[0]):
        callee = _unwrapped(args[0])
        positional = (*callee.args, *args[1:])
        option_keywords = _options_among(kwargs, callee, len(positional)) if callee.options is None else {}
        function_keywords = callee.kwargs | {
            name: value for name, value in kwargs.items() if name not in option_keywords
        }
        call = _call_of_function(callee.function, by, callee.options or option_keywords, len(positional))
        return call._replace(payloads=[payload_of(callee.function, positional, function_keywords)])
    try:
        name, payload = _name_and_payload(*args, **{key: value for key, value in kwargs.items() if key not in OPTIONS})
    except TypeError:
        raise TypeError("submit() takes a function under @task and its arguments, or a name and a payload") from None
    options = {key: value for key, value in kwargs.items() if key in OPTIONS}
    return _call(name, by, options)._replace(payloads=[_as_bytes(payload)])


def call_of_map(by: str, target: Any, iterables: Sequence[Iterable[Any]], given: Mapping[str, Any]) -> Call:
    """Parse the arguments of `map` into a `Call`, whose payloads are encoded only as they are read.

    `target` is a task function or the name of a definition. `given` has the options of `map`; one that is None
    counts as not set.
    """
    options = {name: value for name, value in given.items() if value is not None}
    if not iterables or (not callable(target) and len(iterables) > 1):
        raise TypeError("map() takes a function under @task and one iterable or more, or a name and one of payloads")
    if not callable(target):
        return _call(target, by, options)._replace(payloads=map(_as_bytes, iterables[0]))
    callee = _unwrapped(target)
    function = callee.function
    positional = len(callee.args) + len(iterables)
    _check_unambiguous(options, callee, positional, may_be_keywords=False)
    options = {**(callee.options or {}), **options}
    if any(options.get(name) is not None for name in KEYS):
        raise TypeError("a key belongs to one task, and map() makes many; use submit() for each")
    if len(lengths := {len(iterable) for iterable in iterables if isinstance(iterable, Sized)}) > 1:
        raise ConfigurationError(
            f"the iterables of map() have {min(lengths)} to {max(lengths)} items, so some would get no task; "
            "give them the same length"
        )
    payloads = (payload_of(function, (*callee.args, *row), callee.kwargs) for row in zip(*iterables, strict=False))
    return _call_of_function(function, by, options, positional)._replace(payloads=payloads)


def refuse_on_commit(call: Call) -> Call:
    """Return the call for an asyncio client, which waits for no commit. Raises ConfigurationError if it should."""
    if call.on_commit:
        raise ConfigurationError("on_commit= needs Tasks, not AsyncTasks: Django has no transactions in async code")
    return call._replace(on_commit=False)


def signed_as_submit(method: F) -> F:
    """Give a `submit` method a signature that shows `name`, `payload` and the options to `inspect`.

    The method cannot declare them itself, because a task's function may have parameters with the same names.
    """

    def shown(self, name, payload=b"", *args, key=None, priority=None, not_before=None, deadline=None,  # type: ignore[no-untyped-def]
              connection=None, unique_key=None, on_commit=None, **kwargs): ...  # fmt: skip

    method.__signature__ = inspect.signature(shown)  # type: ignore[attr-defined]
    return method


def this_user() -> str:
    """Return `user@host`, the default name for this process in the history.

    The user of a container or of a worker's slot may have no name, and is then given by its id.
    """
    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        user = f"uid {os.getuid()}"
    return f"{user}@{socket.gethostname()}"


def _warn_of_times(options: Mapping[str, Any]) -> None:
    """Warn of a `deadline` that comes before `not_before`."""
    # Skip the check if either is missing, or if one is a timedelta and the other a time: comparing those would
    # need the server's clock.
    with suppress(KeyError, TypeError):
        if options["deadline"] < options["not_before"]:
            _warn("deadline= is earlier than not_before=, so the task will expire without running; give a later one")


def _warn(text: str) -> None:
    """Issue a RuntimeWarning that points at the application's line, the first one outside rmqcluster."""
    frame = inspect.currentframe()
    level = 1
    while frame is not None and frame.f_globals.get("__name__", "").startswith("rmqcluster."):
        frame = frame.f_back
        level += 1
    warnings.warn(text, RuntimeWarning, stacklevel=level)


def _name_and_payload(name: str, payload: Any = b"") -> tuple[str, Any]:
    """Bind the arguments of `submit(name, payload)`, so that Python raises TypeError for any others."""
    return name, payload


def _as_bytes(payload: Any) -> bytes:
    if not isinstance(payload, str | bytes | bytearray | memoryview):
        raise TypeError(f"a payload is bytes or str, not {type(payload).__name__}; encode it, or submit the function")
    return payload.encode() if isinstance(payload, str) else bytes(payload)


def _unwrapped(target: Any) -> _Callee:
    """Find the task function inside any `partial` and `with_options`. Raises TypeError if there is none."""
    if isinstance(target, partial):
        inner = _unwrapped(target.func)
        return inner._replace(args=(*inner.args, *target.args), kwargs=inner.kwargs | target.keywords)
    if isinstance(target, WithOptions):
        return _Callee(target.function, (), {}, target.options)
    if not isinstance(target, TaskFunction):
        raise TypeError(f"{getattr(target, '__qualname__', target)} is no task: put @task above its definition")
    return _Callee(target, (), {}, None)


def _options_among(keywords: Mapping[str, Any], callee: _Callee, positional: int) -> dict[str, Any]:
    """Return those keywords of `submit` that are options of the task rather than arguments of its function.

    One of `LATER_OPTIONS` counts as an argument if the function has a parameter of that name. `positional` is the
    number of arguments that were given by position.
    """
    options = {name: value for name, value in keywords.items() if name in OPTIONS}
    for name in sorted(options.keys() & LATER_OPTIONS):
        if name in _parameters(callee.function)[0][positional:] or name in callee.kwargs:
            del options[name]
    _check_unambiguous(options, callee, positional, may_be_keywords=True)
    return options


def _check_unambiguous(options: Mapping[str, Any], callee: _Callee, positional: int, *, may_be_keywords: bool) -> None:
    """Raise TypeError if an option could also be meant as an argument that the function has not been given yet.

    `may_be_keywords` says that the call passes its other keywords to the function, which may take them as `**kwargs`.
    """
    if not options:
        return
    parameter_names, takes_any_keyword = _parameters(callee.function)
    for name in sorted(options.keys() - {*parameter_names[:positional], *callee.kwargs}):
        if name in parameter_names or (takes_any_keyword and may_be_keywords):
            raise TypeError(_ambiguity(callee.function, name))


def _parameters(function: TaskFunction[..., Any]) -> tuple[list[str], bool]:
    """Return the names of the function's parameters, and whether it also takes `**kwargs`."""
    parameters = signature_of(function.function).parameters.values()
    names = [parameter.name for parameter in parameters if parameter.kind is not parameter.VAR_KEYWORD]
    return names, len(names) < len(parameters)


def _ambiguity(function: TaskFunction[..., Any], name: str) -> str:
    """Return the message for a keyword that is both a parameter of the function and an option."""
    function_name = function.function.__name__
    return (
        f"{name}= is both a parameter of {function_name}() and an option of the task. Write "
        f"{function_name}.with_options({name}=…) for the option, "
        f"or functools.partial({function_name}, {name}=…) for the argument"
    )


def _call_of_function(function: TaskFunction[..., Any], by: str, options: Mapping[str, Any], positional: int) -> Call:
    """Build the `Call` for a task function, still without payloads.

    The submission names the function, so that it is refused if the stored definition runs another one. Workers know a
    script's function under another module name, so for a script any function is accepted.
    """
    module = function.reference.partition(":")[0]
    reference = function.reference
    if module in SCRIPTS:
        module = importable_name(module)
        reference = ANY_FUNCTION
    expected = {"function": reference, "module": module, "may_have_moved": function.has_fixed_name}
    return _call(function.name, by, options, positional=positional, **expected)._replace(function=function)


def _call(name: str, by: str, options: Mapping[str, Any], **function_fields: Any) -> Call:
    """Check the options, and build the `Call` for the definition `name`, still without payloads."""
    if not isinstance(name, str):
        raise TypeError(f"give a function under @task or a definition's name first, not {type(name).__name__}")
    if unknown := sorted(options.keys() - set(OPTIONS)):
        raise TypeError(f"a submission has no option {unknown[0]!r}; there are {', '.join(OPTIONS)}")
    submission_options = dict(options)
    connection = submission_options.pop("connection", None)
    on_commit = submission_options.pop("on_commit", None)
    if not isinstance(on_commit, bool | None):
        raise ConfigurationError(f"on_commit= takes True or False, not {type(on_commit).__name__}")
    if on_commit and connection is not None:
        raise ConfigurationError("with connection=, a task already waits for that commit; leave out on_commit=")
    has_key = any(options.get(key) is not None for key in KEYS)
    if on_commit and has_key:
        raise ConfigurationError(
            "on_commit= returns the task's id at once, but with a key that is known only at the submission; "
            "write transaction.on_commit(lambda: tasks.submit(…))"
        )
    if has_key and connection is None and open_transactions(on_commit):
        raise ConfigurationError(
            "a task with a key cannot wait for the open transaction, and would run even after a rollback; "
            "write transaction.on_commit(lambda: tasks.submit(…)), or add on_commit=False"
        )
    if connection is not None or has_key:
        on_commit = False
    submission = Submission(name, by, **submission_options, **function_fields)
    _warn_of_times(options)
    return Call(submission, (), None, connection, on_commit)
