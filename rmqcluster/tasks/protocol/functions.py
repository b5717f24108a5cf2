"""Python functions as tasks: the decorator `@task`, how such functions are found, and how a call becomes a payload.

A function's *reference* is its module and name, like `shop.jobs:resize`. The *name* of its task is the function's own
name, unless `@task(name=…)` gives it a fixed one.
"""

import inspect
import json
import os
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import update_wrapper
from importlib import import_module
from typing import Any, Generic, ParamSpec, TypedDict, TypeVar, Unpack, overload
from weakref import WeakValueDictionary

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.protocol.annotations import signature_of
from rmqcluster.tasks.protocol.values import payload_from

SECRET = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,99}", re.ASCII)  # the name of a secret
P = ParamSpec("P")
R = TypeVar("R")
# The task functions that have a fixed name. A client finds a result's annotation here if newer code has moved the
# function, so that the stored reference no longer matches.
BY_FIXED_NAME: "WeakValueDictionary[str, TaskFunction[..., Any]]" = WeakValueDictionary()


class TaskOptions(TypedDict, total=False):
    """The options of `@task`: the settings of a definition, with `memory` as another name for `memory_bytes`."""

    name: str
    priority: str
    tier: str
    memory: int | str
    memory_bytes: int | str
    cpu_seconds: float | str
    wall_seconds: float | str
    processes: int
    retries: int
    backoff_seconds: float | str
    schedule: str
    time_zone: str
    payload: Mapping[str, Any]
    missed: str
    most_at_once: int
    most_per_minute: float
    environment: Mapping[str, str]
    secrets: Sequence[str]
    concurrency: int
    overlap: str
    idempotent: bool


class Postpone(Exception):
    """Raise this in a task to have it run again later, without using up a retry.

    A task can be postponed 100 times. After that, this counts as a failed try.
    """


class TaskFunction(Generic[P, R]):
    """A function that `@task` has made a task.

    Pass it to `Tasks.submit` to have a worker run it. Calling it directly runs it at once in this process, as a unit
    test needs.
    """

    def __init__(self, function: Callable[P, R], options: TaskOptions) -> None:
        # `@task` may be applied again, to offer the same function under a second name.
        function = function.function if isinstance(function, TaskFunction) else function
        update_wrapper(self, function)
        self.function: Callable[P, R] = function
        self._options = options
        self._signature = signature_of(function)
        self.name = options.get("name", function.__name__)
        self.has_fixed_name = "name" in options
        self.reference = f"{function.__module__}:{function.__qualname__}"
        if unknown := sorted(options.keys() - TaskOptions.__optional_keys__):
            valid_options = ", ".join(TaskOptions.__annotations__)
            raise TypeError(f"@task of {self.reference} has no option {unknown[0]!r}; there are {valid_options}")
        for parameter in self._signature.parameters.values():
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.VAR_POSITIONAL):
                raise TypeError(
                    f"@task {self.reference}: arguments travel by name, so replace the parameter {parameter}"
                )
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"@task {self.reference}: a generator has no result; return a list")
        if options.get("concurrency", 1) != 1 and not inspect.iscoroutinefunction(function):
            advice = "write async def, or remove concurrency and give the workers more slots"
            raise TypeError(f"@task {self.reference}: only an async function can share a slot; {advice}")
        if self.has_fixed_name:
            BY_FIXED_NAME[str(self.name)] = self

    def with_options(self, **options: Any) -> "WithOptions[P, R]":
        """Return this function together with options for `submit` or `map`, such as `priority`.

        Every keyword of `submit` then goes to the function, even one that has the name of an option.
        """
        return WithOptions(self, options)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name}: {self.reference}>"

    def __reduce__(self) -> str:
        """Pickle it by name, like a plain function, so that `multiprocessing` can call it."""
        return self.function.__qualname__

    def _payload(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Encode a call as a payload, in which every argument has its parameter's name."""
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}(): {error}") from None
        arguments: dict[str, Any] = {}
        for name, value in bound.arguments.items():
            is_kwargs = self._signature.parameters[name].kind is inspect.Parameter.VAR_KEYWORD
            arguments |= value if is_kwargs else {name: value}
        return payload_from(self, arguments)


class WithOptions(Generic[P, R]):
    """A task function together with options for its submission, as `TaskFunction.with_options` returns it."""

    def __init__(self, function: TaskFunction[P, R], options: Mapping[str, Any]) -> None:
        self.function = function
        self.options = options

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)


class ForeignTask(ABC):
    """The base for a task of another framework, such as Django's, which `find` converts to a `TaskFunction`."""

    __slots__ = ()

    @abstractmethod
    def as_function(self) -> TaskFunction[..., Any]: ...


@overload
def task(function: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def task(**options: Unpack[TaskOptions]) -> Callable[[Callable[P, R]], TaskFunction[P, R]]: ...
def task(function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
    """Make a module-level function, plain or `async`, a task.

    Use it as `@task`, or with the settings of a definition, as in `@task(retries=5, memory="256MB")`.
    """
    if function is None:
        return lambda decorated: TaskFunction(decorated, options)
    if not callable(function):
        raise TypeError(f"@task takes its options by name, like @task(name={function!r})")
    return TaskFunction(function, options)


def secret(name: str) -> str:
    """Return the value of a secret that the task's definition lists in `secrets`.

    It is read from an environment variable, `API_KEY` for `api_key`, which a unit test can set. Raises
    ConfigurationError if that variable is not set.
    """
    try:
        return os.environ[variable_of(name)]
    except KeyError:
        advice = f"add secrets=[{name!r}] to its @task, or set {variable_of(name)} in a test"
        raise ConfigurationError(f"this task has no secret {name}: {advice}") from None


def variable_of(name: str) -> str:
    """Return the name of the environment variable that holds this secret while its task runs."""
    return name.upper().replace("-", "_").replace(".", "_")


def payload_of(function: TaskFunction[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """Encode a call of the function as a payload: its arguments by name, as JSON or in the extended form.

    Raises TypeError if the call itself would, and UnfitValue for an argument that cannot be sent.
    """
    return function._payload(args, kwargs)


def as_json(value: object, what: str) -> bytes:
    """Encode the value as compact JSON. Raises TypeError, which calls the value `what`, if JSON cannot carry it."""
    try:
        return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError) as error:
        advice = "use str, int, float, bool, None, and lists and dicts of them"
        raise TypeError(f"{what} is not JSON ({error}); {advice}") from None


def load(modules: Iterable[str]) -> dict[str, TaskFunction[..., Any]]:
    """Import the modules, and return their task functions by reference. Raises as `find` does."""
    return {function.reference: function for function in find(modules)}


def find(modules: Iterable[str]) -> list[TaskFunction[..., Any]]:
    """Import the modules, and return the task functions that they define or import.

    One function may be several tasks, under different names. Raises ConfigurationError for a module without tasks, for
    a name or reference that two functions share, and for a function that is not at module level. Also raises whatever
    an import raises.
    """
    by_name: dict[str, TaskFunction[..., Any]] = {}
    for module in modules:
        marked = [
            member for member in vars(import_module(module)).values() if isinstance(member, TaskFunction | ForeignTask)
        ]
        module_tasks = [member.as_function() if isinstance(member, ForeignTask) else member for member in marked]
        if not module_tasks:
            raise ConfigurationError(f"the module {module} has no function under @task; name the one that has")
        for function in module_tasks:
            if (other := by_name.setdefault(function.name, function)) is not function:
                both = f"{other.reference} and {function.reference}"
                raise ConfigurationError(f'{both} are both the task {function.name}; give one @task(name="…")')
            if "<" in function.reference:
                raise ConfigurationError(
                    f"{function.reference} is no module-level function; define it with def in {module}"
                )
    by_reference: dict[str, TaskFunction[..., Any]] = {}
    for function in by_name.values():
        if (other := by_reference.setdefault(function.reference, function)).function is not function.function:
            both = f"the tasks {other.name} and {function.name} are different functions"
            raise ConfigurationError(f"{both}, and both are called {function.reference}; give each a def of its own")
    return list(by_name.values())


def tables(functions: Iterable[TaskFunction[..., Any]]) -> dict[str, dict[str, Any]]:
    """Return each function's definition by its name, as the table that a TOML file would have. Nothing is checked."""
    return {
        function.name: {"function": function.reference}
        | {
            "memory_bytes" if key == "memory" else key: value
            for key, value in function._options.items()
            if key != "name"
        }
        for function in functions
    }
