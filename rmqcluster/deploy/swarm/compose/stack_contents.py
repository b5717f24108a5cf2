"""The files that a stack names: those of its configs and secrets, and its `env_file`s."""

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rmqcluster.base.config.files import read_bytes, read_text
from rmqcluster.deploy.swarm.compose.interpolation import filled_from, is_secret
from rmqcluster.deploy.swarm.compose.stack_file import Stack
from rmqcluster.deploy.swarm.compose.stack_label import HASH_DIGITS, slow_hash
from rmqcluster.errors import ConfigurationError

NAME_MAX = 64  # of a secret or config in Swarm
BYTES_MAX = {"secrets": 500 * 1024, "configs": 1000 * 1024}  # Swarm's


def file_hash(directory: Path, stack: str, kind: str, file: str) -> str:
    """Raises ConfigurationError for a file that Swarm would not take."""
    try:
        content = read_bytes(directory / file, BYTES_MAX[kind])
    except ConfigurationError as error:
        raise ConfigurationError(f"{file}, which compose.yml names, cannot be read: {error}") from error
    if not content:
        raise ConfigurationError(f"{file}, which compose.yml names, is empty, and Swarm refuses that; write into it")
    return slow_hash(stack, content) if kind == "secrets" else hashlib.sha256(content).hexdigest()[:HASH_DIGITS]


def hashed_name(name: str, digest: str) -> str:
    """Swarm cannot change a secret or config, so new content needs a new name."""
    if digest in name:
        return name
    if len(name) + 1 + len(digest) > NAME_MAX:  # what is cut off may be all that tells two apart
        name = f"{name[: NAME_MAX - len(digest) - 6]}_{hashlib.sha256(name.encode()).hexdigest()[:4]}"
    return f"{name}_{digest}"


def name_all(stack: Stack, directory: Path, name: str) -> None:
    """Give each secret and config the name that it has in Swarm. Raises ConfigurationError."""
    for kind in BYTES_MAX:
        for key, one in stack[kind].items():
            one.setdefault("name", key if one.get("external") else f"{name}_{key}")
            if "file" in one:
                one["name"] = hashed_name(one["name"], file_hash(directory, name, kind, one["file"]))


def resolve_environment(
    service: dict[str, Any], directory: Path, variables: Mapping[str, str], warnings: list[str]
) -> None:
    """Write `env_file` and names without a value out, so that a change of theirs shows. Raises ConfigurationError."""
    found: dict[str, Any] = {}
    for one in service.pop("env_file", ()):
        path = directory / one.get("path", "")
        if one.get("required", True) or path.exists():
            found |= _env_file(path, warnings)
    found |= service["environment"]
    for name, value in found.items():
        if value is None and name in variables:
            found[name] = filled_from(variables[name], [name], is_secret=is_secret(name, variables[name]))
    service["environment"] = found


def _env_file(path: Path, warnings: list[str]) -> dict[str, str | None]:
    """As `docker stack deploy` reads it: everything behind the `=` is the value."""
    found: dict[str, str | None] = {}
    for number, line in enumerate(read_text(path).split("\n"), 1):
        name, has_value, value = line.lstrip().partition("=")
        if not line.strip() or name.startswith("#"):
            continue
        if name.split() != [name]:
            raise ConfigurationError(f"{path}: line {number}: Docker takes only NAME=value in an env_file; correct it")
        if len(value) > 1 and value[0] == value[-1] and value[0] in "\"'":
            warnings.append(f"{path}: line {number}: in an env_file of a stack, quotes are part of the value")
        found[name] = value if has_value else None
    return found
