"""Compose's short forms, written out. Pure; each function raises ValueError, whose text completes "give …"."""

import re
from typing import Any

from rmqcluster.deploy.swarm.compose.interpolation import piece_of

PORTS_MAX = 1000  # of one range
_RANGE = r"[0-9]{1,5}(?:-[0-9]{1,5})?"
_PORT = re.compile(
    rf"(?:(?:(?P<address>\[[0-9a-f:.]+\]|[0-9]+(?:\.[0-9]+){{3}}):)?(?P<published>{_RANGE})?:)?"
    rf"(?P<target>{_RANGE})(?:/(?P<protocol>tcp|udp|sctp))?",
    re.IGNORECASE,
)
_PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_OTHER_OPTIONS = ("ro", "rw", "nocopy", "z", "Z", "cached", "delegated", "consistent")


def pairs(value: Any) -> Any:
    """`[A=b, C]` as `{A: b, C: null}`."""
    if not isinstance(value, list):
        return value
    if not all(isinstance(one, str) and one.partition("=")[0] for one in value):
        raise ValueError("NAME=value in each item, or NAME: value without the dashes")
    return {one.partition("=")[0]: piece_of(one, one.partition("=")[2]) if "=" in one else None for one in value}


def ports(value: Any) -> list[Any]:
    """One item of `ports`: `80`, `8080:80/udp`, `8000-8005:9000-9005`."""
    if isinstance(value, dict):
        return [value]
    found = _PORT.fullmatch(str(value))
    if found is None:
        raise ValueError("a port like 80, 8080:80 or 8080:80/udp")
    targets, published = _range(found["target"]), _range(found["published"]) if found["published"] else []
    targets *= len(published) if len(targets) == 1 and published else 1
    if published and len(published) != len(targets):
        raise ValueError("two ranges of the same length")
    more = {"protocol": found["protocol"] and found["protocol"].lower(), "host_ip": found["address"]}
    return [{"target": one, "published": published[n] if published else None, **more} for n, one in enumerate(targets)]


def _range(text: str) -> list[int]:
    first, _, last = text.partition("-")
    numbers = range(int(first), int(last or first) + 1)
    if not numbers or len(numbers) > PORTS_MAX or numbers[-1] > 65535:
        raise ValueError(f"ports from 1 to 65535, at most {PORTS_MAX} in a range")
    return list(numbers)


def mount(value: Any) -> Any:
    """One item of `volumes`: `/data`, `name:/data`, `./here:/data:ro`."""
    if not isinstance(value, str):
        return value
    if ":" not in value:
        return {"type": "volume", "target": value}
    source, target, *rest = value.split(":")
    options = rest[0].split(",") if rest else []
    if not source or not target or len(rest) > 1 or set(options) - {*_PROPAGATIONS, *_OTHER_OPTIONS}:
        raise ValueError("a mount like name:/path, ./directory:/path or name:/path:ro")
    propagation = next((one for one in options if one in _PROPAGATIONS), None)
    return {
        "type": "bind" if source.startswith((".", "/", "~")) else "volume",
        "source": source,
        "target": target,
        "read_only": "ro" in options or None,
        "volume": {"nocopy": True} if "nocopy" in options else None,
        "bind": propagation and {"propagation": propagation},
    }


def restart_policy(value: Any) -> dict[str, Any]:
    """Swarm's own form of `restart`; given `no`, Docker would restart the service all the same."""
    word, _, attempts = ("no" if value is False else str(value)).partition(":")
    conditions = {"no": "none", "always": "any", "unless-stopped": "any", "on-failure": "on-failure"}
    if word not in conditions:
        raise ValueError("no, always, unless-stopped or on-failure")
    return {"condition": conditions[word], "max_attempts": attempts or None}
