"""Reads the files that a stack file refers to: those of its configs and secrets, and its `env_file`s."""

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rmqcluster.base.config.files import read_bytes, read_text
from rmqcluster.deploy.swarm.compose.interpolation import filled_from, is_secret
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.compose.stack_label import HASH_DIGITS, slow_hash
from rmqcluster.errors import ConfigurationError

NAME_MAX = 64  # the longest name that Swarm allows for a secret or config
BYTES_MAX = {"secrets": 500 * 1024, "configs": 1000 * 1024}  # Swarm's limits


def file_hash(directory: Path, stack: str, kind: str, file: str) -> str:
    """Return a short hash of the file of a secret or config. `kind` is "secrets" or "configs".

    The hash becomes part of a name that everybody with access to Swarm can list. So a secret's hash is slow to compute
    on purpose, which hinders guessing a weak password from it.

    Raises ConfigurationError if the file is unreadable, empty or too large for Swarm.
    """
    try:
        content = read_bytes(directory / file, BYTES_MAX[kind])
    except ConfigurationError as error:
        raise ConfigurationError(f"{file}, which compose.yml names, cannot be read: {error}") from error
    if not content:
        raise ConfigurationError(f"{file}, which compose.yml names, is empty, and Swarm refuses that; write into it")
    return slow_hash(stack, content) if kind == "secrets" else hashlib.sha256(content).hexdigest()[:HASH_DIGITS]


def hashed_name(name: str, digest: str) -> str:
    """Append the content's hash to the name of a secret or config, shortening the name if necessary.

    Swarm cannot change a secret or config, so new content needs a new name. A name that has the hash already is kept.
    """
    if digest in name:
        return name
    # The part that is cut off may be all that tells two names apart, so a hash of the whole name replaces it.
    if len(name) + 1 + len(digest) > NAME_MAX:
        name = f"{name[: NAME_MAX - len(digest) - 6]}_{hashlib.sha256(name.encode()).hexdigest()[:4]}"
    return f"{name}_{digest}"


def name_all(stack: Stack, directory: Path, name: str) -> None:
    """Give each secret and config, in place, the name that it has in Swarm. `name` is the stack's name.

    Raises ConfigurationError if one of their files cannot be used.
    """
    for kind in BYTES_MAX:
        for key, declaration in stack[kind].items():
            declaration.setdefault("name", key if declaration.get("external") else f"{name}_{key}")
            if "file" in declaration:
                declaration["name"] = hashed_name(
                    declaration["name"], file_hash(directory, name, kind, declaration["file"])
                )


def resolve_environment(
    service: dict[str, Any], directory: Path, variables: Mapping[str, str], warnings: list[str]
) -> None:
    """Write all of a service's variables into its `environment`, so that a change to any of them is noticed.

    Each `env_file` is merged in and removed from the service, and `environment` overrides it. A variable that is listed
    without a value gets the one in `variables`, if there is one, as Compose takes it from the shell.

    Raises ConfigurationError if an `env_file` is unreadable or malformed.
    """
    environment: dict[str, Any] = {}
    for env_file in service.pop("env_file", ()):
        path = directory / env_file.get("path", "")
        if env_file.get("required", True) or path.exists():
            environment |= _env_file(path, warnings)
    environment |= service["environment"]
    for name, value in environment.items():
        if value is None and name in variables:
            # The result is a str that remembers its variable, so that messages can name it, and hide a secret value.
            environment[name] = filled_from(variables[name], [name], is_secret=is_secret(name, variables[name]))
    service["environment"] = environment


def _env_file(path: Path, warnings: list[str]) -> dict[str, str | None]:
    """Read an `env_file` as `docker stack deploy` does: everything after the `=` is the value, including quotes."""
    values: dict[str, str | None] = {}
    for number, line in enumerate(read_text(path).split("\n"), 1):
        name, has_value, value = line.lstrip().partition("=")
        if not line.strip() or name.startswith("#"):
            continue
        if name.split() != [name]:
            raise ConfigurationError(f"{path}: line {number}: Docker takes only NAME=value in an env_file; correct it")
        if len(value) > 1 and value[0] == value[-1] and value[0] in "\"'":
            warnings.append(f"{path}: line {number}: in an env_file of a stack, quotes are part of the value")
        elif " #" in value or value != value.rstrip():
            problem = "a comment or a final space is part of the value"
            warnings.append(f"{path}: line {number}: in an env_file of a stack, {problem}")
        values[name] = value if has_value else None
    return values
