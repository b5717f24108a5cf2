"""The schema of a stack file: the keys that `docker stack deploy` takes, each with the *shape* of its value.

`normal_form` checks and converts files by it. A shape is one of these:

- a function that returns the value as Docker wants it, or raises a ValueError whose text says what is allowed;
- a list that holds the shape of its items;
- a mapping of keys to shapes, in which ANY stands for names that the user chooses;
- an `Expanded` or an `Ignored`.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.deploy.swarm.compose import short_forms
from rmqcluster.deploy.swarm.compose.interpolation import piece_of

ANY = "*"
MEMORY_MIN = 6 * 1024 * 1024  # the lowest memory limit that the engine accepts


@dataclass(frozen=True, slots=True)
class Expanded:
    """The shape of a value that has short forms: `expand` writes them out, and the result has to match `shape`."""

    expand: Callable[[Any], Any]
    shape: Any


@dataclass(frozen=True, slots=True)
class Ignored:
    """The shape of a key that is valid in Compose, but has no effect on Swarm. It is dropped with a warning."""

    advice: str = "remove it"


def text(value: Any) -> str:
    """Convert a scalar to a string. A boolean becomes `true` or `false`."""
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, str | int | float):
        raise ValueError("text")
    return value if isinstance(value, str) else str(value)


def _scalar(value: Any) -> Any:
    """Keep a number as it is, and convert any other scalar to a string."""
    return value if type(value) in (int, float) else text(value)


def _parsed(parser: Callable[[str], Any]) -> Callable[[Any], Any]:
    """Make a shape of a parser that takes only strings."""
    return lambda value: parser(value.strip() if isinstance(value, str) else str(value))


def _choice(*choices: str) -> Callable[[Any], Any]:
    return _parsed(parse.choice(*choices))


def _matching(expression: str, allowed: str) -> Callable[[Any], Any]:
    return _parsed(parse.pattern(expression, allowed))


def _integer(value: Any) -> int:
    return int(_matching(r"-?[0-9]{1,19}", "a whole number")(value))


def _mode(value: Any) -> int:
    """Convert a file mode. A string is read as octal; a number has been converted by the YAML parser already."""
    mode = int(value, 8) if isinstance(value, str) and re.fullmatch(r"(0o)?[0-7]{1,5}", value) else value
    if type(mode) is not int or not 0 <= mode <= 0o7777:
        raise ValueError("a file mode like 0400")
    return mode


def _memory(value: Any) -> str:
    """Check an amount of memory, and rewrite it in bytes unless it is a whole number with a simple unit."""
    size = parse.size(str(value))
    if 0 < size < MEMORY_MIN:
        raise ValueError("at least 6M, with its unit")
    return str(value) if re.fullmatch(r"[0-9]+[kKmMgG]?", str(value)) else str(size)


def _duration(value: Any) -> str:
    """Check a duration, and rewrite it in milliseconds unless it is in Docker's notation already."""
    seconds = parse.duration(str(value))
    return str(value) if re.fullmatch(r"(?:[0-9]+(?:ns|us|ms|s|m|h))+", str(value)) else f"{round(seconds * 1000)}ms"


def _command(value: Any) -> Any:
    return [text(argument) for argument in value] if isinstance(value, list) else text(value)


def _listed(value: Any) -> Any:
    return value if isinstance(value, list) else [value]


def _every_interface(value: Any) -> None:
    """Refuse a `host_ip` that names a single interface, which Swarm cannot honour. Any other is dropped."""
    if value not in ("0.0.0.0", "::", "[::]"):  # noqa: S104 - compared, not bound
        raise ValueError("no address: Swarm would publish the port on every interface all the same")


def _hosts(value: Any) -> Any:
    """Convert `extra_hosts`, in any of its forms, to a list of `name:address`."""
    if isinstance(value, dict):
        return [f"{name}:{address}" for name, addresses in value.items() for address in _listed(addresses)]
    return [
        piece_of(entry, entry.replace("=", ":", 1)) if isinstance(entry, str) else entry for entry in _listed(value)
    ]


def _external(value: Any) -> Any:
    """Convert the older form `external: {name: x}` to `external: true` with `name: x`."""
    if isinstance(value, dict) and isinstance(value.get("external"), dict):
        return {**value, **value["external"], "external": True}
    return value


_boolean = _parsed(parse.boolean)
_count = _parsed(parse.whole_number(0, 10**9 - 1))
_number = _matching(r"[0-9]{0,9}\.?[0-9]{1,9}", "a number like 2 or 0.5")
_pairs = Expanded(short_forms.pairs, {ANY: _scalar})
_texts = Expanded(_listed, [text])
_files = [
    Expanded(
        lambda value: value if isinstance(value, dict) else {"source": value},
        {"source": text, "target": text, "uid": text, "gid": text, "mode": _mode},
    )
]
_update = {
    "parallelism": _count,
    "delay": _duration,
    "failure_action": _choice("continue", "pause", "rollback"),
    "monitor": _duration,
    "max_failure_ratio": lambda value: float(_number(value)),
    "order": _choice("start-first", "stop-first"),
}
_constraint = _matching(
    r"(?i)(?:node\.(?:id|hostname|ip|role|platform\.(?:os|arch))|(?:node|engine)\.labels\.[\w.-]+)\s*[=!]=\s*[^=\s][^=]*",
    "a constraint like node.labels.NAME == true or node.hostname == HOST",
)
_DEPLOY = {
    "mode": _choice("replicated", "global", "replicated-job", "global-job"),
    "endpoint_mode": _choice("vip", "dnsrr"),
    "replicas": _count,
    "labels": _pairs,
    "update_config": _update,
    "rollback_config": _update,
    "resources": {
        "limits": {"cpus": _number, "memory": _memory, "pids": _integer},
        "reservations": {
            "cpus": _number,
            "memory": _memory,
            "generic_resources": [{"discrete_resource_spec": {"kind": text, "value": _count}}],
        },
    },
    "restart_policy": {
        "condition": _choice("none", "on-failure", "any"),
        "delay": _duration,
        "max_attempts": _count,
        "window": _duration,
    },
    "placement": {"constraints": [_constraint], "preferences": [{"spread": text}], "max_replicas_per_node": _count},
}
_PORT = {
    "target": _parsed(parse.port),
    "published": lambda value: None if value == 0 else _parsed(parse.port)(value),  # 0 lets Swarm choose
    "protocol": _choice("tcp", "udp", "sctp"),
    "mode": _choice("host", "ingress"),
    "host_ip": _every_interface,
    **dict.fromkeys(("name", "app_protocol"), lambda _: None),  # these only document the port, and are dropped
}
_MOUNT = {
    "type": _choice("volume", "bind", "tmpfs", "npipe", "cluster", "image"),
    **dict.fromkeys(("source", "target", "consistency"), text),
    "read_only": _boolean,
    "bind": {"propagation": text, "create_host_path": Ignored("create the directory on each host")},
    "volume": {"nocopy": _boolean, "subpath": text},
    "tmpfs": {"size": _parsed(parse.size), "mode": Ignored()},
}
_WITHOUT_EFFECT = """
    cgroup_parent cgroupns_mode container_name develop devices domainname expose external_links ipc links mac_address
    pid platform privileged pull_policy security_opt userns_mode
"""
SERVICE = {
    **dict.fromkeys(("hostname", "isolation", "stop_signal", "user", "working_dir"), text),
    **dict.fromkeys(("init", "read_only", "stdin_open", "tty"), _boolean),
    **dict.fromkeys(("cap_add", "cap_drop", "dns", "dns_search"), _texts),
    **dict.fromkeys(("environment", "labels", "sysctls"), _pairs),
    **dict.fromkeys(("command", "entrypoint"), _command),
    **dict.fromkeys(("configs", "secrets"), _files),
    **dict.fromkeys(_WITHOUT_EFFECT.split(), Ignored()),
    "build": Ignored("build and push the image yourself"),
    "depends_on": Ignored("services start in any order, and again when they fail"),
    "network_mode": Ignored("use networks"),
    "shm_size": Ignored("mount a volume of type tmpfs at /dev/shm"),
    "tmpfs": Ignored("mount a volume of type tmpfs"),
    "image": _matching(
        r"(?:[\w.:\[\]-]+/)?[a-z0-9][a-z0-9_./-]*(?::\w[\w.-]*)?(?:@\w+:\w+)?", "an image like name:tag"
    ),
    "credential_spec": dict.fromkeys(("config", "file", "registry"), text),
    "deploy": _DEPLOY,
    "env_file": Expanded(
        lambda value: [entry if isinstance(entry, dict) else {"path": entry} for entry in _listed(value)],
        [{"path": text, "required": _boolean, "format": _choice("raw")}],
    ),
    "extra_hosts": Expanded(_hosts, [text]),
    "healthcheck": {
        **dict.fromkeys(("interval", "timeout", "start_period", "start_interval"), _duration),
        "test": _command,
        "retries": _count,
        "disable": _boolean,
    },
    "logging": {"driver": text, "options": {ANY: _scalar}},
    "networks": Expanded(
        short_forms.pairs,
        {
            ANY: {
                "aliases": [text],
                "driver_opts": {ANY: _scalar},
                **dict.fromkeys(("ipv4_address", "ipv6_address", "priority"), Ignored()),
            }
        },
    ),
    "oom_score_adj": _integer,
    "ports": Expanded(lambda value: [port for item in _listed(value) for port in short_forms.ports(item)], [_PORT]),
    "restart": Expanded(short_forms.restart_policy, _DEPLOY["restart_policy"]),
    "stop_grace_period": _duration,
    "ulimits": {
        ANY: Expanded(
            lambda value: value if isinstance(value, dict) else {"soft": value, "hard": value},
            {"soft": _integer, "hard": _integer},
        )
    },
    "volumes": [Expanded(short_forms.mount, _MOUNT)],
}
# The keys of any top-level declaration, and of one that can have a driver.
_DECLARED = {"name": text, "external": _boolean, "labels": _pairs}
_DRIVEN = {**_DECLARED, "driver": text, "driver_opts": {ANY: _scalar}}
_NETWORK = {
    **_DRIVEN,
    "ipam": {"driver": text, "config": [{"subnet": text}]},
    "internal": _boolean,
    "attachable": _boolean,
}
STACK = {
    "version": text,
    "name": Ignored("STACK in .env names the stack"),
    "services": {ANY: SERVICE},
    "networks": {ANY: Expanded(_external, _NETWORK)},
    "volumes": {ANY: Expanded(_external, {**_DRIVEN, "x-cluster-spec": lambda value: value})},
    "secrets": {ANY: Expanded(_external, {**_DRIVEN, "file": text, "environment": text, "template_driver": text})},
    "configs": {ANY: Expanded(_external, {**_DECLARED, "file": text, "template_driver": text})},
}
# Compose has these keys, but Docker refuses them in a stack. The values say what to use instead.
INSTEAD = {
    **dict.fromkeys(("cpus", "cpu_quota", "cpu_shares", "cpuset", "pids_limit"), "use deploy.resources"),
    **dict.fromkeys(("mem_limit", "mem_reservation", "memswap_limit"), "use deploy.resources"),
    **dict.fromkeys(("extends", "include"), "use a YAML anchor in this file"),
    **dict.fromkeys(("volume_driver", "volumes_from"), "declare a named volume"),
    "content": "put the text into a file, and name that with file",
    "profiles": "set deploy.replicas from a variable",
    "scale": "use deploy.replicas",
}
# For the keys that Docker 20.10 does not know: the minor version of the file format (3.x) that introduced each.
SINCE = {"x-cluster-spec": 10, "start_interval": 12, "oom_score_adj": 13}
