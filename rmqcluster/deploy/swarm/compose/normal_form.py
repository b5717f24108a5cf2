"""Validates a stack file, and converts it to the *normal form* that the rest of the code relies on. It does no I/O.

In the normal form, Compose's short forms are written out and values have their proper types. Every top-level section
exists. Every service has `environment` and `deploy.labels` as mappings; its networks are a mapping, and its ports and
volumes are in the long form. A secret or config that it mounts without options is just a name.

A *shape* describes what is allowed at one place of the file: see `compose_schema`.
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
OLDEST_FORMAT = 9  # the minor version of the file format: 3.9 has all that our own services need
# The keys that each item of these lists of a service has to have.
_NEEDED = {"ports": ("target",), "volumes": ("type", "target"), "secrets": ("source",), "configs": ("source",)}


def stack(document: dict[str, Any], where: str, warnings: list[str]) -> dict[str, Any]:
    """Return a whole stack file in the normal form. `where` names the file in messages.

    Raises ConfigurationError, with the place in the file, for a key or value that the schema does not allow, and for a
    port or mount that lacks a required key. `stack_rules` finds further mistakes. A key that the schema marks as
    `Ignored` is dropped, and a warning is appended to `warnings`.
    """
    walk = _Walk(where, warnings)
    converted = walk.value(document, STACK, "")
    services = {
        name: walk.completed(service or {}, f"services.{name}") for name, service in converted["services"].items()
    }
    sections = {
        kind: {key: declaration or {} for key, declaration in converted.get(kind, {}).items()} for kind in SECTIONS
    }
    stated_version = re.fullmatch(r"3\.([0-9]{1,2})", converted.get("version", ""))
    version = max(walk.format, int(stated_version[1]) if stated_version else 0)
    return {"version": f"3.{version}", "services": services, **sections}


def service(described: dict[str, Any]) -> dict[str, Any]:
    """Return a single service in the normal form. Raises ConfigurationError as `stack` does, but gives no warnings."""
    walk = _Walk("", [])
    return walk.completed(walk.value(described, SERVICE, ""), "")


@dataclass
class _Walk:
    """One pass over a file, which converts its values and collects warnings."""

    where: str  # the file's name, for messages
    warnings: list[str]
    format: int = field(default=OLDEST_FORMAT)  # the lowest minor version that has all the keys seen so far

    def value(self, value: Any, shape: Any, path: str) -> Any:
        """Check a value against its shape, and return it converted. `path` is its place, such as `services.web`."""
        try:
            if isinstance(shape, Expanded):
                return self.value(shape.expand(value), shape.shape, path)
            if isinstance(shape, dict):
                return self._mapping(value, shape, path)
            if not isinstance(shape, list):
                return shape(value)
            if not isinstance(value, list):
                raise ValueError("a list")
            items = [self.value(item, shape[0], path) for item in value]
            return list({repr(item): item for item in items}.values())  # Docker refuses an item that is there twice
        except ValueError as allowed:
            raise ConfigurationError(self._refusal(value, path, str(allowed))) from None

    def _mapping(self, value: Any, shape: dict[str, Any], path: str) -> dict[str, Any]:
        """Convert a mapping key by key.

        If the shape has fixed keys, unknown ones are refused, and those that are null, `x-…` or ignored by Swarm are
        dropped.
        """
        if not isinstance(value, dict):
            raise ValueError("keys with values")
        converted = {}
        for name, item in value.items():
            key = str(name)
            item_path = printable(f"{path}.{key}" if path else key, 200)
            item_shape = shape.get(key, shape.get(ANY))
            if ANY in shape:
                converted[key] = None if item is None else self.value(item, item_shape, item_path)
            elif isinstance(item_shape, Ignored):
                self.warnings.append(f"{self.where}: {item_path}: Swarm ignores it; {item_shape.advice}")
            elif item_shape is None and not key.startswith("x-"):
                advice = INSTEAD.get(key) or parse.meant(key[:100], sorted(shape)) or "remove it"
                raise ConfigurationError(f"{self.where}: {item_path}: Swarm has no such key; {advice}")
            elif (
                item_shape is not None
                and item is not None
                and (typed_item := self.value(item, item_shape, item_path)) is not None
            ):
                converted[key] = typed_item
                self.format = max(self.format, SINCE.get(key, 0))
        return converted

    def _refusal(self, value: Any, path: str, allowed: str) -> str:
        """Return the message for an invalid value. It names the variables behind the value, and hides secrets."""
        is_shown = isinstance(value, str | int | float) and not is_secret(path, value) and "environment" not in path
        shown = f'"{printable(str(value), 60)}"' if is_shown else "the value"
        texts = value if isinstance(value, list) else [value]
        if variable_names := [name for text in texts if isinstance(text, Filled) for name in text.variables]:
            return f"{', '.join(variable_names)}: {shown} is not allowed; give {allowed} (for {path} in {self.where})"
        return f"{self.where}: {path}: {shown} is not allowed; give {allowed}"

    def completed(self, service: dict[str, Any], path: str) -> dict[str, Any]:
        """Write out the service's defaults, in place, and return it.

        Raises ConfigurationError if a port or a mount lacks a required key.
        """
        for kind, keys in _NEEDED.items():
            if missing := [key for item in service.get(kind, ()) for key in keys if key not in item]:
                raise ConfigurationError(f"{self.where}: {path}.{kind}: an item has no {missing[0]}; add it")
        deploy = service.setdefault("deploy", {})
        deploy["labels"] = {key: "" if value is None else value for key, value in deploy.get("labels", {}).items()}
        service.setdefault("environment", {})
        if "restart" in service:
            deploy.setdefault("restart_policy", service.pop("restart"))
        # With dnsrr there is no virtual address and so no routing mesh: only a port of the host itself can work.
        default_port_mode = "host" if deploy.get("endpoint_mode") == "dnsrr" else "ingress"
        for port in service.get("ports", ()):
            port.setdefault("protocol", "tcp")
            # A service without an image only extends one of another file, and that one decides the mode.
            if "image" in service:
                port.setdefault("mode", default_port_mode)
        for kind in service.keys() & {"secrets", "configs"}:
            service[kind] = [mount["source"] if len(mount) == 1 else mount for mount in service[kind]]
        if "networks" in service:
            service["networks"] = {key: options or None for key, options in service["networks"].items()}
        return service
