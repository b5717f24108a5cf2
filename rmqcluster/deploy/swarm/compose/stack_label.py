"""Records in a label what a service was deployed from, and finds what a new deployment would change. It does no I/O.

A service's *description* is its part of the stack file, plus an entry `names` that resolves its secrets, configs and
networks. The label holds that as JSON.

A value that `is_secret` recognises is replaced by its hash in the label, and hidden in the differences. It recognises a
value that was filled in from a secret variable, a URL with a password, and a variable, label or option with a name like
PASS or TOKEN. A secret that was written into the file in any other way gets into the label as it is.
"""

import functools
import hashlib
import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from typing import Any, NamedTuple

from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm.compose import normal_form
from rmqcluster.deploy.swarm.compose.interpolation import is_secret
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, DEFAULT_SIZE, ROLE_LABEL
from rmqcluster.errors import ConfigurationError

RENDERED_LABEL = "rmqcluster.rendered"
HASH_DIGITS = 12
# The stack's network has the first key in compose.yml. If the network itself has another name, the label uses the
# second key instead.
_NETWORK_KEY = "fog-network"
_NEUTRAL_KEY = "(stack)"
_MASK = re.compile(r"\(secret [0-9a-f]+\)")  # what a label has in place of a secret value
_NAMED_VALUES = ("environment", "labels", "options")  # mappings in which a key's name may mark a secret
_PORT_DEFAULTS = (("protocol", "tcp"), ("mode", "ingress"))


class NoValue(Enum):
    """Stands for a side of a `ServiceChange` that has no value to show."""

    NOT_SET = "not set"
    HIDDEN = "(secret)"


NOT_SET = NoValue.NOT_SET


class ServiceChange(NamedTuple):
    """One difference between a service's deployed description and the wanted one.

    For two lists, `before` and `after` hold only the items that the other list lacks, or all items if only the order
    differs.
    """

    key: str  # a path such as `environment.REDIS_HOST`
    before: Any
    after: Any

    def __str__(self) -> str:
        return f"{self.key}: {shown(self.before)} -> {shown(self.after)}"


def shown(value: Any) -> str:
    """Format one side of a `ServiceChange` as text."""
    if isinstance(value, NoValue):
        return value.value
    return value if isinstance(value, str) else _as_json(value)


@functools.lru_cache(maxsize=256)
def slow_hash(stack: str, value: bytes) -> str:
    """Return a short hash of a secret, for use in a public name.

    It is slow to compute on purpose, which hinders guessing a weak password from it.
    """
    return hashlib.scrypt(value, salt=f"rmqcluster {stack}".encode(), n=2**14, r=8, p=1).hex()[:HASH_DIGITS]


def described(stack: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return the description of a service: its part of the stack, plus `names` for all that it refers to.

    `names` maps the key of each secret and config to its name in Swarm, because new content shows only as a new name.
    For a network it has the whole declaration, because Swarm cannot change a network.
    """
    service = stack["services"][name]
    names: dict[str, Any] = {}
    for kind in ("networks", "configs", "secrets"):
        names_of_kind = {}
        for reference in service.get(kind) or ():
            key = reference["source"] if isinstance(reference, dict) else reference
            declared = stack.get(kind, {}).get(key) or {}
            unique_key = f"{key} ({kind})" if key in names else key  # another kind may have the same key
            names_of_kind[unique_key] = declared if kind == "networks" else declared.get("name", key)
        names |= names_of_kind
    return {**service, "names": names}


def label(service: Mapping[str, Any]) -> str:
    """Return the text of the label for a service's description, with secret values replaced by their hashes."""
    masked = _masked(dict(service))
    if masked["names"].get(_NETWORK_KEY, {}).get("name", _NETWORK_KEY) != _NETWORK_KEY:
        masked = _with_network_key(masked, _NETWORK_KEY, _NEUTRAL_KEY)
    return _as_json(masked)


def stands_for(recorded: Any, value: Any) -> bool:
    """Tell whether `recorded`, a part of a label, is this value or the hash that hides it."""
    if isinstance(recorded, list) and isinstance(value, list):
        return len(recorded) == len(value) and all(map(stands_for, recorded, value))
    return bool(recorded == (_mask(value) if _MASK.fullmatch(str(recorded)) else value))


def differences(
    service: Mapping[str, Any], label: str | None, secrets: Collection[str] = ()
) -> list[ServiceChange] | None:
    """Compare a service's wanted description with its label, and return what a deployment would change.

    Returns None if the label is missing or unreadable. Secret values are hidden in the result. So is any value that
    contains one of `secrets`, because the labels of earlier releases hold secrets in plain text.
    """
    try:
        deployed = parse_json(label or "")
    except ValueError:
        return None
    if isinstance(deployed, dict):
        deployed = _comparable(_with_network_key(deployed, _NEUTRAL_KEY, _NETWORK_KEY))
    wanted = _comparable(dict(service))
    old = dict(_flat(deployed))
    old_masked = dict(_flat(_masked(deployed)))
    new = dict(_flat(wanted))
    new_masked = dict(_flat(_masked(wanted)))
    changes = []
    for key in sorted(old.keys() | new.keys()):
        before = old_masked.get(key, NOT_SET)
        after = new_masked.get(key, NOT_SET)
        if before == after or old.get(key, NOT_SET) == new.get(key, NOT_SET):
            continue
        sides = [_as_json(side) for side in (before, after) if side is not NOT_SET]
        if any(_has_secret(side, secrets) for side in sides):
            before, after = (side if side is NOT_SET else NoValue.HIDDEN for side in (before, after))
        elif isinstance(before, list) and isinstance(after, list):
            removed = [item for item in before if item not in after]
            added = [item for item in after if item not in before]
            before, after = (removed, added) if removed or added else (before, after)
        changes.append(ServiceChange(key, before, after))
    return changes


def _has_secret(json_text: str, secrets: Collection[str]) -> bool:
    """Tell whether JSON text contains a masked value, or one of the secrets as JSON would spell it."""
    return bool(_MASK.search(json_text)) or any(secret and _as_json(secret)[1:-1] in json_text for secret in secrets)


def with_login_in_health_check(service: dict[str, Any]) -> dict[str, Any]:
    """Return PostgreSQL's service with its user and database added to the shipped health check.

    Without them, PostgreSQL logs a FATAL each time that `pg_isready` asks as a user, or for a database, that does not
    exist. Any other health check is left as it is.
    """
    test = service.get("healthcheck", {}).get("test")
    environment = service["environment"]
    shipped = ["CMD", "pg_isready", "-q", "-h", "127.0.0.1"]
    if test not in (shipped, [*shipped, "-t", "25"]) or not (
        environment.get("POSTGRES_USER") and environment.get("POSTGRES_DB")
    ):
        return service
    login = ["-U", str(environment["POSTGRES_USER"]), "-d", str(environment["POSTGRES_DB"])]
    return {**service, "healthcheck": {**service["healthcheck"], "test": [*test, *login]}}


def _comparable(description: dict[str, Any]) -> dict[str, Any]:
    """Bring a description into today's form, whichever release wrote it, so that mere defaults make no difference."""
    service = {key: value for key, value in description.items() if key != "names"}
    with suppress(ConfigurationError):  # what Docker would refuse is compared as it is
        service = with_login_in_health_check(normal_form.service(service))
        if service["deploy"]["labels"].get(ROLE_LABEL) == BROKER_ROLE:
            service["environment"].setdefault("RMQCLUSTER_SIZE", DEFAULT_SIZE)
        service["environment"] = {
            key: str(value) if isinstance(value, int | float) else value
            for key, value in service["environment"].items()
        }
        ports = service.get("ports", ())
        service["ports"] = [dict(pair for pair in port.items() if pair not in _PORT_DEFAULTS) for port in ports]
    return {
        key: value for key, value in {**service, "names": description.get("names")}.items() if value not in (None, {})
    }


def _with_network_key(description: dict[str, Any], old: str, new: str) -> dict[str, Any]:
    """Return the description with the network's key renamed from `old` to `new`."""
    renamed = {
        part: {new if key == old else key: value for key, value in description[part].items()}
        for part in ("networks", "names")
        if isinstance(description.get(part), dict)
    }
    return {**description, **renamed}


def _masked(value: Any, name: str = "", *, is_named: bool = False) -> Any:
    """Return a copy of a nested value, with each secret replaced by its hash.

    `name` is the key that holds the value. With `is_named`, that key is the name of a variable, label or option, and
    may itself mark the value as a secret.
    """
    if isinstance(value, dict):
        has_named_values = name in _NAMED_VALUES
        return {key: _masked(item, str(key), is_named=has_named_values) for key, item in value.items()}
    if isinstance(value, list):
        return [_masked(item) for item in value]
    if value in (None, "") or _MASK.fullmatch(str(value)) or not is_secret(name if is_named else "", value):
        return value
    return _mask(value)


def _mask(value: Any) -> str:
    return f"(secret {slow_hash('', str(value).encode(errors='replace'))})"


def _as_json(value: Any) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"), default=str)


def _flat(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the leaves of nested mappings with their dotted paths. A list is one leaf, since its order matters."""
    if isinstance(value, dict) and (value or path == "deploy.labels"):
        for key, item in value.items():
            yield from _flat(item, f"{path}.{key}" if path else str(key))
    else:
        yield path, value
