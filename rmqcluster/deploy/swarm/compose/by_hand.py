"""How one of our services differs from the description that it was deployed from, which is its label. Pure.

`docker service update` keeps that label, and a rollback restores it with the rest. No secret value is named.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from posixpath import normpath
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm.compose import normal_form, stack_file
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL, stands_for
from rmqcluster.deploy.swarm.facts import Service
from rmqcluster.errors import ConfigurationError

VOLUMES_LABEL = "rmqcluster.volumes"  # the description has only their keys
IMAGE = "image"
_CONTAINER = "TaskTemplate.ContainerSpec"
# Key in the description, key in Swarm's specification, and the default, which an update may write out.
_PLAIN: tuple[tuple[str, str, Any], ...] = (
    ("entrypoint", f"{_CONTAINER}.Command", []),
    ("command", f"{_CONTAINER}.Args", []),
    ("hostname", f"{_CONTAINER}.Hostname", ""),
    ("user", f"{_CONTAINER}.User", ""),
    ("working_dir", f"{_CONTAINER}.Dir", ""),
    ("read_only", f"{_CONTAINER}.ReadOnly", False),
    ("init", f"{_CONTAINER}.Init", False),
    ("stop_signal", f"{_CONTAINER}.StopSignal", ""),
    ("healthcheck.test", f"{_CONTAINER}.Healthcheck.Test", []),
    ("healthcheck.retries", f"{_CONTAINER}.Healthcheck.Retries", 0),
    ("logging.driver", "TaskTemplate.LogDriver.Name", ""),
    ("deploy.restart_policy.condition", "TaskTemplate.RestartPolicy.Condition", "any"),
    ("deploy.restart_policy.max_attempts", "TaskTemplate.RestartPolicy.MaxAttempts", 0),
    ("deploy.update_config.order", "UpdateConfig.Order", "stop-first"),
    ("deploy.update_config.failure_action", "UpdateConfig.FailureAction", "pause"),
    ("deploy.endpoint_mode", "EndpointSpec.Mode", "vip"),
)
# The same for amounts, with their parser and how many of Swarm's units make one.
_AMOUNTS = (
    ("stop_grace_period", f"{_CONTAINER}.StopGracePeriod", 10, parse.duration, 10**9),
    ("healthcheck.interval", f"{_CONTAINER}.Healthcheck.Interval", 0, parse.duration, 10**9),
    ("healthcheck.timeout", f"{_CONTAINER}.Healthcheck.Timeout", 0, parse.duration, 10**9),
    ("deploy.resources.limits.memory", "TaskTemplate.Resources.Limits.MemoryBytes", 0, parse.size, 1),
    ("deploy.resources.limits.cpus", "TaskTemplate.Resources.Limits.NanoCPUs", 0, float, 10**9),
    ("deploy.resources.reservations.memory", "TaskTemplate.Resources.Reservations.MemoryBytes", 0, parse.size, 1),
    ("deploy.resources.reservations.cpus", "TaskTemplate.Resources.Reservations.NanoCPUs", 0, float, 10**9),
)


def volumes_label(stack: stack_file.Stack, stack_name: str, service: Mapping[str, Any]) -> dict[str, str]:
    """The label with Docker's name for each of the service's volumes."""
    names = {}
    for key in stack_file.sources(service, "volumes"):
        declared = stack["volumes"][key]
        names[key] = declared.get("name") or (key if declared.get("external") else f"{stack_name}_{key}")
    return {VOLUMES_LABEL: json.dumps(names, sort_keys=True)} if names else {}


def changes(service: Service) -> list[str] | None:
    """What was changed; None without a description. The user's own services are theirs to change."""
    try:
        label = dict(parse_json(service.labels.get(RENDERED_LABEL, "")))
        names = dict(label.pop("names", {}))
        described = normal_form.service(label)
        volumes = dict(parse_json(service.labels.get(VOLUMES_LABEL, "{}")))
    except (ValueError, TypeError, ConfigurationError):
        return None
    container = _at(service.spec, _CONTAINER)
    if container is None:
        return None
    if not stack_file.role(described):
        return []
    replicas = described["deploy"].get("replicas", 1)
    return [
        *([f"replicas ({service.replicas} instead of {replicas})"] if service.replicas != replicas else []),
        *([] if _is_same_image(described.get("image", ""), service.image) else [IMAGE]),
        *_variables(described, container),
        *_mounts(described, container, volumes),
        *_single_values(described, service.spec),
        *(key for key, deployed, now in _lists(described, names, service) if sorted(deployed) != sorted(now)),
    ]


def _at(document: Any, path: str) -> Any:
    for key in path.split("."):
        document = (document or {}).get(key)
    return document


def _is_same_image(deployed: str, now: str) -> bool:
    """Docker shortens a name, and may add the default tag and the digest."""

    def short(image: str) -> str:
        name = image.partition("@")[0].removeprefix("index.docker.io/").removeprefix("docker.io/")
        return name.removeprefix("library/").removesuffix(":latest")

    digest = deployed.partition("@")[2]
    return now.partition("@")[2] == digest if digest else short(deployed) == short(now)


def _variables(described: Mapping[str, Any], container: Mapping[str, Any]) -> Iterator[str]:
    deployed = described["environment"]
    now = dict(line.partition("=")[::2] for line in container.get("Env") or ())
    # Docker itself reads an env_file, fills in a name without a value, and has its own way to write a fraction.
    for name in sorted(deployed if "env_file" in described else {*deployed, *now}):
        if name in deployed and not isinstance(deployed[name], str | int):
            continue
        if name not in deployed or name not in now or not stands_for(str(deployed[name]), now[name]):
            yield f"variable {name}"


def _mounts(described: Mapping[str, Any], container: Mapping[str, Any], volumes: Mapping[str, str]) -> Iterator[str]:
    deployed = {normpath(mount["target"]): mount for mount in described.get("volumes", ())}
    now = {normpath(mount["Target"]): mount for mount in container.get("Mounts") or ()}
    for target in sorted({*deployed, *now}):
        if target not in deployed or target not in now or not _is_same_mount(deployed[target], now[target], volumes):
            yield f"mount {target}"


def _is_same_mount(deployed: Mapping[str, Any], now: Mapping[str, Any], volumes: Mapping[str, str]) -> bool:
    """The source is unknown for a relative path, and for a volume that an earlier release deployed."""
    source = deployed.get("source", "")
    known_source = source if source.startswith("/") or not source else volumes.get(source)
    return bool(
        deployed["type"] == now.get("Type")
        and (known_source is None or normpath(known_source) == normpath(now.get("Source", "")))
        and bool(deployed.get("read_only")) == bool(now.get("ReadOnly"))
        and (_at(deployed, "tmpfs.size") or 0) == (_at(now, "TmpfsOptions.SizeBytes") or 0)
    )


def _single_values(described: Mapping[str, Any], spec: Mapping[str, Any]) -> Iterator[str]:
    if _at(described, "healthcheck.disable"):
        described = {**described, "healthcheck": {"test": ["NONE"]}}
    for key, place, default in _PLAIN:
        deployed = _at(described, key) or default
        is_split_by_docker = isinstance(default, list) and isinstance(deployed, str)
        if not is_split_by_docker and not stands_for(deployed, _at(spec, place) or default):
            yield key
    for key, place, default, parser, units in _AMOUNTS:
        amount = parser(str(_at(described, key) or 0)) or default
        if round(amount * units) != (_at(spec, place) or default * units):
            yield key


def _lists(
    described: Mapping[str, Any], names: Mapping[str, Any], service: Service
) -> Iterator[tuple[str, Iterable[Any], Iterable[Any]]]:
    """Each key whose order Docker may change, with what was deployed and what is there now."""
    container = _at(service.spec, _CONTAINER)
    yield "placement", set(_at(described, "deploy.placement.constraints") or ()), set(service.constraints)
    for kind, field in (("secrets", "Secret"), ("configs", "Config")):
        # An earlier release recorded only the key of one without a name, and Docker put the stack's name in front.
        prefix = service.spec["Name"].removesuffix(service.name)
        recorded = [names.get(f"{key} ({kind})", names.get(key, key)) for key in stack_file.sources(described, kind)]
        mounted = [reference[f"{field}Name"] for reference in container.get(f"{field}s") or ()]
        deployed, now = ({str(name).removeprefix(prefix) for name in side} for side in (recorded, mounted))
        yield kind, deployed, now
    yield (
        "ports",
        {(port["target"], port.get("published", 0)) for port in described.get("ports", ())},
        {(port["TargetPort"], port.get("PublishedPort", 0)) for port in _at(service.spec, "EndpointSpec.Ports") or ()},
    )
    networks = described.get("networks") or {"default": None}
    yield (  # by their aliases: Swarm keeps only a network's id
        "networks",
        [sorted(set(_at(network, "aliases") or ()) - {service.name}) for network in networks.values()],
        [
            sorted(set(network.get("Aliases") or ()) - {service.name})
            for network in _at(service.spec, "TaskTemplate.Networks") or ()
        ],
    )
    yield "cap_add", _capabilities(described.get("cap_add")), _capabilities(container.get("CapabilityAdd"))
    yield (
        "ulimits",
        [(name, _at(limit, "soft"), _at(limit, "hard")) for name, limit in described.get("ulimits", {}).items()],
        [(limit["Name"], limit["Soft"], limit["Hard"]) for limit in container.get("Ulimits") or ()],
    )


def _capabilities(names: Iterable[str] | None) -> set[str]:
    short = {name.upper().removeprefix("CAP_") for name in names or ()}
    return {"ALL"} if "ALL" in short else short
