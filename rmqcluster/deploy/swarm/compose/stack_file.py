"""`compose.yml` as data: read, filled in and normalised; parts of it for `docker stack deploy`; what has changed."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from rmqcluster.base.config.files import read_text
from rmqcluster.deploy.swarm.compose import compose_yaml, normal_form, short_forms, stack_label
from rmqcluster.deploy.swarm.compose.compose_yaml import text as text
from rmqcluster.deploy.swarm.compose.interpolation import Interpolation
from rmqcluster.deploy.swarm.compose.stack_label import RENDERED_LABEL as RENDERED_LABEL
from rmqcluster.deploy.swarm.compose.stack_label import described as described
from rmqcluster.deploy.swarm.compose.stack_label import differences as differences
from rmqcluster.deploy.swarm.facts import BROKER_ROLE, ROLE_LABEL
from rmqcluster.errors import ConfigurationError

Stack = dict[str, Any]


def read(path: Path) -> Stack:
    """The file as it stands, without the `x-…` that only hold anchors. Raises ConfigurationError with what to do."""
    if not path.exists():
        words = "Run this in the project's directory; rmqcluster init DIR makes one"
        raise ConfigurationError(f"{path} cannot be read: it does not exist. {words}")
    document = compose_yaml.parse(read_text(path, compose_yaml.BYTES_MAX), str(path))
    if not isinstance(document, dict) or not isinstance(document.get("services"), dict):
        raise ConfigurationError(f"{path} names no services")
    return {key: one for key, one in document.items() if not str(key).startswith("x-")}


def filled(stack: Stack, variables: Mapping[str, str], where: str, warnings: list[str] | None = None) -> Stack:
    """The stack with its variables filled in, in the normal form. Raises ConfigurationError.

    `warnings` gets what has no effect.
    """
    said, interpolation = [] if warnings is None else warnings, Interpolation(variables)
    found = normal_form.stack(interpolation.fill(stack, where), where, said)
    said += [
        f"{place}: {name} is not set, so it is empty; set it in .env, or write $${name} for the container's own"
        for name, place in interpolation.unset.items()
    ]
    return found


def fill(text: str, variables: Mapping[str, str], where: str) -> str:
    """One value. Raises ConfigurationError for a required variable that is missing, and for an invalid one."""
    found: str = Interpolation(variables).fill(text, where)
    return found


def merged(stack: Stack, more: Stack) -> Stack:
    """The stack with another file on top: mappings are merged, and ports, mounts and constraints are added."""
    found: Stack = _merged(stack, more, "")
    if "version" in stack and "version" in more:
        found["version"] = max(stack["version"], more["version"], key=lambda one: (len(one), one))
    return found


def _merged(mine: Any, other: Any, key: str) -> Any:
    if isinstance(mine, dict) and isinstance(other, dict):
        return mine | {name: _merged(mine.get(name), one, name) for name, one in other.items()}
    if isinstance(mine, list) and isinstance(other, list) and key not in ("command", "entrypoint", "test"):
        return [*mine, *(one for one in other if one not in mine)]
    return mine if other is None else other


def part(stack: Stack, services: Iterable[str]) -> Stack:
    """The stack with these services alone; whatever else it declares stays, so that names mean the same.

    `docker stack deploy` without `--prune` leaves services alone that a file does not name.
    """
    wanted = set(services)
    return {**stack, "services": {name: one for name, one in stack["services"].items() if name in wanted}}


def role(service: Mapping[str, Any]) -> str:
    """`broker`, `redis`, `postgres`, `scheduler` or `worker`; "" for a service of the user's own."""
    return str(service.get("deploy", {}).get("labels", {}).get(ROLE_LABEL, ""))


def brokers(stack: Stack) -> list[str]:
    """The services that are members of the cluster, in order."""
    return sorted(name for name, one in stack["services"].items() if role(one) == BROKER_ROLE)


def expected_tasks(service: Mapping[str, Any]) -> int | None:
    """How many keep running; None where the file does not say: a global service, a job, one that may end."""
    deploy = service.get("deploy", {})
    may_end = deploy.get("restart_policy", {}).get("condition", "any") != "any"
    return None if may_end or deploy.get("mode", "replicated") != "replicated" else int(deploy.get("replicas", 1))


def sources(service: Mapping[str, Any], kind: str) -> list[str]:
    """Keys of the secrets, configs, networks or named volumes that a service uses."""
    used = service.get(kind, ())
    if kind == "volumes":
        return [one["source"] for one in used if one["type"] == "volume" and one.get("source")]
    return [one["source"] if isinstance(one, dict) else one for one in used]


def marked(stack: Stack) -> Stack:
    """The stack with each service's description as a label, for `differences` at the next deployment."""
    services = {}
    for name, service in stack["services"].items():
        deploy = service.get("deploy") or {}
        labels = {key: "" if one is None else one for key, one in short_forms.pairs(deploy.get("labels", {})).items()}
        labels[RENDERED_LABEL] = stack_label.label(described(stack, name))
        services[name] = {**service, "deploy": {**deploy, "labels": labels}}
    return {**stack, "services": services}


def absolute(stack: Stack, directory: Path) -> Stack:
    """The stack with absolute paths for the files of its configs and secrets, and for its bind mounts."""

    def whole(one: dict[str, Any], key: str) -> dict[str, Any]:
        return {**one, key: str(directory / Path(one[key]).expanduser())} if key in one else one

    found = dict(stack)
    for kind in stack.keys() & {"configs", "secrets"}:
        found[kind] = {key: whole(one, "file") for key, one in stack[kind].items()}
    found["services"] = {name: dict(one) for name, one in stack["services"].items()}
    for service in found["services"].values():
        if "volumes" in service:
            service["volumes"] = [whole(one, "source") if one["type"] == "bind" else one for one in service["volumes"]]
    return found
