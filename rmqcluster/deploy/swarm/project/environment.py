"""`.env`: written once with strong random secrets, never overwritten; read for the stack's variables and secrets."""

import os
import re
import secrets
import stat
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.atomic import locked, replace_file, sync_directory
from rmqcluster.base.commands import INIT
from rmqcluster.base.config import env_file, files
from rmqcluster.base.config.load import ACCOUNTS_PREFIX, misspelt
from rmqcluster.base.config.sources import Reader
from rmqcluster.errors import ConfigurationError, OperationRefused

ALIASES = {"PG_USER": "POSTGRES_USER", "PG_PASS": "POSTGRES_PASS"}
PROXY_SWITCH = "PROXY"
SECRET_BYTES = 24  # 192 bits; written as 32 characters that never need quoting
EMPTY_SECRET = re.compile(r"^(?P<name>[A-Z][A-Z0-9_]*_(?:PASS|PASSWORD|COOKIE|TOKEN))=\s*$")
_SECTION = re.compile(r"# --- (?P<title>.+) -+")
_PREFACE = (
    "# The stack's settings and secrets. Keep a copy in a safe place: no backup includes this file.",
    "# .env.example explains these and all other settings. Set them here, then run `rmqcluster up`.",
)


def write(example: Path, target: Path, choices: Mapping[str, str] | None = None) -> tuple[str, ...]:
    """`target` with what `example` sets, every empty password, cookie and token filled in. Returns their names.

    `choices` replace or add values.
    Raises OperationRefused if `target` exists: its secrets may be those of a running stack.
    """
    names = []
    lines = [*_PREFACE]
    for line in _without_explanations(_with_choices(example, choices or {}), str(example)):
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


def _with_choices(example: Path, choices: Mapping[str, str]) -> bytes:
    text = _read(example)
    for name in choices:  # each belongs in the section that explains it
        if not re.search(rf"(?m)^{name}=", text):
            text = re.sub(rf"(?m)^#(?={name}=)", "", text, count=1)
    return env_file.with_values(text.encode(), str(example), choices)


def _without_explanations(content: bytes, file_name: str) -> Iterator[str]:
    """The assignments, below the titles of their sections."""
    lines = [line.decode() for line in content.splitlines()]
    previous_end = 0
    for assignment in env_file.parse(content, file_name).assignments:
        comments = lines[previous_end : assignment.first - 1]
        if titles := [section["title"] for section in map(_SECTION.fullmatch, comments) if section]:
            yield from ("", f"# {titles[-1]}")
        yield from lines[assignment.first - 1 : assignment.last]
        previous_end = assignment.last


def _create(path: Path, lines: Iterable[str]) -> None:
    """Create the file, never with a wider mode than 600. Raises FileExistsError."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="utf-8") as out:
        out.write("\n".join(lines) + "\n")


def complete(target: Path, names: Collection[str]) -> list[str]:
    """Add strong random values for these secrets, unless `target` has them; returns which. Sets its mode to 600."""

    def missing(present: Mapping[str, str]) -> dict[str, str]:
        # An empty variable in the environment hides a secret of the file, which a running stack may use.
        return {name: secrets.token_urlsafe(SECRET_BYTES) for name in names if not present.get(name)}

    return _edit(target, missing, 0o600)


def set_value(path: Path, name: str, value: str) -> None:
    """Set one variable, atomically. Everything else stays: comments, encoding, line ends, mode, owner, a symlink.

    Raises ConfigurationError if the file is missing, has a bad line or cannot be written; it is unchanged then.
    """
    _edit(path, lambda _: {name: value}, None)


def set_values(path: Path, values: Mapping[str, str]) -> None:
    """`set_value` for several variables in one step."""
    _edit(path, lambda _: values, None)


def _edit(path: Path, changes: Callable[[Mapping[str, str]], Mapping[str, str]], mode: int | None) -> list[str]:
    real = path.resolve()
    try:
        with locked(real.parent, ConfigurationError):  # of two editors, neither loses its change
            content = files.read_bytes(path, env_file.BYTES_MAX)
            wanted = changes(env_file.parse(content, str(path)).values)
            edited, before = env_file.with_values(content, str(path), wanted), real.stat()
            owner = before.st_uid, before.st_gid
            replace_file(real, edited, mode or stat.S_IMODE(before.st_mode), owner, ".env")  # a name that git ignores
            with suppress(OSError):  # not every file system can, and the file has been replaced
                sync_directory(real.parent)
    except OSError as error:
        raise ConfigurationError(
            f"{path} was not changed: {error.strerror}; it takes space and the right to write in {real.parent}"
        ) from error
    return list(wanted)


def read(path: Path, environment: Mapping[str, str]) -> dict[str, str]:
    """`read_with_warnings` without its warnings."""
    return read_with_warnings(path, environment)[0]


def read_with_warnings(path: Path, environment: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """The variables of the stack, the environment first, then the file; and warnings.

    Raises ConfigurationError without a file.
    """
    if not path.exists():
        raise ConfigurationError(f"{path} is missing. Type:  {INIT}  (it creates the file with random secrets)")
    reader = Reader(environment, path, lenient=True, strict=True)
    if reader.problems:
        raise ConfigurationError("; ".join(reader.problems))
    values = reader.values
    if is_web_proxy(environment.get(PROXY_SWITCH, "")):  # it must not remove the stack's proxy
        written = read(path, {}).get(PROXY_SWITCH, "")
        values = {**values, PROXY_SWITCH: written} if written and not is_web_proxy(written) else values
    values = {ours: values[other] for other, ours in ALIASES.items() if other in values} | values
    return values, [*reader.warnings, *misspelt(values, ACCOUNTS_PREFIX)]


def is_web_proxy(text: str) -> bool:
    """Is this value of PROXY an address? Other programs use that name too."""
    return ":" in text or "." in text


def _read(example: Path) -> str:
    try:
        return files.read_text(example, env_file.BYTES_MAX)
    except ConfigurationError as error:
        words = f"Run this in the stack's directory. To write a stack's files here, type:  {INIT}"
        raise ConfigurationError(f"{error}. {words}") from error
