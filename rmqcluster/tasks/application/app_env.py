"""The variables that an application gets from `--env-file`. Any of them may be a secret, so no error shows one."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote, unquote

from rmqcluster.base.config import env_file, files, table
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

SECRET_MIN = 8  # characters; what is shorter, as in DEBUG=1, is part of too much other text
VARIABLE_BYTES_MAX = 64 * 1024  # the kernel takes 128 KiB for one
SHOWN_LINES = 10
RESERVED = ("HOME", "TMPDIR", "PYTHONPATH")
NAMES_OF_CODE = ("DJANGO_SETTINGS_MODULE",)  # masked, an error could not say which module is missing
# With it, `Tasks()` connects at its first use: a module may make one, though its check has no database.
CONNECT_LATER = "RMQCLUSTER_TASK_CONNECT_LATER"
_PASSWORD_IN_URL = re.compile(r"://[^\s/:@]*:([^\s/]+)@")


def read(path: Path) -> dict[str, str]:
    """Raises ConfigurationError."""
    return parse(content_of(path), str(path))


def content_of(path: Path) -> bytes:
    """Of a file that `parse` accepts. Raises ConfigurationError."""
    content = files.read_bytes(path, env_file.BYTES_MAX)
    parse(content, str(path))
    return content


def parse(content: bytes, name: str) -> dict[str, str]:
    """Raises ConfigurationError, with the numbers of the bad lines."""
    name = printable(name, 400)
    parsed = env_file.parse(content, name)
    if "RABBITMQ_ERLANG_COOKIE" in parsed.values:
        raise ConfigurationError(
            f"{name} has the cluster's own secrets, which every task could read; give the application a file of its own"
        )
    assigned = {number for entry in parsed.assignments for number in range(entry.first, entry.last + 1)}
    # The parser passes over a word that stands alone, which may be the rest of a value.
    problems = {
        number: "is not NAME=value; fix or remove it"
        for number, line in enumerate(re.split(r"\r\n?|\n", files.decode(content)), 1)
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
    """What to mask. A driver's error may show the password of a URL without the rest."""
    values = [value for name, value in variables.items() if name not in NAMES_OF_CODE]
    passwords = [password for value in values for password in _PASSWORD_IN_URL.findall(value)]
    return [value for value in dict.fromkeys([*values, *passwords, *map(unquote, passwords)]) if _is_long(value)]


def _is_long(value: str) -> bool:
    return len(value.strip()) >= SECRET_MIN


def with_database(variables: Mapping[str, str], address: str, password: str) -> dict[str, str]:
    """So that `Tasks()` works in a task, unless the variables name a database for it. `address` has a user."""
    variables = {**variables, CONNECT_LATER: "1"}
    if any(variables.get(name) for name in table.DATABASE_URL.names):
        return variables
    return {**variables, table.DATABASE_URL.name: address.replace("@", f":{quote(password, safe='')}@", 1)}


def check_left_out(path: Path, source: Path, code: Iterable[Path]) -> None:
    """Raises ConfigurationError if the file is among the code, which only an explicit inclusion can cause."""
    real = os.path.realpath(path)
    for file in (file for file in code if os.path.realpath(source / file) == real):
        raise ConfigurationError(
            f"{printable(str(file), 400)} is the file of --env-file, and cannot be deployed as code too; "
            "remove it from .rmqcluster-include"
        )


@contextmanager
def applied(variables: Mapping[str, str]) -> Iterator[None]:
    """Only meanwhile: the application's POSTGRES_HOST or database URL is not that of the command."""
    before = dict(os.environ)
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update({name: before[name] for name in variables if name in before})
