"""Finds what was changed by hand in one of our services, as with `docker service update`. It does no I/O.

Each service has a label with its *description*: the part of the stack file that it was deployed from. This module
compares that with the specification that Swarm has now. `docker service update` leaves the label as it is, and a
rollback restores it together with the rest. The results never contain the value of a secret.

Only the fields that this module names are compared. A change of any other, such as a label, is not found.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from posixpath import normpath
from typing import Any

from rmqcluster.base.config import parse
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.swarm.compose import normal_form, stack_file
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL, stands_for
from rmqcluster.deploy.swarm.facts import ON_NODE, POSTGRES_ROLE, Service
from rmqcluster.errors import ConfigurationError

VOLUMES_LABEL = "rmqcluster.volumes"  # Docker's names for a service's volumes; the description has only keys
IMAGE = "image"
_CONTAINER = "TaskTemplate.ContainerSpec"
# Each row has the path in the description, the path in Swarm's specification, and the default. The default is
# needed because an update may write it out.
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
# The same for amounts. These rows also have a parser, and the number of Swarm's units in one parsed unit.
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
    """Return the label that records Docker's name for each of the service's volumes, or no label if it has none."""
    keys = stack_file.sources(service, "volumes")
    names = {key: stack_file.docker_name(stack_name, key, stack["volumes"][key]) for key in keys}
    return {VOLUMES_LABEL: json.dumps(names, sort_keys=True)} if names else {}


def changes(service: Service) -> list[str] | None:
    """List what was changed by hand in the service, or return None if it has no readable description.

    For a service of the user's own the list is empty, because those are theirs to change.
    """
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
        *(key for key, deployed, actual in _lists(described, names, service) if sorted(deployed) != sorted(actual)),
    ]


def _at(document: Any, path: str) -> Any:
    """Return the value at a dotted path in nested mappings, or None if it is missing."""
    for key in path.split("."):
        document = (document or {}).get(key)
    return document


def _is_same_image(deployed: str, actual: str) -> bool:
    """Tell whether two references mean the same image. Docker shortens names, and may add `:latest` and a digest."""

    def short(image: str) -> str:
        name = image.partition("@")[0].removeprefix("index.docker.io/").removeprefix("docker.io/")
        return name.removeprefix("library/").removesuffix(":latest")

    digest = deployed.partition("@")[2]
    return actual.partition("@")[2] == digest if digest else short(deployed) == short(actual)


def _variables(described: Mapping[str, Any], container: Mapping[str, Any]) -> Iterator[str]:
    """Yield an entry for each environment variable that was added, removed or changed."""
    deployed = described["environment"]
    actual = dict(line.partition("=")[::2] for line in container.get("Env") or ())
    # Some variables cannot be compared: Docker itself adds those of an env_file, fills in a name that has no
    # value, and has its own way of writing a fraction.
    for name in sorted(deployed if "env_file" in described else {*deployed, *actual}):
        if name in deployed and not isinstance(deployed[name], str | int):
            continue
        if name not in deployed or name not in actual or not stands_for(str(deployed[name]), actual[name]):
            yield f"variable {name}"


def _mounts(described: Mapping[str, Any], container: Mapping[str, Any], volumes: Mapping[str, str]) -> Iterator[str]:
    """Yield an entry for each mount that was added, removed or changed."""
    deployed = {normpath(mount["target"]): mount for mount in described.get("volumes", ())}
    actual = {normpath(mount["Target"]): mount for mount in container.get("Mounts") or ()}
    for target in sorted({*deployed, *actual}):
        if (
            target not in deployed
            or target not in actual
            or not _is_same_mount(deployed[target], actual[target], volumes)
        ):
            yield f"mount {target}"


def _is_same_mount(deployed: Mapping[str, Any], actual: Mapping[str, Any], volumes: Mapping[str, str]) -> bool:
    """Tell whether a mount still has the type, source, read-only flag and size that it was deployed with.

    The source is not compared where it is unknown: for a relative path, and for a volume that an earlier release
    deployed.
    """
    source = deployed.get("source", "")
    known_source = source if source.startswith("/") or not source else volumes.get(source)
    return bool(
        deployed["type"] == actual.get("Type")
        and (known_source is None or normpath(known_source) == normpath(actual.get("Source", "")))
        and bool(deployed.get("read_only")) == bool(actual.get("ReadOnly"))
        and (_at(deployed, "tmpfs.size") or 0) == (_at(actual, "TmpfsOptions.SizeBytes") or 0)
    )


def _single_values(described: Mapping[str, Any], spec: Mapping[str, Any]) -> Iterator[str]:
    """Yield the keys of `_PLAIN` and `_AMOUNTS` whose values were changed."""
    if _at(described, "healthcheck.disable"):
        described = {**described, "healthcheck": {"test": ["NONE"]}}
    for key, spec_path, default in _PLAIN:
        deployed = _at(described, key) or default
        is_split_by_docker = isinstance(default, list) and isinstance(deployed, str)
        if not is_split_by_docker and not stands_for(deployed, _at(spec, spec_path) or default):
            yield key
    for key, spec_path, default, parser, units in _AMOUNTS:
        amount = parser(str(_at(described, key) or 0)) or default
        if round(amount * units) != (_at(spec, spec_path) or default * units):
            yield key


def _lists(
    described: Mapping[str, Any], names: Mapping[str, Any], service: Service
) -> Iterator[tuple[str, Iterable[Any], Iterable[Any]]]:
    """Yield each list whose order Docker may change, as its key, the deployed items and the actual items."""
    container = _at(service.spec, _CONTAINER)
    placement = set(_at(described, "deploy.placement.constraints") or ())
    # `up` ties PostgreSQL to the host that has its data, and checks that constraint itself.
    is_tied = stack_file.role(described) == POSTGRES_ROLE
    tie = {constraint for constraint in service.constraints if is_tied and constraint.startswith(ON_NODE)}
    yield "placement", placement - tie, set(service.constraints) - tie
    for kind, field in (("secrets", "Secret"), ("configs", "Config")):
        # For a secret or config without a name, an earlier release recorded only its key, to which Docker added
        # the stack's name as a prefix. So the names are compared without that prefix.
        prefix = service.spec["Name"].removesuffix(service.name)
        recorded = [names.get(f"{key} ({kind})", names.get(key, key)) for key in stack_file.sources(described, kind)]
        mounted = [reference[f"{field}Name"] for reference in container.get(f"{field}s") or ()]
        deployed, actual = ({str(name).removeprefix(prefix) for name in side} for side in (recorded, mounted))
        yield kind, deployed, actual
    yield (
        "ports",
        {(port["target"], port.get("published", 0)) for port in described.get("ports", ())},
        {(port["TargetPort"], port.get("PublishedPort", 0)) for port in _at(service.spec, "EndpointSpec.Ports") or ()},
    )
    networks = described.get("networks") or {"default": None}
    yield (  # Networks are compared by their aliases, because Swarm keeps only a network's id.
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
    """Return Linux capabilities in one spelling, so that they can be compared."""
    short = {name.upper().removeprefix("CAP_") for name in names or ()}
    return {"ALL"} if "ALL" in short else short
