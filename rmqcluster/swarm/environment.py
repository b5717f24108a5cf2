"""`.env`: written once with strong random secrets, never overwritten; read for the stack's variables and secrets."""

import os
import re
import secrets
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

from rmqcluster.config.load import ACCOUNTS_PREFIX, misspelt
from rmqcluster.config.sources import Reader
from rmqcluster.errors import ConfigurationError, OperationRefused

ALIASES = {"PG_USER": "POSTGRES_USER", "PG_PASS": "POSTGRES_PASS"}
SECRET_BYTES = 24  # 192 bits; written as 32 characters that never need quoting
EMPTY_SECRET = re.compile(r"^(?P<name>[A-Z][A-Z0-9_]*_(?:PASS|PASSWORD|COOKIE|TOKEN))=\s*$")


def write(example: Path, target: Path) -> tuple[str, ...]:
    """`target` from `example`, every empty password, cookie and token filled in. Returns their names.

    Raises OperationRefused if `target` exists: its secrets may be those of a running stack.
    """
    names = []
    lines = []
    for line in _read(example).splitlines():
        found = EMPTY_SECRET.match(line)
        if found:
            names.append(found["name"])
            line = f"{found['name']}={secrets.token_urlsafe(SECRET_BYTES)}"
        lines.append(line)
    try:
        _create(target, lines)
    except FileExistsError as error:
        raise OperationRefused(
            f"{target} exists and was not changed: its secrets are those of the stack that runs with them. "
            "Edit it, or move it away first"
        ) from error
    return tuple(names)


def _create(path: Path, lines: Iterable[str]) -> None:
    """Create the file, never with a wider mode than 600. Raises FileExistsError."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as out:
        out.write("\n".join(lines) + "\n")


def complete(target: Path, names: Collection[str]) -> None:
    """Add strong random values for these secrets, which `target` does not have. Sets its mode to 600."""
    empty = re.compile(rf"(?:{'|'.join(map(re.escape, names))})=\s*")
    lines = [line for line in _read(target).splitlines() if not (names and empty.fullmatch(line))]
    lines += [f"{name}={secrets.token_urlsafe(SECRET_BYTES)}" for name in names]
    new = target.with_name(f".{target.name}.new")
    new.unlink(missing_ok=True)
    _create(new, lines)
    new.replace(target.resolve())


def read(path: Path, environment: Mapping[str, str]) -> dict[str, str]:
    """`read_with_warnings` without its warnings."""
    return read_with_warnings(path, environment)[0]


def read_with_warnings(path: Path, environment: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """The variables of the stack, the environment first, then the file; and warnings.

    Raises ConfigurationError without a file.
    """
    if not path.exists():
        raise ConfigurationError(f"{path} is missing. Type:  make env  (it creates the file with random secrets)")
    reader = Reader(environment, path, lenient=True)
    if reader.problems:
        raise ConfigurationError("; ".join(reader.problems))
    values = reader.values
    values = {ours: values[other] for other, ours in ALIASES.items() if other in values} | values
    return values, [*reader.warnings, *misspelt(values, ACCOUNTS_PREFIX)]


def _read(example: Path) -> str:
    try:
        return example.read_text()
    except OSError as error:
        words = "Run this in the project's directory; rmqcluster swarm init DIR makes one"
        raise ConfigurationError(f"{example} cannot be read: {error}. {words}") from error
