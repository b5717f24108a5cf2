"""Reads and checks the environment variables that an application gets from `--env-file`.

Any of them may be a secret, so no error message shows a value.
"""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote, unquote

from rmqcluster.base.config import env_file, files, table
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

SECRET_MIN = 8  # shorter values, like the 1 of DEBUG=1, are not masked: they occur in too much other text
PASSWORD_MIN = 4  # the same limit for a value that is known to be a secret
VARIABLE_BYTES_MAX = 64 * 1024  # the kernel allows 128 KiB for one variable
SHOWN_LINES = 10  # the most bad lines that an error lists
RESERVED = ("HOME", "TMPDIR", "PYTHONPATH")
# These are never masked, or an error could not say which module is missing.
NAMES_OF_CODE = ("DJANGO_SETTINGS_MODULE",)
# If this variable is set, `Tasks()` connects only when it is first used. A module may create one at import, and
# the check of a deploy's imports has no database.
CONNECT_LATER = "RMQCLUSTER_TASK_CONNECT_LATER"
_NAME_OF_SECRET = re.compile(r"(PASSWORD|PASSWD|PASS|SECRET|TOKEN|KEY)$", re.IGNORECASE)
_SWITCHES = ("true", "false", "none")
_PASSWORD_IN_URL = re.compile(r"://[^\s/:@]*:([^\s/]+)@")


def read(path: Path) -> dict[str, str]:
    """Return the variables in the file. Raises ConfigurationError if it cannot be read or has a bad line."""
    return parse(content_of(path), str(path))


def content_of(path: Path) -> bytes:
    """Return the file's bytes, after checking that `parse` accepts them. Raises ConfigurationError otherwise."""
    content = files.read_bytes(path, env_file.BYTES_MAX)
    parse(content, str(path))
    return content


def parse(content: bytes, name: str) -> dict[str, str]:
    """Return the variables in the content of an env file, which error messages call `name`.

    Raises ConfigurationError with the numbers of the bad lines, or if this is the cluster's own `.env`.
    """
    name = printable(name, 400)
    parsed = env_file.parse(content, name)
    if "RABBITMQ_ERLANG_COOKIE" in parsed.values:
        raise ConfigurationError(
            f"{name} has the cluster's own secrets, which every task could read; give the application a file of its own"
        )
    assigned = {number for entry in parsed.assignments for number in range(entry.first, entry.last + 1)}
    # The parser silently skips a word on a line of its own, which may be the rest of a value. Report such lines.
    problems = {
        number: "is not NAME=value; fix or remove it"
        for number, line in enumerate(files.as_text(content, name).split("\n"), 1)
        if number not in assigned and re.match(r"[^#]*\w", line)
    }
    problems |= {line.number: line.problem for line in parsed.bad_lines}
    for entry in parsed.assignments:
        if entry.name in RESERVED:
            problems[entry.first] = f"sets {entry.name}, which the worker sets itself; remove it"
        elif len(f"{entry.name}{entry.value}".encode()) > VARIABLE_BYTES_MAX:
            problems[entry.first] = f"has more than {VARIABLE_BYTES_MAX // 1024} KiB; mount that value as a file"
    if problems:
        lines = [f"{name}: line {number} {problems[number]}" for number in sorted(problems)]
        raise ConfigurationError("\n".join(lines[:SHOWN_LINES]))
    return parsed.values


def secret_values(variables: Mapping[str, str]) -> list[str]:
    """Return the values to mask in output: all with at least `SECRET_MIN` characters, except the `NAMES_OF_CODE`.

    The password of a URL is also listed by itself, because a driver's error may show it without the rest.
    For those, and for variables with a name like DB_PASSWORD, `PASSWORD_MIN` characters are enough.
    """
    values = [value for name, value in variables.items() if name not in NAMES_OF_CODE]
    passwords = [password for value in values for password in _PASSWORD_IN_URL.findall(value)]
    named = [value for name, value in variables.items() if _NAME_OF_SECRET.search(name)]
    known = (value for value in (*named, *passwords, *map(unquote, passwords)) if value.lower() not in _SWITCHES)
    long_values = (value for value in values if len(value.strip()) >= SECRET_MIN)
    return list(dict.fromkeys([*long_values, *(value for value in known if len(value.strip()) >= PASSWORD_MIN)]))


def with_database(variables: Mapping[str, str], address: str, password: str) -> dict[str, str]:
    """Return the variables with those added that make `Tasks()` work inside a task.

    `address` is a URL with a user but no password. If the variables already have the URL of a task database, that one
    is kept.
    """
    variables = {**variables, CONNECT_LATER: "1"}
    if any(variables.get(name) for name in table.DATABASE_URL.names):
        return variables
    return {**variables, table.DATABASE_URL.name: address.replace("@", f":{quote(password, safe='')}@", 1)}


def check_left_out(path: Path, source: Path, code: Iterable[Path]) -> None:
    """Raise ConfigurationError if the env file is among the files of `code`, which only an explicit inclusion
    causes.
    """
    real = os.path.realpath(path)
    for file in (file for file in code if os.path.realpath(source / file) == real):
        raise ConfigurationError(
            f"{printable(str(file), 400)} is the file of --env-file, and cannot be deployed as code too; "
            "remove it from .rmqcluster-include"
        )


@contextmanager
def applied(variables: Mapping[str, str]) -> Iterator[None]:
    """Set the variables in this process's environment for the duration of the block.

    They must not stay, because the application's POSTGRES_HOST or database URL is not the one that the command uses.
    """
    before = dict(os.environ)
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update({name: before[name] for name in variables if name in before})
