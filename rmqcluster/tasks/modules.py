"""The definitions of the functions in an application's modules. Needs no package of the extra `tasks`."""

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
    """Imports them, from the working directory first. Raises ConfigurationError and WrongArgument.

    `mask` takes secrets out of an import's error, before its lines are cut.
    """
    try:
        names = parse.modules(" ".join(modules))
    except ValueError:
        raise WrongArgument(f"--app {printable(' '.join(modules), 200)}: {NOT_A_FILE}") from None
    found = _load(names, mask)
    tables = functions.tables(found)
    for one in found:
        if "schedule" in (table := tables[one.name]):
            encoded = _checked_payload(one, table.get("payload", ""))
            if values.is_extended(encoded):
                table["payload"] = encoded.decode()
    return tables


def as_toml(tables: Mapping[str, Mapping[str, Any]]) -> str:
    """What `definition.read` reads. Raises ConfigurationError for a value that no definition can have."""
    lines = []
    for name, table in tables.items():
        lines.append(f"[{_key(name)}]")
        for key, value in table.items():
            try:
                is_json = key == "payload" and not isinstance(value, str)  # TOML has no null
                lines.append(f"{key} = {_value(json.dumps(value, allow_nan=False) if is_json else value)}")
            except (TypeError, ValueError, RecursionError) as error:
                raise ConfigurationError(f"[{name}] {key}: {error}; correct its @task") from None
        lines.append("")
    return "\n".join(lines)


def _load(modules: Sequence[str], mask: Callable[[str], str]) -> list[functions.TaskFunction[..., Any]]:
    sys.path.insert(0, here := str(Path.cwd()))
    try:
        with _output_to_stderr():
            frameworks.set_up_django()
            found = functions.find(django_apps.expanded(modules))
            frameworks.set_up_django()  # if the modules have named the settings
            frameworks.release_connections()
            return found
    except ConfigurationError:
        raise
    except (Exception, SystemExit) as error:
        if isinstance(error, ModuleNotFoundError) and any(f"{one}.".startswith(f"{error.name}.") for one in modules):
            advice = NOT_A_FILE if any(one.endswith(".py") for one in modules) else "check its name"
            raise WrongArgument(f"there is no module {error.name} in {here} or installed; {advice}") from None
        frames = traceback.extract_tb(error.__traceback__)
        ours = {__file__, django_apps.__file__, frameworks.__file__, functions.__file__}
        theirs = [frame for frame in frames if "importlib" not in frame.filename and frame.filename not in ours]
        lines = mask("".join([*traceback.format_list(theirs), *traceback.format_exception_only(error)])).splitlines()
        raise ConfigurationError(
            "\n".join([f"importing {', '.join(modules)} failed:", *map(printable, lines)])
        ) from None
    finally:
        if here in sys.path:
            sys.path.remove(here)


@contextmanager
def _output_to_stderr() -> Iterator[None]:
    """Also what a child process or an extension module writes."""
    sys.stdout.flush()
    saved = os.dup(1)
    os.dup2(2, 1)
    try:
        with redirect_stdout(sys.stderr):
            yield
    finally:
        sys.stdout.flush()
        os.dup2(saved, 1)
        os.close(saved)


def _checked_payload(function: functions.TaskFunction[..., Any], payload: Any) -> bytes:
    try:
        if isinstance(payload, str) and values.is_extended(payload.encode()):
            return functions.payload_of(function, *values.arguments_of(function, payload.encode()))
        given = parse_json(payload.strip() or "{}") if isinstance(payload, str) else payload
        if not isinstance(given, Mapping | list):
            raise TypeError("it is neither an object nor an array")
        return functions.payload_of(function, *(((), given) if isinstance(given, Mapping) else (given, {})))
    except (TypeError, ValueError) as error:
        advice = "give its arguments with @task(payload={…})"
        raise ConfigurationError(
            f"[{function.name}] payload: no scheduled run could start ({error}); {advice}"
        ) from None


def _key(name: object) -> str:
    text = str(name)
    return text if text.isascii() and text.replace("-", "_").isidentifier() else _value(text)


def _value(value: object) -> str:
    if isinstance(value, str):
        return '"' + "".join(one if " " <= one <= "~" and one not in '"\\' else _escaped(one) for one in value) + '"'
    if isinstance(value, bool | int | float):
        return json.dumps(value, allow_nan=False)
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_key(key)} = {_value(one)}" for key, one in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(_value, value)) + "]"
    raise TypeError(f"a definition cannot hold {type(value).__name__}")


def _escaped(character: str) -> str:
    return f"\\{character}" if character in '"\\' else f"\\U{ord(character):08x}"
