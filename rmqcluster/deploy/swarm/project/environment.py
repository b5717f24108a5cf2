"""Creates, edits and reads `.env`, the file with a stack's settings and secrets.

The file is created once, with strong random secrets. After that, single values may be set, but it is never created
anew.
"""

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
from rmqcluster.deploy.swarm.project import without_tasks
from rmqcluster.errors import ConfigurationError, OperationRefused

# Other names that are accepted for a variable -> our name for it.
ALIASES = {"PG_USER": "POSTGRES_USER", "PG_PASS": "POSTGRES_PASS"}
PROXY_SWITCH = "PROXY"
SECRET_BYTES = 24  # 192 bits; written as 32 characters that never need quoting
EMPTY_SECRET = re.compile(r"^(?P<name>[A-Z][A-Z0-9_]*_(?:PASS|PASSWORD|COOKIE|TOKEN))=\s*$")
_SECTION = re.compile(r"# --- (?P<title>.+) -+")
_PREFACE = (
    "# The stack's settings and secrets. Restore points include this file, if BACKUP is on.",
    "# .env.example explains these and all other settings. Set them here, then run `rmqcluster up`.",
)


def write(example: Path, target: Path, choices: Mapping[str, str] | None = None) -> tuple[str, ...]:
    """Create `target` from the assignments in `example`, and return the names of the secrets that were generated.

    Every empty password, cookie and token gets a random value. `choices` replace or add values. Raises OperationRefused
    if `target` exists, because its secrets may be those of a running stack.
    """
    names = []
    lines = [*_PREFACE]
    for line in _without_explanations(_with_choices(example, choices or {}), str(example)):
        if without_tasks.is_chosen(choices or {}) and without_tasks.ACCOUNT_VARIABLE.match(line):
            continue
        empty_secret = EMPTY_SECRET.match(line)
        if empty_secret:
            names.append(empty_secret["name"])
            line = f"{empty_secret['name']}={secrets.token_urlsafe(SECRET_BYTES)}"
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
    """Return the content of the example file with these values set."""
    text = _read(example)
    for name in choices:  # uncomment its line, so that each stays in the section that explains it
        if not re.search(rf"(?m)^{name}=", text):
            text = re.sub(rf"(?m)^#(?={name}=)", "", text, count=1)
    return env_file.with_values(text.encode(), str(example), choices)


def _without_explanations(content: bytes, file_name: str) -> Iterator[str]:
    """Yield the file's assignments and the titles of their sections, without any other comment."""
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
    """Give each of these secrets that `target` lacks a strong random value, and return their names.

    The file's mode is set to 600.
    """

    def missing(present: Mapping[str, str]) -> dict[str, str]:
        # Only the file counts here. An empty variable in the environment would hide a secret of the file, which a
        # running stack may be using.
        return {name: secrets.token_urlsafe(SECRET_BYTES) for name in names if not present.get(name)}

    return _edit(target, missing, 0o600)


def set_value(path: Path, name: str, value: str) -> None:
    """Set one variable in the file, atomically. Its comments, encoding, line ends, mode, owner and any symlink stay.

    Raises ConfigurationError if the file is missing, has a bad line or cannot be written; it is unchanged then.
    """
    _edit(path, lambda _: {name: value}, None)


def set_values(path: Path, values: Mapping[str, str]) -> None:
    """Set several variables in one atomic step, as `set_value` sets one."""
    _edit(path, lambda _: values, None)


def _edit(path: Path, changes: Callable[[Mapping[str, str]], Mapping[str, str]], mode: int | None) -> list[str]:
    """Set the values that `changes` returns for the file's current ones, and return their names.

    The file is replaced atomically, and keeps its mode unless `mode` is given.
    """
    real_path = path.resolve()
    try:
        with locked(real_path.parent, ConfigurationError):  # so that two edits at once do not lose a change
            content = files.read_bytes(path, env_file.BYTES_MAX)
            new_values = changes(env_file.parse(content, str(path)).values)
            edited = env_file.with_values(content, str(path), new_values)
            old_stat = real_path.stat()
            owner = old_stat.st_uid, old_stat.st_gid
            # The temporary file's name ends in .env, so that git ignores it.
            replace_file(real_path, edited, mode or stat.S_IMODE(old_stat.st_mode), owner, ".env")
            with suppress(OSError):  # not every file system can sync a directory, and the edit is done
                sync_directory(real_path.parent)
    except OSError as error:
        raise ConfigurationError(
            f"{path} was not changed: {error.strerror}; it takes space and the right to write in {real_path.parent}"
        ) from error
    return list(new_values)


def read(path: Path, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the stack's variables as `read_with_warnings` does, but without the warnings."""
    return read_with_warnings(path, environment)[0]


def read_with_warnings(path: Path, environment: Mapping[str, str]) -> tuple[dict[str, str], list[str]]:
    """Return the stack's variables, and warnings about them. The environment wins over the file.

    Raises ConfigurationError if the file is missing or malformed.
    """
    if not path.exists():
        raise ConfigurationError(f"{path} is missing. Type:  {INIT}  (it creates the file with random secrets)")
    reader = Reader(environment, path, lenient=True, strict=True)
    if reader.problems:
        raise ConfigurationError("; ".join(reader.problems))
    values = reader.values
    # A web proxy in the shell's PROXY must not switch off the stack's proxy, so the file's value wins then.
    if is_web_proxy(environment.get(PROXY_SWITCH, "")):
        value_in_file = read(path, {}).get(PROXY_SWITCH, "")
        values = (
            {**values, PROXY_SWITCH: value_in_file} if value_in_file and not is_web_proxy(value_in_file) else values
        )
    values = {name: values[alias] for alias, name in ALIASES.items() if alias in values} | values
    return values, [*reader.warnings, *misspelt(values, ACCOUNTS_PREFIX)]


def is_web_proxy(text: str) -> bool:
    """Tell whether this value of PROXY is an address rather than our switch. Other programs use that name too."""
    return ":" in text or "." in text


def _read(example: Path) -> str:
    try:
        return files.read_text(example, env_file.BYTES_MAX)
    except ConfigurationError as error:
        advice = f"Run this in the stack's directory. To write a stack's files here, type:  {INIT}"
        raise ConfigurationError(f"{error}. {advice}") from error
