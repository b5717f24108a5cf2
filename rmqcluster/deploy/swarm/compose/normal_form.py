"""A stack file in the one form that the rest of the code knows: short forms written out, values typed. Pure.

Every section is there. Every service has `environment` and `deploy.labels` as mappings, its networks as a mapping,
its ports and volumes in the long form. A secret or config that it mounts without options is just its name.
"""

import re
from dataclasses import dataclass, field
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.text import printable
from rmqcluster.deploy.swarm.compose.compose_schema import ANY, INSTEAD, SERVICE, SINCE, STACK, Expanded, Ignored
from rmqcluster.deploy.swarm.compose.interpolation import Filled, is_secret
from rmqcluster.errors import ConfigurationError

SECTIONS = ("networks", "volumes", "secrets", "configs")
OLDEST_FORMAT = 9  # 3.9 has all that our own services need
_NEEDED = {"ports": ("target",), "volumes": ("type", "target"), "secrets": ("source",), "configs": ("source",)}


def stack(document: dict[str, Any], where: str, warnings: list[str]) -> dict[str, Any]:
    """Raises ConfigurationError with the place of what Docker would refuse; `warnings` gets what it would ignore."""
    walk = _Walk(where, warnings)
    found = walk.value(document, STACK, "")
    services = {name: walk.completed(one or {}, f"services.{name}") for name, one in found["services"].items()}
    sections = {kind: {key: one or {} for key, one in found.get(kind, {}).items()} for kind in SECTIONS}
    given = re.fullmatch(r"3\.([0-9]{1,2})", found.get("version", ""))
    version = max(walk.format, int(given[1]) if given else 0)
    return {"version": f"3.{version}", "services": services, **sections}


def service(described: dict[str, Any]) -> dict[str, Any]:
    """One service alone. Raises ConfigurationError."""
    walk = _Walk("", [])
    return walk.completed(walk.value(described, SERVICE, ""), "")


@dataclass
class _Walk:
    where: str
    warnings: list[str]
    format: int = field(default=OLDEST_FORMAT)

    def value(self, value: Any, shape: Any, path: str) -> Any:
        try:
            if isinstance(shape, Expanded):
                return self.value(shape.expand(value), shape.shape, path)
            if isinstance(shape, dict):
                return self._mapping(value, shape, path)
            if not isinstance(shape, list):
                return shape(value)
            if not isinstance(value, list):
                raise ValueError("a list")
            items = [self.value(one, shape[0], path) for one in value]
            return list({repr(one): one for one in items}.values())  # Docker refuses an item that is there twice
        except ValueError as allowed:
            raise ConfigurationError(self._refusal(value, path, str(allowed))) from None

    def _mapping(self, value: Any, shape: dict[str, Any], path: str) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise ValueError("keys with values")
        found = {}
        for name, one in value.items():
            key = str(name)
            place, inner = printable(f"{path}.{key}" if path else key, 200), shape.get(key, shape.get(ANY))
            if ANY in shape:
                found[key] = None if one is None else self.value(one, inner, place)
            elif isinstance(inner, Ignored):
                self.warnings.append(f"{self.where}: {place}: Swarm ignores it; {inner.advice}")
            elif inner is None and not key.startswith("x-"):
                advice = INSTEAD.get(key) or parse.meant(key[:100], sorted(shape)) or "remove it"
                raise ConfigurationError(f"{self.where}: {place}: Swarm has no such key; {advice}")
            elif inner is not None and one is not None and (typed := self.value(one, inner, place)) is not None:
                found[key] = typed
                self.format = max(self.format, SINCE.get(key, 0))
        return found

    def _refusal(self, value: Any, path: str, allowed: str) -> str:
        is_shown = isinstance(value, str | int | float) and not is_secret(path, value) and "environment" not in path
        shown = f'"{printable(str(value), 60)}"' if is_shown else "the value"
        texts = value if isinstance(value, list) else [value]
        if names := [name for one in texts if isinstance(one, Filled) for name in one.variables]:
            return f"{', '.join(names)}: {shown} is not allowed; give {allowed} (for {path} in {self.where})"
        return f"{self.where}: {path}: {shown} is not allowed; give {allowed}"

    def completed(self, service: dict[str, Any], path: str) -> dict[str, Any]:
        """With the defaults written out."""
        for kind, keys in _NEEDED.items():
            if missing := [key for one in service.get(kind, ()) for key in keys if key not in one]:
                raise ConfigurationError(f"{self.where}: {path}.{kind}: an item has no {missing[0]}; add it")
        deploy = service.setdefault("deploy", {})
        deploy["labels"] = {key: "" if one is None else one for key, one in deploy.get("labels", {}).items()}
        service.setdefault("environment", {})
        if "restart" in service:
            deploy.setdefault("restart_policy", service.pop("restart"))
        # Without a virtual address there is no routing mesh: only the host's own port can work.
        mode = "host" if deploy.get("endpoint_mode") == "dnsrr" else "ingress"
        for port in service.get("ports", ()):
            port.setdefault("protocol", "tcp")
            if "image" in service:  # otherwise it adds to a service of another file, which decides
                port.setdefault("mode", mode)
        for kind in service.keys() & {"secrets", "configs"}:
            service[kind] = [one["source"] if len(one) == 1 else one for one in service[kind]]
        if "networks" in service:
            service["networks"] = {key: one or None for key, one in service["networks"].items()}
        return service
