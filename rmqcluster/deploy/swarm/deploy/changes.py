"""Describes, in the operator's terms, how a running service differs from the wanted one.

The raw differences come from comparing the wanted service with the label that records what it was deployed from. Each
has a dotted key, such as `environment.REDIS_HOST`. A key `names.KEY` means that a secret or config has a new name in
Swarm, and so new content. This module turns those differences into the lines of a plan.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from rmqcluster.base.config.table import ENABLED_PLUGINS, QUORUM_VHOSTS
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.rollout.files import REDIS_STARTS_EMPTY, file_differences, plugin_change, setting_notes
from rmqcluster.deploy.rollout.model import PluginChange
from rmqcluster.deploy.rollout.rotation import AUTHORITY, CERTIFICATES
from rmqcluster.deploy.rollout.tls import TlsStage
from rmqcluster.deploy.swarm.compose import by_hand, stack_file
from rmqcluster.deploy.swarm.compose.stack_label import NOT_SET, ServiceChange, shown
from rmqcluster.deploy.swarm.deploy import volume_edits
from rmqcluster.deploy.swarm.deploy.up import Prepared
from rmqcluster.deploy.swarm.facts import MEMBERS, REDIS_ROLE, ROLE_LABEL, Service
from rmqcluster.deploy.swarm.project import applications, backup_wiring, volume_lock
from rmqcluster.deploy.swarm.project.proxy_wiring import CONFIGURATION, LISTENER_LABEL
from rmqcluster.deploy.swarm.project.tls_stages import PUBLIC, PUBLIC_SECRETS, STAGE_LABEL
from rmqcluster.deploy.swarm.project.worker_wiring import KEY_PREFIX

SIZE = "environment.RMQCLUSTER_SIZE"
TLS_STAGE = f"deploy.labels.{STAGE_LABEL}"
_PUBLIC = f"deploy.labels.{PUBLIC}"
_PUBLIC_KEYS = ("names.tls_public_", "environment.RMQCLUSTER_TLS_PUBLIC_")
# These match what switching TLS changes in a service: _TLS_KEYS are changed as a whole, and _TLS_LISTS in the
# items that match _TLS_ITEMS.
_TLS_KEYS = re.compile(
    r"deploy\.labels\.rmqcluster\.tls|names\.tls_"
    r"|environment\.(RMQCLUSTER_TLS|RMQCLUSTER_SERVERS|REDIS_TLS|REDIS_PORT|PGSSL|RABBITMQ_CTL_ERL_ARGS)"
)
_TLS_LISTS = ("command", "entrypoint", "secrets", "healthcheck.test")
_TLS_ITEMS = re.compile("tls|_file=|--port")
# The names by which `rotate` knows the secrets of TLS.
_OF_TLS = {"tls_ca": AUTHORITY} | {
    f"tls_{owner}_{part}": CERTIFICATES for owner in ("broker", *MEMBERS) for part in ("cert", "key")
}
_PLACEMENT = "deploy.placement.constraints"
_IN_WORDS = {
    f"environment.{CONFIGURATION}": "its configuration follows the members",
    f"names.{backup_wiring.DIRECTORY}": "gets this directory as it is now, for the restore points",
}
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
    """Return a line for each way in which the service differs from what is wanted.

    The cluster's size is left out, because the planner compares that itself. Differences in a member's definitions need
    no restart, so they are returned separately, with `of_definitions`. `content` reads a Swarm config by its name.

    `is_fresh` says that this command has deployed the service. It is then not checked for changes by hand: if Docker
    has stored it in a form that we misread, it would be restarted without end.
    """
    stack = prepared.largest
    directory = prepared.project.directory
    raw_changes = prepared.changes(service)
    if raw_changes is not None:
        raw_changes += volume_edits.renamed(prepared, service)
    if raw_changes and service.name in MEMBERS and prepared.applications is not None:
        _, raw_changes = applications.separated(raw_changes)
    definitions = prepared.definitions if service.name in MEMBERS else None
    definition_keys = (
        {f"environment.{QUORUM_VHOSTS.name}", *(f"names.{key}" for key in definitions.configs)}
        if definitions
        else set()
    )
    selected = [
        change
        for change in _without_tls_details(raw_changes or ())
        if (change.key in definition_keys) == of_definitions
    ]
    lines = (line for change in selected for line in _plan_lines(change, stack, directory, content))
    if of_definitions:
        return tuple(lines)
    edits = [] if is_fresh or service.replicas == 0 else by_hand.changes(service) or []
    all_lines = [UNKNOWN] if raw_changes is None else [*(f"changed by hand: {edit}" for edit in edits), *lines]
    if service.is_proxy:
        return (*dict.fromkeys(all_lines), PROXY_RESTARTS) if raw_changes != [] or edits else ()
    if service.labels.get(ROLE_LABEL) == REDIS_ROLE and any(change.key == _PLACEMENT for change in selected):
        all_lines.append(REDIS_STARTS_EMPTY)
    is_stopped = service.replicas == 0 and stack_file.expected_tasks(stack["services"][service.name])
    return tuple(dict.fromkeys([*(["was scaled to zero"] if is_stopped else []), *all_lines]))


def changed_applications(prepared: Prepared, service: Service) -> tuple[str, ...]:
    """Return the lines for a member's applications, which `differences` leaves out if they need no restart."""
    if prepared.applications is None:
        return ()
    stack = prepared.largest
    raw_changes = prepared.changes(service)
    selected, _ = applications.separated(raw_changes or ())
    directory = prepared.project.directory
    return tuple(line for change in selected for line in _plan_lines(change, stack, directory, lambda _: None))


def changed_plugins(prepared: Prepared, service: Service, content: Callable[[str], bytes | None]) -> PluginChange:
    """Return how a member's `enabled_plugins` changes.

    The result is empty if that is unknown: the member was deployed by other means, or its list is not a file on this
    host.
    """
    stack = prepared.largest
    project = prepared.project
    file = project.members_file(stack, ENABLED_PLUGINS, service.name) if service.name in stack["services"] else None
    if file is None:
        return PluginChange()
    plugin_keys = {
        f"names.{key}" for key, config in stack["configs"].items() if project.directory / config.get("file", "") == file
    }
    raw_changes = prepared.changes(service)
    old_config = next((old for key, old, _ in raw_changes or () if key in plugin_keys and isinstance(old, str)), None)
    return plugin_change(content(old_config), file.read_bytes()) if old_config else PluginChange()


def changed_secrets(prepared: Prepared, service: Service) -> tuple[str, ...]:
    """Return the secrets that the service has with another value than the wanted one, as `rotate` names them.

    The public certificate is left out, and so is a secret that is only being added or removed.
    """
    stack = prepared.largest
    if service.name not in stack["services"]:
        return ()
    try:
        deployed_names = dict(parse_json(service.labels.get(stack_file.RENDERED_LABEL, ""))["names"])
    except (ValueError, KeyError, TypeError):
        return ()
    keys = stack_file.sources(stack["services"][service.name], "secrets")
    wanted_names = {key: stack["secrets"][key].get("name", key) for key in keys}
    changed = [key for key, name in wanted_names.items() if deployed_names.get(key, name) != name]
    return tuple(sorted({_OF_TLS.get(key, key.upper()) for key in changed if key not in PUBLIC_SECRETS}))


def only_renews_certificates(prepared: Prepared, service: Service) -> bool:
    """Tell whether the service differs only in the content of its certificates and their keys."""
    raw_changes = prepared.changes(service)
    return bool(raw_changes) and all(
        key.startswith(("names.tls_", f"{TLS_STAGE}-", _PUBLIC)) and NOT_SET not in sides
        for key, *sides in raw_changes or ()
    )


def _without_tls_details(changed: Sequence[ServiceChange]) -> Sequence[ServiceChange]:
    """Drop the changes that merely follow from a change of the TLS stage or of the public certificate.

    The other TLS labels are dropped too, unless nothing else has changed.
    """
    if stage := [change for change in changed if change.key == TLS_STAGE]:
        return [*stage, *(change for change in changed if not _is_tls_detail(change))]
    others = [change for change in changed if not change.key.startswith(f"{TLS_STAGE}-")]
    if public := [change for change in changed if change.key == _PUBLIC]:
        return [*public, *(change for change in others if not _is_public_certificate_detail(change))]
    return others or changed


def _is_public_certificate_detail(change: ServiceChange) -> bool:
    """Tell whether the change is part of adding, replacing or removing the public certificate."""
    key, *sides = change
    if key == "secrets":
        return all(isinstance(side, list) and all(mount in PUBLIC_SECRETS for mount in side) for side in sides)
    return key.startswith(_PUBLIC_KEYS)


def _is_tls_detail(change: ServiceChange) -> bool:
    """Tell whether the change is one that switching TLS makes."""
    key, *sides = change
    return bool(_TLS_KEYS.match(key)) or (key in _TLS_LISTS and any(_TLS_ITEMS.search(shown(side)) for side in sides))


def _plan_lines(
    change: ServiceChange, stack: Mapping[str, Any], directory: Path, content: Callable[[str], bytes | None]
) -> Iterator[str]:
    """Yield the plan's lines for one change. There are none if it is reported in another way."""
    key, before, after = change
    declared_key = key.removeprefix("names.")
    is_name = declared_key != key
    is_reported_elsewhere = key == SIZE or key.startswith(f"deploy.labels.{LISTENER_LABEL}")
    if is_reported_elsewhere or (key == "secrets" and _only_of_tasks(before) and _only_of_tasks(after)):
        return
    if key == TLS_STAGE:
        yield str(ServiceChange("TLS", *(TlsStage.OFF if side is NOT_SET else side for side in (before, after))))
    elif key == _PUBLIC:
        yield f"public certificate: {_verb(change, 'replaced')}"
    elif key in _IN_WORDS:
        yield _IN_WORDS[key]
    elif key == "image":
        yield str(ServiceChange(key, _short_image(before), _short_image(after)))
    elif key == "ports" and (ports := _port_lines(before, after)):
        yield from ports
    elif key == _PLACEMENT:
        yield str(ServiceChange("placement", before, after))
    elif is_name and declared_key.startswith(KEY_PREFIX):
        yield f"task secret {declared_key.removeprefix(KEY_PREFIX)}: {_verb(change, 'changed')}"
    elif is_name and declared_key in stack.get("secrets", ()):
        yield f"secret {declared_key.upper()}: {'added' if before is NOT_SET else 'changed'}"
    elif is_name and (file := (stack.get("configs", {}).get(declared_key) or {}).get("file")):
        old_content = content(before) if isinstance(before, str) else None
        yield from file_differences(Path(file).name, old_content, (directory / file).read_bytes())
    elif key.startswith("environment.") and not (before in ("", NOT_SET) and after in ("", NOT_SET)):
        variable = key.removeprefix("environment.")
        yield str(ServiceChange(variable, *(NOT_SET if side == "" else side for side in (before, after))))
        yield from setting_notes(variable, shown(after))
    else:
        is_new_lock = key == "entrypoint" and isinstance(after, list) and volume_lock.NAME in after
        yield "entrypoint: locks its volume against a second server" if is_new_lock else str(change)


def _verb(change: ServiceChange, otherwise: str) -> str:
    """Return "added" or "removed" if one side of the change is not set, or else `otherwise`."""
    if change.before is NOT_SET:
        return "added"
    return "removed" if change.after is NOT_SET else otherwise


def _only_of_tasks(mounts: Any) -> bool:
    """Tell whether all these mounts are task secrets, each of which gets a line of its own."""
    try:
        return all(mount["source"].startswith(KEY_PREFIX) for mount in mounts)
    except (KeyError, TypeError):
        return False


def _port_lines(before: Any, after: Any) -> list[str]:
    """Return a line for each port that is closed or published, or nothing if more than the ports' numbers differs."""
    try:
        old, new = ({f"{port['published']} for {port['target']}" for port in side} for side in (before, after))
    except (KeyError, TypeError):
        return []
    closed = [f"port {port}: no longer published" for port in sorted(old - new)]
    return [] if old & new else [*closed, *(f"port {port}: published" for port in sorted(new - old))]


def _short_image(image: Any) -> str:
    """Return an image's reference with its digest cut to 12 characters."""
    name, marker, digest = shown(image).partition("sha256:")
    return f"{name}{marker}{digest[:12]}"
