"""Reads a user's requirements.txt and directory of secrets, so that the demo and Swarm treat them alike."""

import os
import re
import tomllib
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from rmqcluster.base.config import files
from rmqcluster.base.text import printable
from rmqcluster.errors import ConfigurationError

REQUIREMENTS = "requirements.txt"
LOCKS = ("uv.lock", "poetry.lock", "pdm.lock", "Pipfile.lock", "pylock.toml")
# The libraries of rmqcluster in the workers' image. One process imports both the worker and the application, and it
# gets the application's version of a library, so that version must be in this range.
WORKER_NEEDS = (
    "redis>=5.0.1",
    "pika>=1.3,<2",
    "click>=8.1",
    "tenacity>=8.2",
    "python-dotenv>=1.0",
    "prometheus-client>=0.23",
    "rich>=13.7",
)
_COMMENT = re.compile(r"(^|\s)#.*")
_INCLUDE = re.compile(r"(-r|--requirement|-c|--constraint)[\s=]*(.+)")
_EDITABLE = re.compile(r"^(-e|--editable)[\s=]*")
# A requirement that is rmqcluster itself, given by name, by URL or as a file.
_OURS = re.compile(
    r"^rmqcluster(?![\w.-])|#egg=rmqcluster(?![\w.-])|(^|/)rmqcluster(-\d[^/]*|\.git(@\S*)?|\[.*)?$", re.I
)


def requirements(source: Path, tasks_extra: Sequence[str] = ()) -> list[str]:
    """Return the lines of the project's requirements.txt and the files it includes, for an installer run in
    `source`.

    rmqcluster itself is left out, because the workers have their own copy, and an index may have none or a stranger's.
    If its extra `tasks` is required, the lines of `tasks_extra` take its place. Raises ConfigurationError.
    """
    file = source.absolute() / REQUIREMENTS
    return list(_lines(file, tasks_extra, ())) if os.path.lexists(file) else []


def _lines(file: Path, tasks_extra: Sequence[str], above: tuple[str, ...]) -> Iterator[str]:
    """Yield the requirements in one file, following `-r`. `above` has the files that include it, to detect a cycle."""
    real = os.path.realpath(file)
    if real in above:
        raise ConfigurationError(f"{_shown(file)} includes itself; remove that line")
    text = files.read_text(file)
    joined = "\n".join(_COMMENT.sub("", line).rstrip() for line in text.split("\n")).replace("\\\n", " ")
    for line in (" ".join(raw_line.split()) for raw_line in joined.split("\n")):
        included = _INCLUDE.fullmatch(line)
        if included and "://" not in line:
            other = file.parent / included[2].strip("\"'")
            is_constraint = included[1] in ("-c", "--constraint")
            yield from [f"-c {other.as_uri()}"] if is_constraint else _lines(other, tasks_extra, (*above, real))
        elif plain := _EDITABLE.sub("", line):
            # `-e` is dropped, because an editable install points into a directory that tasks may be unable to read.
            yield from without_ours(plain, tasks_extra)


def without_ours(line: str, tasks_extra: Sequence[str]) -> Sequence[str]:
    """Return a list with just this requirement, unless it is rmqcluster itself.

    For rmqcluster, return `tasks_extra` if the line asks for the extra `tasks`, and otherwise nothing.
    """
    if not _OURS.search(line.split()[0]):
        return [line]
    return tasks_extra if re.search(r"\[[^]]*\btasks\b", line) else ()


def secrets(directory: Path) -> dict[str, bytes]:
    """Return the content of each file in the directory that is not hidden, by its name. Raises ConfigurationError."""
    try:
        paths = [path for path in sorted(directory.iterdir()) if not path.name.startswith(".") and not path.is_dir()]
    except OSError as error:
        advice = "give --secrets a directory with one file for each secret"
        raise ConfigurationError(f"{_shown(directory)} cannot be read ({error.strerror}); {advice}") from None
    return {path.name: files.read_bytes(path) for path in paths}


def check_apart(source: Path, secrets: Path) -> None:
    """Raise ConfigurationError if the directory of secrets contains the code, whose files would be taken for
    secrets.
    """
    if source.resolve().is_relative_to(secrets.resolve()):
        raise ConfigurationError(f"{_shown(secrets)} holds the code; give --secrets a directory with secrets alone")


def print_command(modules: Iterable[str], env_file: str = "") -> list[str]:
    """Return the command that imports the modules as a worker will, and prints their definitions as TOML."""
    options = [*(f"--app={module}" for module in modules), *([f"--env-file={env_file}"] if env_file else [])]
    return ["rmqcluster", "task", "definitions", "print", *options]


def missing_secrets(definitions: str, available: Collection[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each task that needs secrets which are not available, with the names of those secrets.

    `definitions` is the output of `print_command`.
    """
    for task, table in tomllib.loads(definitions).items():
        if missing := sorted({*table.get("secrets", ())}.difference(available)):
            yield task, missing


def _shown(path: object) -> str:
    return printable(str(path), 400)
