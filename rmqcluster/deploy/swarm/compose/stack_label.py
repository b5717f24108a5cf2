"""What a service was deployed from, kept as its label, and what has changed since. Pure; no secret gets into either."""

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
# The key of the stack's network in compose.yml, and in the label where the network itself has another name.
_NETWORK_KEY, _NEUTRAL_KEY = "fog-network", "(stack)"
_MASK = re.compile(r"\(secret [0-9a-f]+\)")
_NAMED_VALUES = ("environment", "labels", "options")
_PORT_DEFAULTS = (("protocol", "tcp"), ("mode", "ingress"))


class NoValue(Enum):
    NOT_SET = "not set"
    HIDDEN = "(secret)"


NOT_SET = NoValue.NOT_SET


class ServiceChange(NamedTuple):
    """Of two lists it has the items that are in only one of them; all items if only their order differs."""

    key: str  # a path such as `environment.REDIS_HOST`
    before: Any
    after: Any

    def __str__(self) -> str:
        return f"{self.key}: {shown(self.before)} -> {shown(self.after)}"


def shown(value: Any) -> str:
    """One side of a difference as text."""
    return value.value if isinstance(value, NoValue) else value if isinstance(value, str) else _as_json(value)


@functools.lru_cache(maxsize=256)
def slow_hash(stack: str, value: bytes) -> str:
    """Part of a public name: too slow to guess a weak password from it."""
    return hashlib.scrypt(value, salt=f"rmqcluster {stack}".encode(), n=2**14, r=8, p=1).hex()[:HASH_DIGITS]


def described(stack: Mapping[str, Any], name: str) -> dict[str, Any]:
    """A service with its secrets, configs and networks resolved: new content only shows as a new name.

    A network is included completely: Swarm cannot change one.
    """
    service = stack["services"][name]
    names: dict[str, Any] = {}
    for kind in ("networks", "configs", "secrets"):
        found = {}
        for one in service.get(kind) or ():
            key = one["source"] if isinstance(one, dict) else one
            declared = stack.get(kind, {}).get(key) or {}
            found[f"{key} ({kind})" if key in names else key] = (
                declared if kind == "networks" else declared.get("name", key)
            )
        names |= found
    return {**service, "names": names}


def label(service: Mapping[str, Any]) -> str:
    """Of a described service; secrets are replaced by their hashes."""
    found = _masked(dict(service))
    if found["names"].get(_NETWORK_KEY, {}).get("name", _NETWORK_KEY) != _NETWORK_KEY:
        found = _with_network_key(found, _NETWORK_KEY, _NEUTRAL_KEY)
    return _as_json(found)


def stands_for(recorded: Any, value: Any) -> bool:
    """Is this part of a label the value, or the hash that hides it?"""
    if isinstance(recorded, list) and isinstance(value, list):
        return len(recorded) == len(value) and all(map(stands_for, recorded, value))
    return bool(recorded == (_mask(value) if _MASK.fullmatch(str(recorded)) else value))


def signs_nothing(found: str | None) -> bool:
    """Is this the label of a member from before records in Redis were signed? It has none of the later settings."""
    later = ("REDIS_USER", "RMQCLUSTER_HTTP_HOSTS", "RMQCLUSTER_SIZE")
    return found is not None and not any(f'"{name}":' in found for name in later)


def differences(
    service: Mapping[str, Any], label: str | None, secrets: Collection[str] = ()
) -> list[ServiceChange] | None:
    """What would change in a running service; [] for nothing, None if unknown.

    Labels of earlier releases hold secrets as they are: no value is shown that has one of `secrets` in it.
    """
    try:
        before = parse_json(label or "")
    except ValueError:
        return None
    if isinstance(before, dict):
        before = _comparable(_with_network_key(before, _NEUTRAL_KEY, _NETWORK_KEY))
    now = _comparable(dict(service))
    old, old_masked = dict(_flat(before)), dict(_flat(_masked(before)))
    new, new_masked = dict(_flat(now)), dict(_flat(_masked(now)))
    changed = []
    for key in sorted(old.keys() | new.keys()):
        was, will = old_masked.get(key, NOT_SET), new_masked.get(key, NOT_SET)
        if was == will or old.get(key, NOT_SET) == new.get(key, NOT_SET):
            continue
        sides = [_as_json(side) for side in (was, will) if side is not NOT_SET]
        if any(_MASK.search(side) or any(one and _as_json(one)[1:-1] in side for one in secrets) for side in sides):
            was, will = (side if side is NOT_SET else NoValue.HIDDEN for side in (was, will))
        elif isinstance(was, list) and isinstance(will, list):
            gone, added = [item for item in was if item not in will], [item for item in will if item not in was]
            was, will = (gone, added) if gone or added else (was, will)
        changed.append(ServiceChange(key, was, will))
    return changed


def with_login_in_health_check(service: dict[str, Any]) -> dict[str, Any]:
    """PostgreSQL logs a FATAL whenever `pg_isready` asks as a user, or for a database, that it does not have."""
    test, given = service.get("healthcheck", {}).get("test"), service["environment"]
    shipped = ["CMD", "pg_isready", "-q", "-h", "127.0.0.1"]
    if test not in (shipped, [*shipped, "-t", "25"]) or not (given.get("POSTGRES_USER") and given.get("POSTGRES_DB")):
        return service
    login = ["-U", str(given["POSTGRES_USER"]), "-d", str(given["POSTGRES_DB"])]
    return {**service, "healthcheck": {**service["healthcheck"], "test": [*test, *login]}}


def _comparable(description: dict[str, Any]) -> dict[str, Any]:
    """In today's form, whichever release wrote it, and without what is only a default."""
    service = {key: one for key, one in description.items() if key != "names"}
    with suppress(ConfigurationError):  # what Docker would refuse is compared as it is
        service = with_login_in_health_check(normal_form.service(service))
        if service["deploy"]["labels"].get(ROLE_LABEL) == BROKER_ROLE:
            service["environment"].setdefault("RMQCLUSTER_SIZE", DEFAULT_SIZE)
        service["environment"] = {
            key: str(one) if isinstance(one, int | float) else one for key, one in service["environment"].items()
        }
        ports = service.get("ports", ())
        service["ports"] = [dict(pair for pair in port.items() if pair not in _PORT_DEFAULTS) for port in ports]
    return {key: one for key, one in {**service, "names": description.get("names")}.items() if one not in (None, {})}


def _with_network_key(description: dict[str, Any], old: str, new: str) -> dict[str, Any]:
    renamed = {
        part: {new if key == old else key: one for key, one in description[part].items()}
        for part in ("networks", "names")
        if isinstance(description.get(part), dict)
    }
    return {**description, **renamed}


def _masked(value: Any, name: str = "", *, is_named: bool = False) -> Any:
    if isinstance(value, dict):
        named = name in _NAMED_VALUES
        return {key: _masked(one, str(key), is_named=named) for key, one in value.items()}
    if isinstance(value, list):
        return [_masked(one) for one in value]
    if value in (None, "") or _MASK.fullmatch(str(value)) or not is_secret(name if is_named else "", value):
        return value
    return _mask(value)


def _mask(value: Any) -> str:
    return f"(secret {slow_hash('', str(value).encode(errors='replace'))})"


def _as_json(value: Any) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"), default=str)


def _flat(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """`a.b.c` -> value; lists as a whole, since the order means something."""
    if isinstance(value, dict) and (value or path == "deploy.labels"):
        for key, one in value.items():
            yield from _flat(one, f"{path}.{key}" if path else str(key))
    else:
        yield path, value
