"""How a running service differs from its description, in the operator's terms."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from rmqcluster.base.config.table import ENABLED_PLUGINS, QUORUM_VHOSTS
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.rollout.files import file_differences, plugin_change, setting_notes
from rmqcluster.deploy.rollout.model import PluginChange
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.compose import by_hand, stack_file
from rmqcluster.deploy.swarm.compose.stack_label import NOT_SET, ServiceChange, shown
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.facts import MEMBERS, Service
from rmqcluster.deploy.swarm.project import volume_lock
from rmqcluster.deploy.swarm.project.proxy_wiring import CONFIGURATION, LISTENER_LABEL
from rmqcluster.deploy.swarm.project.tls_stages import PUBLIC, PUBLIC_SECRETS, STAGE_LABEL
from rmqcluster.deploy.swarm.project.worker_wiring import KEY_PREFIX

SIZE = "environment.RMQCLUSTER_SIZE"
TLS_STAGE = f"deploy.labels.{STAGE_LABEL}"
_PUBLIC = f"deploy.labels.{PUBLIC}"
_PUBLIC_KEYS = ("names.tls_public_", "environment.RMQCLUSTER_TLS_PUBLIC_")
# What TLS sets in a service: some keys as a whole, and in others the items that match.
_TLS_KEYS = re.compile(
    r"deploy\.labels\.rmqcluster\.tls|names\.tls_"
    r"|environment\.(RMQCLUSTER_TLS|RMQCLUSTER_SERVERS|REDIS_TLS|REDIS_PORT|PGSSL|RABBITMQ_CTL_ERL_ARGS)"
)
_TLS_LISTS, _TLS_ITEMS = ("command", "entrypoint", "secrets", "healthcheck.test"), re.compile("tls|_file=|--port")
_OF_TLS = {"tls_ca": AUTHORITY, "tls_broker_cert": CERTIFICATES, "tls_broker_key": CERTIFICATES}
PROXY_RESTARTS = "its clients are disconnected, on one host after the other, and have to reconnect"
PROXY_REMOVED = "its clients are disconnected, and cannot reconnect until they are given the members' addresses"
UNKNOWN = "was deployed by other means, so what differs is unknown"


def differences(
    prepared: Prepared,
    service: Service,
    content: Callable[[str], bytes | None],
    *,
    of_definitions: bool = False,
    is_fresh: bool = False,
) -> tuple[str, ...]:
    """The size apart, which the planner compares itself. `content` reads a config of Swarm by its name.

    Those of a member's definitions, which need no restart, are asked for separately. A service that this command
    has deployed `is_fresh`: if Docker stored it in a form that we misread, it must not be restarted without end.
    """
    stack, directory = prepared.largest, prepared.project.directory
    label = service.labels.get(stack_file.RENDERED_LABEL)
    changed = stack_file.differences(stack_file.described(stack, service.name), label, prepared.secret_values)
    handed = prepared.definitions if service.name in MEMBERS else None
    keys = {f"environment.{QUORUM_VHOSTS.name}", *(f"names.{key}" for key in handed.configs)} if handed else set()
    chosen = [change for change in _without_wiring(changed or ()) if (change.key in keys) == of_definitions]
    lines = (line for change in chosen for line in _words(change, stack, directory, content))
    if of_definitions:
        return tuple(lines)
    edits = [] if is_fresh or service.replicas == 0 else by_hand.changes(service) or []
    found = [UNKNOWN] if changed is None else [*(f"changed by hand: {edit}" for edit in edits), *lines]
    if service.is_proxy:
        return (*dict.fromkeys(found), PROXY_RESTARTS) if changed != [] or edits else ()
    is_stopped = service.replicas == 0 and stack_file.expected_tasks(stack["services"][service.name])
    return tuple(dict.fromkeys([*(["was scaled to zero"] if is_stopped else []), *found]))


def changed_plugins(prepared: Prepared, service: Service, content: Callable[[str], bytes | None]) -> PluginChange:
    """Of a member. Nothing is known of one that was deployed by other means, or whose list is no file here."""
    stack, project = prepared.largest, prepared.project
    file = project.members_file(stack, ENABLED_PLUGINS, service.name) if service.name in stack["services"] else None
    if file is None:
        return PluginChange()
    keys = {f"names.{key}" for key, one in stack["configs"].items() if project.directory / one.get("file", "") == file}
    label = service.labels.get(stack_file.RENDERED_LABEL)
    changed = stack_file.differences(stack_file.described(stack, service.name), label, prepared.secret_values)
    before = next((old for key, old, _ in changed or () if key in keys and isinstance(old, str)), None)
    return plugin_change(content(before), file.read_bytes()) if before else PluginChange()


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
    return tuple(sorted({_OF_TLS.get(key, key.upper()) for key in changed if key not in PUBLIC_SECRETS}))


def _without_wiring(changed: Sequence[ServiceChange]) -> Sequence[ServiceChange]:
    """Without those that only repeat what TLS changes in a service."""
    if stage := [change for change in changed if change.key == TLS_STAGE]:
        return [*stage, *(change for change in changed if not _is_wiring(change))]
    others = [change for change in changed if not change.key.startswith(f"{TLS_STAGE}-")]
    if public := [change for change in changed if change.key == _PUBLIC]:
        return [*public, *(change for change in others if not _is_public_wiring(change))]
    return others or changed


def _is_public_wiring(change: ServiceChange) -> bool:
    key, *sides = change
    if key == "secrets":
        return all(isinstance(side, list) and all(mount in PUBLIC_SECRETS for mount in side) for side in sides)
    return key.startswith(_PUBLIC_KEYS)


def _is_wiring(change: ServiceChange) -> bool:
    key, *sides = change
    return bool(_TLS_KEYS.match(key)) or (key in _TLS_LISTS and any(_TLS_ITEMS.search(shown(side)) for side in sides))


def _words(
    change: ServiceChange, stack: Mapping[str, Any], directory: Path, content: Callable[[str], bytes | None]
) -> Iterator[str]:
    key, before, after = change
    named = key.removeprefix("names.")
    is_said_elsewhere = key == SIZE or key.startswith(f"deploy.labels.{LISTENER_LABEL}")
    if is_said_elsewhere or (key == "secrets" and _only_of_tasks(before) and _only_of_tasks(after)):
        return
    if key == TLS_STAGE:
        yield str(ServiceChange("TLS", *(TlsStage.OFF if side is NOT_SET else side for side in (before, after))))
    elif key == _PUBLIC:
        yield f"public certificate: {'added' if before is NOT_SET else 'removed' if after is NOT_SET else 'replaced'}"
    elif key == f"environment.{CONFIGURATION}":
        yield "its configuration follows the members"
    elif key == "image":
        yield str(ServiceChange(key, _short(before), _short(after)))
    elif key == "ports" and (ports := _ports(before, after)):
        yield from ports
    elif key == "deploy.placement.constraints":
        yield str(ServiceChange("placement", before, after))
    elif named != key and named.startswith(KEY_PREFIX):
        what = "added" if before is NOT_SET else "removed" if after is NOT_SET else "changed"
        yield f"task secret {named.removeprefix(KEY_PREFIX)}: {what}"
    elif named != key and named in stack.get("secrets", ()):
        yield f"secret {named.upper()}: {'added' if before is NOT_SET else 'changed'}"
    elif named != key and (file := (stack.get("configs", {}).get(named) or {}).get("file")):
        old = content(before) if isinstance(before, str) else None
        yield from file_differences(Path(file).name, old, (directory / file).read_bytes())
    elif key.startswith("environment.") and not (before in ("", NOT_SET) and after in ("", NOT_SET)):
        yield str(
            ServiceChange(
                key.removeprefix("environment."), *(NOT_SET if side == "" else side for side in (before, after))
            )
        )
        yield from setting_notes(key.removeprefix("environment."), shown(after))
    else:
        is_new_lock = key == "entrypoint" and isinstance(after, list) and volume_lock.NAME in after
        yield "entrypoint: locks its volume against a second server" if is_new_lock else str(change)


def _only_of_tasks(mounts: Any) -> bool:
    """Each task secret has a line of its own."""
    try:
        return all(mount["source"].startswith(KEY_PREFIX) for mount in mounts)
    except (KeyError, TypeError):
        return False


def _ports(before: Any, after: Any) -> list[str]:
    """Nothing if more than the ports' numbers differs."""
    try:
        old, new = ({f"{port['published']} for {port['target']}" for port in side} for side in (before, after))
    except (KeyError, TypeError):
        return []
    closed = [f"port {one}: no longer published" for one in sorted(old - new)]
    return [] if old & new else [*closed, *(f"port {one}: published" for one in sorted(new - old))]


def _short(image: Any) -> str:
    name, marker, digest = shown(image).partition("sha256:")
    return f"{name}{marker}{digest[:12]}"
