"""Reads `compose.yml` into a `Stack`, which is plain nested dicts, and has the basic operations on one.

A file is read, its variables are filled in, and it is brought into the form that `normal_form` describes. Other
functions merge files, query services, and prepare a stack for `docker stack deploy`.
"""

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
    """Parse a stack file as it is written, dropping the top-level `x-…` keys, which only hold YAML anchors.

    Raises ConfigurationError, which says what to do.
    """
    if not path.exists():
        advice = "Run this in the project's directory; rmqcluster init DIR makes one"
        raise ConfigurationError(f"{path} cannot be read: it does not exist. {advice}")
    document = compose_yaml.parse(read_text(path, compose_yaml.BYTES_MAX), str(path))
    if not isinstance(document, dict) or not isinstance(document.get("services"), dict):
        raise ConfigurationError(f"{path} names no services")
    return {key: section for key, section in document.items() if not str(key).startswith("x-")}


def filled(stack: Stack, variables: Mapping[str, str], where: str, warnings: list[str] | None = None) -> Stack:
    """Return the stack with its variables filled in, in the normal form. `where` names the file in messages.

    Remarks on what has no effect are appended to `warnings`. Raises ConfigurationError if the file is invalid.
    """
    all_warnings = [] if warnings is None else warnings
    interpolation = Interpolation(variables)
    normalised = normal_form.stack(interpolation.fill(stack, where), where, all_warnings)
    all_warnings += [
        f"{place}: {name} is not set, so it is empty; set it in .env, or write $${name} for the container's own"
        for name, place in interpolation.unset.items()
    ]
    return normalised


def fill(text: str, variables: Mapping[str, str], where: str) -> str:
    """Fill in the variables of a single value.

    Raises ConfigurationError if a required variable is missing, or a reference is malformed.
    """
    expanded: str = Interpolation(variables).fill(text, where)
    return expanded


def merged(stack: Stack, more: Stack) -> Stack:
    """Return the stack with the file `more` on top.

    Mappings are merged. Lists, such as ports, mounts and constraints, get the items that they lack. Command lines and
    single values are replaced, except that the higher `version` wins.
    """
    combined: Stack = _merged(stack, more, "")
    if "version" in stack and "version" in more:
        combined["version"] = max(stack["version"], more["version"], key=lambda version: (len(version), version))
    return combined


def _merged(base: Any, override: Any, key: str) -> Any:
    """Merge two values that stand under `key`. Lists are joined, unless they are command lines."""
    if isinstance(base, dict) and isinstance(override, dict):
        return base | {name: _merged(base.get(name), item, name) for name, item in override.items()}
    if isinstance(base, list) and isinstance(override, list) and key not in ("command", "entrypoint", "test"):
        return [*base, *(item for item in override if item not in base)]
    return base if override is None else override


def part(stack: Stack, services: Iterable[str]) -> Stack:
    """Return the stack with only these services. All its other declarations stay, so that names keep their meaning.

    Deploying such a part is safe: without `--prune`, `docker stack deploy` leaves alone the services that a file does
    not name.
    """
    wanted = set(services)
    return {**stack, "services": {name: service for name, service in stack["services"].items() if name in wanted}}


def role(service: Mapping[str, Any]) -> str:
    """Return the service's role label, or "" for a service of the user's own.

    The roles are `broker`, `redis`, `postgres`, `scheduler`, `worker` and `proxy`.
    """
    return str(service.get("deploy", {}).get("labels", {}).get(ROLE_LABEL, ""))


def brokers(stack: Stack) -> list[str]:
    """Return the names of the services that are members of the cluster, in order."""
    return sorted(name for name, service in stack["services"].items() if role(service) == BROKER_ROLE)


def expected_tasks(service: Mapping[str, Any]) -> int | None:
    """Return how many containers of the service should keep running.

    Returns None where the file does not tell: for a global service, a job, or a service that is allowed to end.
    """
    deploy = service.get("deploy", {})
    may_end = deploy.get("restart_policy", {}).get("condition", "any") != "any"
    return None if may_end or deploy.get("mode", "replicated") != "replicated" else int(deploy.get("replicas", 1))


def sources(service: Mapping[str, Any], kind: str) -> list[str]:
    """Return the keys of the secrets, configs, networks or named volumes (by `kind`) that a service uses."""
    references = service.get(kind, ())
    if kind == "volumes":
        return [
            reference["source"] for reference in references if reference["type"] == "volume" and reference.get("source")
        ]
    return [reference["source"] if isinstance(reference, dict) else reference for reference in references]


def used_networks(stack: Stack) -> dict[str, dict[str, Any]]:
    """Return the declarations of the networks that services use, by key. A service that names none uses `default`."""
    keys = {key for service in stack["services"].values() for key in sources(service, "networks") or ["default"]}
    return {key: stack["networks"].get(key, {}) for key in sorted(keys)}


def docker_name(stack_name: str, key: str, declaration: Mapping[str, Any]) -> str:
    """Return the name that Docker gives to a declared network, volume, secret or config."""
    return str(declaration.get("name") or (key if declaration.get("external") else f"{stack_name}_{key}"))


def as_strings(options: Mapping[str, Any] | None) -> dict[str, str]:
    """Return labels or a driver's options as Docker stores them."""
    return {name: "" if value is None else str(value) for name, value in (options or {}).items()}


def marked(stack: Stack) -> Stack:
    """Return the stack with each service's description added as a label, which the next deployment compares against."""
    services = {}
    for name, service in stack["services"].items():
        deploy = service.get("deploy") or {}
        labels = {
            key: "" if value is None else value for key, value in short_forms.pairs(deploy.get("labels", {})).items()
        }
        labels[RENDERED_LABEL] = stack_label.label(described(stack, name))
        services[name] = {**service, "deploy": {**deploy, "labels": labels}}
    return {**stack, "services": services}


def absolute(stack: Stack, directory: Path) -> Stack:
    """Return the stack with absolute paths for the files of its configs and secrets, and for its bind mounts."""

    def with_absolute_path(entry: dict[str, Any], key: str) -> dict[str, Any]:
        return {**entry, key: str(directory / Path(entry[key]).expanduser())} if key in entry else entry

    result = dict(stack)
    for kind in stack.keys() & {"configs", "secrets"}:
        result[kind] = {key: with_absolute_path(declaration, "file") for key, declaration in stack[kind].items()}
    result["services"] = {name: dict(original) for name, original in stack["services"].items()}
    for service in result["services"].values():
        if "volumes" in service:
            service["volumes"] = [
                with_absolute_path(mount, "source") if mount["type"] == "bind" else mount
                for mount in service["volumes"]
            ]
    return result
