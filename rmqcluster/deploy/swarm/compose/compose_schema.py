"""The keys that `docker stack deploy` takes, each with the type of its value. Pure.

A shape is a function that returns the value as Docker wants it or raises ValueError ("give …"), a list with the shape
of its items, or a mapping of keys to shapes, in which ANY stands for names that the user chooses.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.deploy.swarm.compose import short_forms
from rmqcluster.deploy.swarm.compose.interpolation import piece_of

ANY = "*"
MEMORY_MIN = 6 * 1024 * 1024  # the engine's


@dataclass(frozen=True, slots=True)
class Expanded:
    """`expand` writes the value's short forms out; the result has `shape`."""

    expand: Callable[[Any], Any]
    shape: Any


@dataclass(frozen=True, slots=True)
class Ignored:
    """Valid in Compose, without effect on Swarm."""

    advice: str = "remove it"


def text(value: Any) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, str | int | float):
        raise ValueError("text")
    return value if isinstance(value, str) else str(value)


def _scalar(value: Any) -> Any:
    return value if type(value) in (int, float) else text(value)


def _parsed(parser: Callable[[str], Any]) -> Callable[[Any], Any]:
    return lambda value: parser(value.strip() if isinstance(value, str) else str(value))


def _choice(*words: str) -> Callable[[Any], Any]:
    return _parsed(parse.choice(*words))


def _matching(expression: str, allowed: str) -> Callable[[Any], Any]:
    return _parsed(parse.pattern(expression, allowed))


def _integer(value: Any) -> int:
    return int(_matching(r"-?[0-9]{1,19}", "a whole number")(value))


def _mode(value: Any) -> int:
    """Text is octal; a number was converted by YAML."""
    found = int(value, 8) if isinstance(value, str) and re.fullmatch(r"(0o)?[0-7]{1,5}", value) else value
    if type(found) is not int or not 0 <= found <= 0o7777:
        raise ValueError("a file mode like 0400")
    return found


def _memory(value: Any) -> str:
    size = parse.size(str(value))
    if 0 < size < MEMORY_MIN:
        raise ValueError("at least 6M, with its unit")
    return str(value) if re.fullmatch(r"[0-9]+[kKmMgG]?", str(value)) else str(size)


def _duration(value: Any) -> str:
    seconds = parse.duration(str(value))
    return str(value) if re.fullmatch(r"(?:[0-9]+(?:ns|us|ms|s|m|h))+", str(value)) else f"{round(seconds * 1000)}ms"


def _command(value: Any) -> Any:
    return [text(one) for one in value] if isinstance(value, list) else text(value)


def _listed(value: Any) -> Any:
    return value if isinstance(value, list) else [value]


def _every_interface(value: Any) -> None:
    if value not in ("0.0.0.0", "::", "[::]"):  # noqa: S104 - compared, not bound
        raise ValueError("no address: Swarm would publish the port on every interface all the same")


def _hosts(value: Any) -> Any:
    if isinstance(value, dict):
        return [f"{name}:{one}" for name, addresses in value.items() for one in _listed(addresses)]
    return [piece_of(one, one.replace("=", ":", 1)) if isinstance(one, str) else one for one in _listed(value)]


def _external(value: Any) -> Any:
    """`external: {name: x}` is the older form of `name: x`."""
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
    "published": lambda value: None if value == 0 else _parsed(parse.port)(value),  # 0: Swarm chooses
    "protocol": _choice("tcp", "udp", "sctp"),
    "mode": _choice("host", "ingress"),
    "host_ip": _every_interface,
    **dict.fromkeys(("name", "app_protocol"), lambda _: None),  # only for the reader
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
        lambda value: [one if isinstance(one, dict) else {"path": one} for one in _listed(value)],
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
    "ports": Expanded(lambda value: [port for one in _listed(value) for port in short_forms.ports(one)], [_PORT]),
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
# Compose has these keys, and Docker refuses them in a stack.
INSTEAD = {
    **dict.fromkeys(("cpus", "cpu_quota", "cpu_shares", "cpuset", "pids_limit"), "use deploy.resources"),
    **dict.fromkeys(("mem_limit", "mem_reservation", "memswap_limit"), "use deploy.resources"),
    **dict.fromkeys(("extends", "include"), "use a YAML anchor in this file"),
    **dict.fromkeys(("volume_driver", "volumes_from"), "declare a named volume"),
    "content": "put the text into a file, and name that with file",
    "profiles": "set deploy.replicas from a variable",
    "scale": "use deploy.replicas",
}
# The version of the file format that brought a key, where that is newer than Docker 20.10 knows.
SINCE = {"x-cluster-spec": 10, "start_interval": 12, "oom_score_adj": 13}
