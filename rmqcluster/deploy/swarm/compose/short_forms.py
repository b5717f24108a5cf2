"""Converts the short forms of Compose's syntax to the long ones. It does no I/O.

For an invalid value, each function raises a ValueError whose text says what is allowed. The caller puts that text after
the word "give".
"""

import re
from typing import Any

from rmqcluster.deploy.swarm.compose.interpolation import piece_of

PORTS_MAX = 1000  # the most ports that one range may have
_RANGE = r"[0-9]{1,5}(?:-[0-9]{1,5})?"
_PORT = re.compile(
    rf"(?:(?:(?P<address>\[[0-9a-f:.]+\]|[0-9]+(?:\.[0-9]+){{3}}):)?(?P<published>{_RANGE})?:)?"
    rf"(?P<target>{_RANGE})(?:/(?P<protocol>tcp|udp|sctp))?",
    re.IGNORECASE,
)
_PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_OTHER_OPTIONS = ("ro", "rw", "nocopy", "z", "Z", "cached", "delegated", "consistent")


def pairs(value: Any) -> Any:
    """Convert a list like `[A=b, C]` to the mapping `{A: b, C: null}`. Any other value is returned unchanged."""
    if not isinstance(value, list):
        return value
    if not all(isinstance(item, str) and item.partition("=")[0] for item in value):
        raise ValueError("NAME=value in each item, or NAME: value without the dashes")
    mapping: dict[str, str | None] = {}
    for item in value:
        name, equals_sign, text = item.partition("=")
        mapping[name] = piece_of(item, text) if equals_sign else None
    return mapping


def ports(value: Any) -> list[Any]:
    """Convert one item of `ports`, such as `80`, `8080:80/udp` or `8000-8005:9000-9005`, to a list of single ports."""
    if isinstance(value, dict):
        return [value]
    match = _PORT.fullmatch(str(value))
    if match is None:
        raise ValueError("a port like 80, 8080:80 or 8080:80/udp")
    targets = _range(match["target"])
    published = _range(match["published"]) if match["published"] else []
    if len(targets) == 1 and published:  # a range of published ports may lead to a single target
        targets *= len(published)
    if published and len(published) != len(targets):
        raise ValueError("two ranges of the same length")
    options = {"protocol": match["protocol"] and match["protocol"].lower(), "host_ip": match["address"]}
    return [
        {"target": target, "published": published[i] if published else None, **options}
        for i, target in enumerate(targets)
    ]


def _range(text: str) -> list[int]:
    """Return the ports of a range like `8000-8005`, or of a single number."""
    first, _, last = text.partition("-")
    numbers = range(int(first), int(last or first) + 1)
    if not numbers or len(numbers) > PORTS_MAX or numbers[-1] > 65535:
        raise ValueError(f"ports from 1 to 65535, at most {PORTS_MAX} in a range")
    return list(numbers)


def mount(value: Any) -> Any:
    """Convert one item of `volumes`, such as `/data`, `name:/data` or `./here:/data:ro`, to the long form."""
    if not isinstance(value, str):
        return value
    if ":" not in value:
        return {"type": "volume", "target": value}
    source, target, *rest = value.split(":")
    options = rest[0].split(",") if rest else []
    if not source or not target or len(rest) > 1 or set(options) - {*_PROPAGATIONS, *_OTHER_OPTIONS}:
        raise ValueError("a mount like name:/path, ./directory:/path or name:/path:ro")
    propagation = next((option for option in options if option in _PROPAGATIONS), None)
    return {
        "type": "bind" if source.startswith((".", "/", "~")) else "volume",
        "source": source,
        "target": target,
        "read_only": "ro" in options or None,
        "volume": {"nocopy": True} if "nocopy" in options else None,
        "bind": propagation and {"propagation": propagation},
    }


def restart_policy(value: Any) -> dict[str, Any]:
    """Convert the value of `restart` to Swarm's `restart_policy`.

    This is not left to Docker, which would restart the service even if the value is `no`.
    """
    policy, _, attempts = ("no" if value is False else str(value)).partition(":")
    conditions = {"no": "none", "always": "any", "unless-stopped": "any", "on-failure": "on-failure"}
    if policy not in conditions:
        raise ValueError("no, always, unless-stopped or on-failure")
    return {"condition": conditions[policy], "max_attempts": attempts or None}
