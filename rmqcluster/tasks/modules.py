"""Imports an application's modules, and turns their `@task` functions into definitions in TOML.

A *table* is the settings of one definition, as in a TOML file. This module needs no package of the extra `tasks`, so it
can run in a worker's environment.
"""

import json
import os
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.tasks.protocol import django_apps, frameworks, functions, values

NOT_A_FILE = "give a module's name, like shop.jobs, not its file"


def tables_of(modules: Sequence[str], mask: Callable[[str], str] = str) -> dict[str, dict[str, Any]]:
    """Import the modules, and return the table of each task function by the task's name.

    The working directory is searched first. `mask` removes secrets from the error of a failed import, before its lines
    are shortened. Raises WrongArgument for a module that does not exist, and ConfigurationError for other problems.
    """
    try:
        names = parse.modules(" ".join(modules))
    except ValueError:
        raise WrongArgument(f"--app {printable(' '.join(modules), 200)}: {NOT_A_FILE}") from None
    task_functions = _load(names, mask)
    tables = functions.tables(task_functions)
    for function in task_functions:
        if "schedule" in (table := tables[function.name]):
            encoded = _checked_payload(function, table.get("payload", ""))
            if values.is_extended(encoded):
                table["payload"] = encoded.decode()
    return tables


def as_toml(tables: Mapping[str, Mapping[str, Any]]) -> str:
    """Write the tables as TOML that `definition.read` can read.

    Raises ConfigurationError for a value that no definition can have.
    """
    lines = []
    for name, table in tables.items():
        lines.append(f"[{_key(name)}]")
        for key, value in table.items():
            try:
                # A payload is written as JSON text, because TOML has no null.
                is_json = key == "payload" and not isinstance(value, str)
                lines.append(f"{key} = {_value(json.dumps(value, allow_nan=False) if is_json else value)}")
            except (TypeError, ValueError, RecursionError) as error:
                raise ConfigurationError(f"[{name}] {key}: {error}; correct its @task") from None
        lines.append("")
    return "\n".join(lines)


def _load(modules: Sequence[str], mask: Callable[[str], str]) -> list[functions.TaskFunction[..., Any]]:
    """Import the modules and return their task functions. Any failure becomes an error for the user."""
    sys.path.insert(0, directory := str(Path.cwd()))
    try:
        with _output_to_stderr():
            frameworks.set_up_django()
            task_functions = functions.find(django_apps.expanded(modules))
            frameworks.set_up_django()  # again, in case the modules have named the settings
            frameworks.release_connections()
            return task_functions
    except ConfigurationError:
        raise
    except (Exception, SystemExit) as error:
        # Tell a misspelt module, or a package above it, from a missing import inside the application.
        if isinstance(error, ModuleNotFoundError) and any(
            f"{module}.".startswith(f"{error.name}.") for module in modules
        ):
            advice = NOT_A_FILE if any(module.endswith(".py") for module in modules) else "check its name"
            raise WrongArgument(f"there is no module {error.name} in {directory} or installed; {advice}") from None
        frames = traceback.extract_tb(error.__traceback__)
        own_files = {__file__, django_apps.__file__, frameworks.__file__, functions.__file__}
        user_frames = [
            frame for frame in frames if "importlib" not in frame.filename and frame.filename not in own_files
        ]
        lines = mask(
            "".join([*traceback.format_list(user_frames), *traceback.format_exception_only(error)])
        ).splitlines()
        raise ConfigurationError(
            "\n".join([f"importing {', '.join(modules)} failed:", *map(printable, lines)])
        ) from None
    finally:
        if directory in sys.path:
            sys.path.remove(directory)


@contextmanager
def _output_to_stderr() -> Iterator[None]:
    """Redirect standard output to standard error, including what a child process or an extension module writes."""
    sys.stdout.flush()
    saved_stdout = os.dup(1)
    os.dup2(2, 1)
    try:
        with redirect_stdout(sys.stderr):
            yield
    finally:
        sys.stdout.flush()
        os.dup2(saved_stdout, 1)
        os.close(saved_stdout)


def _checked_payload(function: functions.TaskFunction[..., Any], payload: Any) -> bytes:
    """Encode the payload of a scheduled run. Raises ConfigurationError if the function cannot be called with it."""
    try:
        if isinstance(payload, str) and values.is_extended(payload.encode()):
            return functions.payload_of(function, *values.arguments_of(function, payload.encode()))
        arguments = parse_json(payload.strip() or "{}") if isinstance(payload, str) else payload
        if not isinstance(arguments, Mapping | list):
            raise TypeError("it is neither an object nor an array")
        if isinstance(arguments, Mapping):
            return functions.payload_of(function, (), arguments)
        return functions.payload_of(function, arguments, {})
    except (TypeError, ValueError) as error:
        advice = "give its arguments with @task(payload={…})"
        raise ConfigurationError(
            f"[{function.name}] payload: no scheduled run could start ({error}); {advice}"
        ) from None


def _key(name: object) -> str:
    """Write a TOML key, in quotes if it needs them."""
    text = str(name)
    return text if text.isascii() and text.replace("-", "_").isidentifier() else _value(text)


def _value(value: object) -> str:
    """Write a TOML value on one line, in ASCII. Raises TypeError for a type that a definition cannot hold."""
    if isinstance(value, str):
        return (
            '"' + "".join(char if " " <= char <= "~" and char not in '"\\' else _escaped(char) for char in value) + '"'
        )
    if isinstance(value, bool | int | float):
        return json.dumps(value, allow_nan=False)
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_key(key)} = {_value(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(_value, value)) + "]"
    raise TypeError(f"a definition cannot hold {type(value).__name__}")


def _escaped(character: str) -> str:
    return f"\\{character}" if character in '"\\' else f"\\U{ord(character):08x}"
