"""How a running service differs from its description, in the operator's terms."""

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from rmqcluster.rollout.files import file_differences
from rmqcluster.rollout.rotation import AUTHORITY, CERTIFICATES
from rmqcluster.strict_json import parse_json
from rmqcluster.swarm.compose import stack_file
from rmqcluster.swarm.deploy.up import Prepared
from rmqcluster.swarm.facts import Service
from rmqcluster.swarm.project import tls_stages
from rmqcluster.swarm.project.worker_wiring import KEY_PREFIX

SIZE = "environment.RMQCLUSTER_SIZE"
_OF_TLS = {"tls_ca": AUTHORITY, "tls_broker_cert": CERTIFICATES, "tls_broker_key": CERTIFICATES}
UNKNOWN = "was deployed by other means, so what differs is unknown"


def differences(prepared: Prepared, service: Service, content: Callable[[str], bytes | None]) -> tuple[str, ...]:
    """The size apart, which the planner compares itself. `content` reads a config of Swarm by its name."""
    stack, directory = prepared.largest, prepared.project.directory
    label = service.labels.get(stack_file.RENDERED_LABEL)
    lines = stack_file.differences(stack_file.described(stack, service.name), label, prepared.secret_values)
    lines = lines and tls_stages.without_wiring(lines)
    found = [UNKNOWN] if lines is None else [one for line in lines for one in _words(line, stack, directory, content)]
    is_stopped = service.replicas == 0 and stack_file.expected_tasks(stack["services"][service.name])
    return tuple(dict.fromkeys([*(["was scaled to zero"] if is_stopped else []), *found]))


def changed_secrets(prepared: Prepared, service: Service) -> tuple[str, ...]:
    """The secrets that it has with another value, as `rotate` names them."""
    stack = prepared.largest
    if service.name not in stack["services"]:
        return ()
    try:
        before = dict(parse_json(service.labels.get(stack_file.RENDERED_LABEL, ""))["names"])
    except (ValueError, KeyError, TypeError):
        return ()
    used = stack_file.sources(stack["services"][service.name], "secrets")
    names = {key: stack["secrets"][key].get("name", key) for key in used}
    changed = [key for key, name in names.items() if before.get(key, name) != name]
    return tuple(sorted({_OF_TLS.get(key, key.upper()) for key in changed}))


def _words(
    line: str, stack: Mapping[str, Any], directory: Path, content: Callable[[str], bytes | None]
) -> Iterator[str]:
    key, _, change = line.partition(": ")
    before, _, after = change.partition(" -> ")
    named = key.removeprefix("names.")
    if key == SIZE:
        return
    if key == "image":
        yield f"image: {_short(before)} -> {_short(after)}"
    elif key == "ports" and (ports := _ports(before, after)):
        yield from ports
    elif key == "deploy.placement.constraints":
        yield f"placement: {change}"
    elif named != key and named.startswith(KEY_PREFIX):
        what = "added" if before == "not set" else "removed" if after == "not set" else "changed"
        yield f"task secret {named.removeprefix(KEY_PREFIX)}: {what}"
    elif key == "secrets" and _only_of_tasks(before) and _only_of_tasks(after):
        return
    elif named != key and named in stack.get("secrets", ()):
        yield f"secret {named.upper()}: {'added' if before == 'not set' else 'changed'}"
    elif named != key and (file := (stack.get("configs", {}).get(named) or {}).get("file")):
        yield from file_differences(Path(file).name, content(before), (directory / file).read_bytes())
    elif key.startswith("environment.") and (before or "not set") != (after or "not set"):
        yield f"{key.removeprefix('environment.')}: {before or 'not set'} -> {after or 'not set'}"
    else:
        yield line


def _only_of_tasks(mounts: str) -> bool:
    """Of a list in JSON: each task secret has a line of its own."""
    try:
        return all(one["source"].startswith(KEY_PREFIX) for one in parse_json(mounts))
    except (ValueError, KeyError, TypeError):
        return False


def _ports(before: str, after: str) -> list[str]:
    """Of two lists in JSON; nothing if more than the ports' numbers differs."""
    try:
        old, new = ({f"{one['published']} for {one['target']}" for one in parse_json(side)} for side in (before, after))
    except (ValueError, KeyError, TypeError):
        return []
    closed = [f"port {one}: no longer published" for one in sorted(old - new)]
    return [] if old & new else [*closed, *(f"port {one}: published" for one in sorted(new - old))]


def _short(image: str) -> str:
    name, marker, digest = image.partition("sha256:")
    return f"{name}{marker}{digest[:12]}"
