"""What adopting an existing cluster would change, and what deserves care while its members are converted. Pure."""

import base64
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.account import HASHING_ALGORITHM, MONITOR_USER, monitor_password, password_hash
from rmqcluster.broker.admin import adoption_effects
from rmqcluster.broker.definitions.desired import document
from rmqcluster.broker.definitions.reading import Definitions, identity
from rmqcluster.broker.node.existing import ExistingCluster
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.versions import series

Row = Mapping[str, Any]
CONVERSION, CONSENT = "conversion", "consent"
_REPLACED = ("permissions", "topic_permissions", "policies", "parameters", "global_parameters")  # by an import
_DECLARED = ("vhosts", "exchanges", "queues", "bindings")  # an import adds those that are missing
_NAMING = ("vhost", "component", "user", "exchange", "name", "source", "destination", "routing_key")
_STOCK = {"default_vhost": "/", "net_ticktime": "60", "loopback_users.guest": "true", "load_definitions": "false"}
_STOCK |= {"cluster_formation.peer_discovery_backend": "rabbit_peer_discovery_classic_config"}
_STOCK |= {"cluster_partition_handling": "ignore", "quorum_queue.continuous_membership_reconciliation.enabled": "false"}
_WHY = {
    "net_ticktime": "members with different values drop each other; keep it in rabbitmq.conf",
    "loopback_users.guest": "it decides whether guest may connect from other hosts",
    "default_vhost": "clients that name no virtual host go there, and so does the log exchange",
    "load_definitions": "name that file in RMQCLUSTER_DEFINITIONS",
    "cluster_formation.peer_discovery_backend": "new members are found through Redis",
}


@dataclass(frozen=True, slots=True)
class PlanItem:
    when: str  # at the conversion of a member, or after consent
    section: str
    action: str  # create, change, delete; check, for what stays and needs attention; refuse, for an obstacle
    name: str
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Intended:
    """What the members will run with."""

    settings: Settings
    definitions: Definitions | None
    version: str | None
    plugins: Collection[str]
    conf_before: Mapping[str, str]  # rabbitmq.conf as the broker gets it until consent
    conf_after: Mapping[str, str]


def compare(found: ExistingCluster, intended: Intended) -> list[PlanItem]:
    wanted: Mapping[str, Any] = document(intended.settings, intended.definitions)
    return [
        *_members(found, intended),
        *(PlanItem(CONVERSION, *effect) for effect in adoption_effects.of_plugins(found, intended.plugins)),
        *_settings(found, intended),
        *_copies(found),
        *_accounts(found.definitions.get("users", ()), wanted["users"], intended.settings),
        *_topology(found.definitions, wanted),
        *(PlanItem(CONSENT, *effect) for effect in adoption_effects.of_import(found, wanted)),
        *_replicas(found.queues, intended.settings.policy.replicas),
    ]


def _members(found: ExistingCluster, intended: Intended) -> Iterator[PlanItem]:
    settings, count = intended.settings, len(found.queues.members)
    if count != settings.policy.size:
        detail = f"is {settings.policy.size}, but the cluster has {count}: set it to {count}"
        yield PlanItem(CONVERSION, "size", "check", "RMQCLUSTER_SIZE", detail)
    for name in sorted(found.queues.members):
        node = found.nodes.get(name)
        if node is None:
            yield PlanItem(CONVERSION, "nodes", "check", name, "does not answer: start it before converting another")
            continue
        detail = f"keep this name (RABBITMQ_NODENAME), and its data in {node.directory}"
        yield PlanItem(CONVERSION, "nodes", "check", name, detail)
        if node.version != intended.version:
            is_hop = series(node.version) != series(intended.version)
            advice = "; convert on the same series, and upgrade after the adoption" if is_hop else ""
            yield PlanItem(CONVERSION, "version", "change", name, f"{node.version} -> {intended.version}{advice}")
    for plugin in sorted({one for node in found.nodes.values() for one in node.plugins} - set(intended.plugins)):
        yield PlanItem(CONVERSION, "plugins", "delete", plugin, "add it to enabled_plugins to keep it")


def _settings(found: ExistingCluster, intended: Intended) -> Iterator[PlanItem]:
    for key, stock in sorted(_STOCK.items()):
        now = sorted({node.settings.get(key, stock) for node in found.nodes.values()})
        before, after = (conf.get(key, stock) for conf in (intended.conf_before, intended.conf_after))
        why = f"; {_WHY[key]}" if key in _WHY else ""
        if now and now != [before]:
            yield PlanItem(CONVERSION, "settings", "change", key, f"{' or '.join(now)} -> {before}{why}")
        if before != after:
            yield PlanItem(CONSENT, "settings", "change", key, f"{before} -> {after}, at each member's next restart")


def _copies(found: ExistingCluster) -> Iterator[PlanItem]:
    """Queues that a member's restart interrupts, or that `wait --whole` cannot vouch for."""
    for one in sorted(found.queues.queues, key=lambda queue: queue.label):
        if one.label in found.mirrored:
            detail = "synchronise it before each conversion (rabbitmqctl sync_queue); RabbitMQ 4 has no mirrors"
            yield PlanItem(CONVERSION, "mirrored_queues", "check", one.label, detail)
        elif not one.is_replicated:
            fate = "unavailable, with its transient messages lost," if one.durable else "lost"
            detail = f"one copy: {fate} when {one.leader} restarts"
            yield PlanItem(CONVERSION, "classic_queues", "check", one.label, detail)
        elif len(one.members) < 3:
            detail = f"unavailable while {' or '.join(sorted(one.members))} restarts"
            yield PlanItem(CONVERSION, "replicas", "check", one.label, detail)


def _accounts(existing: Collection[Row], wanted: Collection[Row], settings: Settings) -> Iterator[PlanItem]:
    there = {row["name"]: row for row in existing}
    passwords = {one.name: one.password for one in settings.accounts}
    passwords[MONITOR_USER] = monitor_password(settings.cookie)
    if "guest" in there:
        yield PlanItem(CONSENT, "accounts", "delete", "guest", "its clients are locked out")
    for row in wanted:
        name, old = row["name"], there.get(row["name"])
        if old is None:
            yield PlanItem(CONSENT, "accounts", "create", name)
            continue
        password = passwords.get(name) or (Secret(str(row["password"])) if "password" in row else None)
        kept = _has_password(old, password) if password else old.get("password_hash") == row.get("password_hash")
        changes = [] if kept else ["its password is replaced"]
        limits = {**(old.get("limits") or {}), **(row.get("limits") or {})}  # an import adds to them
        changes += _changed(old, {"tags": row["tags"], "limits": limits})
        if changes:
            yield PlanItem(CONSENT, "accounts", "change", name, "; ".join(changes))


def _has_password(user: Row, password: Secret) -> bool:
    stored = user.get("password_hash") or ""
    is_ours = user.get("hashing_algorithm") == HASHING_ALGORITHM
    return is_ours and password_hash(password, base64.b64decode(stored)[:4]) == stored


def _topology(existing: Row, wanted: Row) -> Iterator[PlanItem]:
    for section in (*_DECLARED, *_REPLACED):
        there = {identity(section, row): row for row in existing.get(section, ())}
        for row in wanted.get(section, ()):
            name = " ".join(str(row[key]) for key in _NAMING if row.get(key))
            old = there.get(identity(section, row))
            if old is None:
                yield PlanItem(CONSENT, section, "create", name)
            elif section == "vhosts" and (changes := _changed(_metadata(old), _metadata(row))):
                yield PlanItem(CONSENT, section, "change", name, "; ".join(changes))
            elif section in _REPLACED and (changes := _changed(old, row)):
                # The value of a parameter may hold a password, as a shovel's does.
                detail = "its value is replaced" if "value" in row else "; ".join(changes)
                yield PlanItem(CONSENT, section, "change", name, detail)


def _metadata(vhost: Row) -> Row:
    """An import resets what the file leaves out (measured on 3.13.7)."""
    given = {**vhost, **(vhost.get("metadata") or {})}
    found = {key: given.get(key) for key in ("description", "tags", "default_queue_type")}
    return {key: None if value in ("undefined", "classic") else value for key, value in found.items()}


def _changed(old: Row, new: Row) -> list[str]:
    differing = (key for key in new if (old.get(key) or None) != (new[key] or None))
    return [f"{key} {old.get(key)!r} -> {new[key]!r}" for key in differing]


def _replicas(report: q.QueueReport, default: int) -> Iterator[PlanItem]:
    for one in sorted(report.queues, key=lambda queue: queue.label):
        if one.is_replicated and len(one.members) < (wanted := q.wanted(one, report, default)):
            yield PlanItem(CONSENT, "replicas", "change", one.label, f"{len(one.members)} -> {wanted}")
