"""`compose.yml` as data: variables filled in, parts of it for `docker stack deploy`, and what changed since the last.

Variables follow the rules of `docker stack deploy`: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME-default}`,
`${NAME:?words}`, `${NAME?words}`, `$$`. Keys are never filled in.
"""

import io
import json
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.error import YAMLError
from ruamel.yaml.nodes import ScalarNode
from ruamel.yaml.representer import SafeRepresenter

from rmqcluster.errors import ConfigurationError
from rmqcluster.strict_json import parse_json

RENDERED_LABEL = "rmqcluster.rendered"
_VARIABLE = re.compile(
    r"\$(?:(?P<escaped>\$)|(?P<bare>[A-Za-z_]\w*)|\{(?P<name>[A-Za-z_]\w*)(?:(?P<how>:?[-?])(?P<words>[^}$]*))?\}|)"
)
_NUMBERS = ("published", "soft", "hard")

Stack = dict[str, Any]


def read(path: Path) -> Stack:
    """The file as it stands. Raises ConfigurationError with the file and what to do."""
    try:
        document = YAML(typ="safe", pure=True).load(path)
    except OSError as error:
        words = "Run this in the project's directory; rmqcluster swarm init DIR makes one"
        raise ConfigurationError(f"{path} cannot be read: {error}. {words}") from error
    except YAMLError as error:
        raise ConfigurationError(f"{path} is not YAML: {error}") from error
    if not isinstance(document, dict) or not isinstance(document.get("services"), dict):
        raise ConfigurationError(f"{path} names no services")
    return document


def load(path: Path, variables: Mapping[str, str]) -> Stack:
    """The file with its variables filled in. Raises ConfigurationError with the file and what to do."""
    return filled(read(path), variables, str(path))


def filled(stack: Stack, variables: Mapping[str, str], where: str) -> Stack:
    """The stack with its variables filled in. Raises ConfigurationError for one that is required and missing."""
    found: Stack = _fill(stack, variables, where)
    return found


def _fill(value: Any, variables: Mapping[str, str], where: str) -> Any:
    if isinstance(value, str):
        return fill(value, variables, where)
    if isinstance(value, list):
        return [_fill(one, variables, where) for one in value]
    if isinstance(value, dict):
        return {key: _number(key, _fill(one, variables, f"{where}: {key}")) for key, one in value.items()}
    return value


def _number(key: str, value: Any) -> Any:
    """`docker stack deploy` converts values that it fills in itself to numbers, and expects numbers from others."""
    return int(value) if key in _NUMBERS and isinstance(value, str) and value.isdecimal() else value


def fill(text: str, variables: Mapping[str, str], where: str) -> str:
    """One value. Raises ConfigurationError for a required variable that is missing, and for an invalid one."""

    def one(found: re.Match[str]) -> str:
        if found["escaped"]:
            return "$"
        name, how, words = found["bare"] or found["name"], found["how"] or "", found["words"] or ""
        if not name:
            raise ConfigurationError(
                f"{where}: {text!r} has a $ that does not begin a variable. Write $$ for a $ itself"
            )
        value = variables.get(name)
        missing = value is None or (value == "" and how.startswith(":"))
        if how.endswith("?") and missing:
            raise ConfigurationError(f"{where}: {name} is not set: {words or 'set it in .env'}")
        return words if missing and how.endswith("-") else value or ""

    return _VARIABLE.sub(one, text)


def merged(stack: Stack, more: Stack) -> Stack:
    """The stack with the services of another file; of those that both have, it only publishes more ports."""
    services = dict(stack["services"])
    for name, service in more["services"].items():
        mine = services.get(name)
        services[name] = {**mine, "ports": [*mine.get("ports", ()), *service["ports"]]} if mine else service
    return {**stack, "services": services}


def part(stack: Stack, services: Iterable[str]) -> Stack:
    """The stack with these services alone; whatever else it declares stays, so that names mean the same.

    `docker stack deploy` without `--prune` leaves services alone that a file does not name.
    """
    wanted = set(services)
    return {**stack, "services": {name: one for name, one in stack["services"].items() if name in wanted}}


def described(stack: Stack, name: str) -> dict[str, Any]:
    """A service with its secrets, configs and networks resolved: new content only shows as a new name.

    A network is included completely: Swarm cannot change one.
    """
    service = stack["services"][name]
    names: dict[str, Any] = {}
    for kind in ("secrets", "configs", "networks"):
        for one in service.get(kind) or ():
            key = one["source"] if isinstance(one, dict) else one
            declared = stack.get(kind, {}).get(key) or {}
            names[key] = declared if kind == "networks" else declared.get("name", key)
    return {**service, "names": names}


def marked(stack: Stack) -> Stack:
    """The stack with each service's description as a label, for `differences` at the next deployment."""
    services = {}
    for name, service in stack["services"].items():
        deploy = service.get("deploy") or {}
        labels = _labels(deploy.get("labels")) | {RENDERED_LABEL: _as_json(described(stack, name))}
        services[name] = {**service, "deploy": {**deploy, "labels": labels}}
    return {**stack, "services": services}


def absolute(stack: Stack, directory: Path) -> Stack:
    """The stack with absolute paths for the files of its configs."""
    configs = {key: {**one, "file": str(directory / one["file"])} for key, one in stack["configs"].items()}
    return {**stack, "configs": configs}


def _labels(found: Any) -> dict[str, str]:
    """Compose allows a list of `name=value` as well."""
    if isinstance(found, list):
        return dict(one.partition("=")[::2] for one in found)
    return dict(found or {})


def _as_json(value: Any) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"), default=str)


class _Representer(SafeRepresenter):
    """Values in quotes: in the YAML 1.1 of `docker stack deploy` a bare yes, on or 1:30 is not text."""

    def represent_str(self, data: str) -> ScalarNode:
        return self.represent_scalar("tag:yaml.org,2002:str", data, style='"')

    def ignore_aliases(self, data: Any) -> bool:  # noqa: ARG002
        return True


_Representer.add_representer(str, _Representer.represent_str)


def text(stack: Stack) -> str:
    """YAML for `docker stack deploy`, every `$` escaped, as variables are filled in already."""
    escaped = _escape(stack)
    out = io.StringIO()
    writer = YAML(typ="safe", pure=True)
    writer.Representer = _Representer
    writer.default_flow_style = False
    writer.width = 4096
    writer.dump(escaped, out)
    return out.getvalue()


def _escape(value: Any) -> Any:
    if isinstance(value, str):
        return value.replace("$", "$$")
    if isinstance(value, list):
        return [_escape(one) for one in value]
    if isinstance(value, dict):
        return {key: _escape(one) for key, one in value.items()}
    return value


def differences(service: Mapping[str, Any], label: str | None) -> tuple[str, ...] | None:
    """What would change in a running service, one line each; () for nothing, None if unknown."""
    if label is None:
        return None
    try:
        before = parse_json(label)
    except ValueError:
        return None
    now = parse_json(_as_json(service))
    old, new = dict(_flat(before)), dict(_flat(now))
    if "environment.RMQCLUSTER_SIZE" in new:
        old.setdefault("environment.RMQCLUSTER_SIZE", "3")  # a member that is not told expects three
    lines = []
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) != new.get(key):
            lines.append(f"{key}: {_change(old.get(key, 'not set'), new.get(key, 'not set'))}")
    return tuple(lines)


def _change(before: Any, now: Any) -> str:
    """For two lists the items in only one of them; the complete lists if only their order differs."""
    if isinstance(before, list) and isinstance(now, list):
        gone, new = [one for one in before if one not in now], [one for one in now if one not in before]
        before, now = (gone, new) if gone or new else (before, now)
    return " -> ".join(one if isinstance(one, str) else _as_json(one) for one in (before, now))


def _flat(value: Any, path: str = "") -> Iterable[tuple[str, Any]]:
    """`a.b.c` -> value; lists as a whole, since the order means something."""
    if isinstance(value, dict) and value:
        for key, one in value.items():
            yield from _flat(one, f"{path}.{key}" if path else str(key))
    else:
        yield path, value
