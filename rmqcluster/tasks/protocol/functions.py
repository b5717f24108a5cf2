"""Python functions as tasks: how they are marked, found in their modules, and given their arguments."""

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
from rmqcluster.tasks.protocol.values import payload_from

SECRET = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,99}", re.ASCII)
P = ParamSpec("P")
R = TypeVar("R")
# For the results of a function that newer code has moved.
BY_FIXED_NAME: "WeakValueDictionary[str, TaskFunction[..., Any]]" = WeakValueDictionary()


class TaskOptions(TypedDict, total=False):
    """What `@task` takes: the keys of a definition, with `memory` for `memory_bytes`."""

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
    """Raise it in a task to have it run again later, without using up a retry."""

    __module__ = "rmqcluster.protocol.functions"  # stored in tracebacks, where earlier releases look it up


class TaskFunction(Generic[P, R]):
    """A function under `@task`. Calling it runs it here and now, as a unit test wants it."""

    def __init__(self, function: Callable[P, R], options: TaskOptions) -> None:
        function = function.function if isinstance(function, TaskFunction) else function  # under a second name
        update_wrapper(self, function)
        self.function: Callable[P, R] = function
        self._options, self._signature = options, inspect.signature(function)
        self.name = options.get("name", function.__name__)
        self.has_fixed_name = "name" in options
        self.reference = f"{function.__module__}:{function.__qualname__}"
        if unknown := sorted(options.keys() - TaskOptions.__optional_keys__):
            known = ", ".join(TaskOptions.__annotations__)
            raise TypeError(f"@task of {self.reference} has no option {unknown[0]!r}; there are {known}")
        for one in self._signature.parameters.values():
            if one.kind in (one.POSITIONAL_ONLY, one.VAR_POSITIONAL):
                raise TypeError(f"@task {self.reference}: arguments travel by name, so replace the parameter {one}")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"@task {self.reference}: a generator has no result; return a list")
        if options.get("concurrency", 1) != 1 and not inspect.iscoroutinefunction(function):
            advice = "write async def, or remove concurrency and give the workers more slots"
            raise TypeError(f"@task {self.reference}: only an async function can share a slot; {advice}")
        if self.has_fixed_name:
            BY_FIXED_NAME[str(self.name)] = self

    def with_options(self, **options: Any) -> "WithOptions[P, R]":
        """For `submit` and `map`: these are the task's options, and all other keywords are the function's arguments."""
        return WithOptions(self, options)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<task {self.name}: {self.reference}>"

    def __reduce__(self) -> str:
        """By name, like a plain function, so that `multiprocessing` can call it."""
        return self.function.__qualname__

    def _payload(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}(): {error}") from None
        named: dict[str, Any] = {}
        for name, value in bound.arguments.items():
            is_rest = self._signature.parameters[name].kind is inspect.Parameter.VAR_KEYWORD
            named |= value if is_rest else {name: value}
        return payload_from(self, named)


class WithOptions(Generic[P, R]):
    """What `TaskFunction.with_options` returns."""

    def __init__(self, function: TaskFunction[P, R], options: Mapping[str, Any]) -> None:
        self.function, self.options = function, options

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self.function(*args, **kwargs)


class ForeignTask(ABC):
    """A task of another framework, which `find` takes for its function."""

    __slots__ = ()

    @abstractmethod
    def as_function(self) -> TaskFunction[..., Any]: ...


@overload
def task(function: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def task(**options: Unpack[TaskOptions]) -> Callable[[Callable[P, R]], TaskFunction[P, R]]: ...
def task(function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
    """Make a module-level function, plain or `async`, a task."""
    if function is None:
        return lambda given: TaskFunction(given, options)
    if not callable(function):
        raise TypeError(f"@task takes its options by name, like @task(name={function!r})")
    return TaskFunction(function, options)


def secret(name: str) -> str:
    """A secret that the task's definition names. A unit test sets its variable: `API_KEY` for `api_key`."""
    try:
        return os.environ[variable_of(name)]
    except KeyError:
        advice = f"add secrets=[{name!r}] to its @task, or set {variable_of(name)} in a test"
        raise ConfigurationError(f"this task has no secret {name}: {advice}") from None


def variable_of(name: str) -> str:
    """The environment variable that holds a secret while its task runs."""
    return name.upper().replace("-", "_").replace(".", "_")


def payload_of(function: TaskFunction[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """A call as an object of its arguments by name. Raises TypeError, as the call itself would, and UnfitValue."""
    return function._payload(args, kwargs)


def as_json(value: object, what: str) -> bytes:
    """Raises TypeError for what JSON cannot carry."""
    try:
        return json.dumps(value, separators=(",", ":"), allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError) as error:
        advice = "use str, int, float, bool, None, and lists and dicts of them"
        raise TypeError(f"{what} is not JSON ({error}); {advice}") from None


def load(modules: Iterable[str]) -> dict[str, TaskFunction[..., Any]]:
    """What `find` finds, by reference."""
    return {one.reference: one for one in find(modules)}


def find(modules: Iterable[str]) -> list[TaskFunction[..., Any]]:
    """The tasks that these modules define or import. One function may be several, under different names.

    Raises ConfigurationError for a module without one and for a name that two have, and whatever an import raises.
    """
    named: dict[str, TaskFunction[..., Any]] = {}
    for module in modules:
        marked = [one for one in vars(import_module(module)).values() if isinstance(one, TaskFunction | ForeignTask)]
        found = [one.as_function() if isinstance(one, ForeignTask) else one for one in marked]
        if not found:
            raise ConfigurationError(f"the module {module} has no function under @task; name the one that has")
        for one in found:
            if (other := named.setdefault(one.name, one)) is not one:
                both = f"{other.reference} and {one.reference}"
                raise ConfigurationError(f'{both} are both the task {one.name}; give one @task(name="…")')
            if "<" in one.reference:
                raise ConfigurationError(f"{one.reference} is no module-level function; define it with def in {module}")
    first: dict[str, TaskFunction[..., Any]] = {}
    for one in named.values():
        if (other := first.setdefault(one.reference, one)).function is not one.function:
            both = f"the tasks {other.name} and {one.name} are different functions"
            raise ConfigurationError(f"{both}, and both are called {one.reference}; give each a def of its own")
    return list(named.values())


def tables(functions: Iterable[TaskFunction[..., Any]]) -> dict[str, dict[str, Any]]:
    """Their definitions as a file would have them, not checked yet."""
    return {
        one.name: {"function": one.reference}
        | {"memory_bytes" if key == "memory" else key: value for key, value in one._options.items() if key != "name"}
        for one in functions
    }
