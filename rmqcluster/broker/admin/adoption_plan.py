"""Lists what adopting an existing cluster would change, and what needs care meanwhile. It does no I/O.

An adoption has two stages. First the members are *converted*: one at a time, each is restarted under a supervisor, with
its data. Then the operator gives *consent* by typing `adopt`, and our accounts and definitions are imported.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.broker.account import MONITOR_USER, has_password, monitor_password
from rmqcluster.broker.admin import adoption_effects
from rmqcluster.broker.definitions.desired import document
from rmqcluster.broker.definitions.disconnections import disconnections
from rmqcluster.broker.definitions.reading import Definitions, identity
from rmqcluster.broker.node.existing import ExistingCluster
from rmqcluster.cluster.core.queues import facts
from rmqcluster.cluster.core.versions import series

Row = Mapping[str, Any]
CONVERSION = "conversion"
CONSENT = "consent"
# Sections whose existing rows an import overwrites.
_REPLACED = ("permissions", "topic_permissions", "policies", "parameters", "global_parameters")
# Sections to which an import adds missing rows. Of their existing rows, it changes only the metadata of a vhost.
_DECLARED = ("vhosts", "exchanges", "queues", "bindings")
# The fields that make up the name of a row in the plan.
_NAMING = ("vhost", "component", "user", "exchange", "name", "source", "destination", "routing_key")
# The settings of rabbitmq.conf that are compared, with RabbitMQ's own defaults.
_STOCK = {"default_vhost": "/", "net_ticktime": "60", "loopback_users.guest": "true", "load_definitions": "false"}
_STOCK |= {"cluster_formation.peer_discovery_backend": "rabbit_peer_discovery_classic_config"}
_STOCK |= {"cluster_partition_handling": "ignore", "quorum_queue.continuous_membership_reconciliation.enabled": "false"}
# Advice that is shown when such a setting changes.
_WHY = {
    "net_ticktime": "members with different values drop each other; keep it in rabbitmq.conf",
    "loopback_users.guest": "it decides whether guest may connect from other hosts",
    "default_vhost": "clients that name no virtual host go there, and so does the log exchange",
    "load_definitions": "name that file in RMQCLUSTER_DEFINITIONS",
    "cluster_formation.peer_discovery_backend": "new members are found through Redis",
}


@dataclass(frozen=True, slots=True)
class PlanItem:
    """One line of the plan."""

    when: str  # CONVERSION or CONSENT
    section: str
    # "create", "change" or "delete"; "check" if it stays but needs attention; "refuse" if it prevents the
    # adoption
    action: str
    name: str
    detail: str = ""


@dataclass(frozen=True, slots=True)
class Intended:
    """The settings, definitions, RabbitMQ version and plugins that the members will run with."""

    settings: Settings
    definitions: Definitions | None
    version: str | None
    plugins: Collection[str]
    conf_before: Mapping[str, str]  # rabbitmq.conf as the broker gets it until consent
    conf_after: Mapping[str, str]  # and after consent


def compare(found: ExistingCluster, intended: Intended) -> list[PlanItem]:
    """Return the plan: what changes or needs care between the cluster as it was `found` and as it is `intended`.

    Of rabbitmq.conf, only the settings in `_STOCK` are compared. Accounts and definitions that only the existing
    cluster has are not listed as differences, since they stay. The exception is `guest`.
    """
    wanted: Mapping[str, Any] = document(intended.settings, intended.definitions)
    return [
        *_members(found, intended),
        *(PlanItem(CONVERSION, *effect) for effect in adoption_effects.of_plugins(found, intended.plugins)),
        *_settings(found, intended),
        *_copies(found),
        *_accounts(found.definitions.get("users", ()), wanted["users"], intended.settings),
        *_topology(found.definitions, wanted),
        *_connections(found.definitions, wanted, intended.version),
        *(PlanItem(CONSENT, *effect) for effect in adoption_effects.of_import(found, wanted)),
        *_replicas(found.queues, intended.settings.policy.replicas),
    ]


def _members(cluster: ExistingCluster, intended: Intended) -> Iterator[PlanItem]:
    """Yield the items about the cluster's size, each member's name and version, and plugins that would be lost."""
    settings = intended.settings
    count = len(cluster.queues.members)
    if count != settings.policy.size:
        detail = f"is {settings.policy.size}, but the cluster has {count}: set it to {count}"
        yield PlanItem(CONVERSION, "size", "check", "RMQCLUSTER_SIZE", detail)
    for name in sorted(cluster.queues.members):
        node = cluster.nodes.get(name)
        if node is None:
            yield PlanItem(CONVERSION, "nodes", "check", name, "does not answer: start it before converting another")
            continue
        detail = f"keep this name (RABBITMQ_NODENAME), and its data in {node.directory}"
        yield PlanItem(CONVERSION, "nodes", "check", name, detail)
        if node.version != intended.version:
            changes_series = series(node.version) != series(intended.version)
            advice = "; convert on the same series, and upgrade after the adoption" if changes_series else ""
            yield PlanItem(CONVERSION, "version", "change", name, f"{node.version} -> {intended.version}{advice}")
    for plugin in sorted(
        {enabled for node in cluster.nodes.values() for enabled in node.plugins} - set(intended.plugins)
    ):
        yield PlanItem(CONVERSION, "plugins", "delete", plugin, "add it to enabled_plugins to keep it")


def _settings(cluster: ExistingCluster, intended: Intended) -> Iterator[PlanItem]:
    """Yield the settings that change when a member is converted, and those that change after consent."""
    for key, stock in sorted(_STOCK.items()):
        present_values = sorted({node.settings.get(key, stock) for node in cluster.nodes.values()})
        before, after = (conf.get(key, stock) for conf in (intended.conf_before, intended.conf_after))
        advice = f"; {_WHY[key]}" if key in _WHY else ""
        if present_values and present_values != [before]:
            yield PlanItem(CONVERSION, "settings", "change", key, f"{' or '.join(present_values)} -> {before}{advice}")
        if before != after:
            yield PlanItem(CONSENT, "settings", "change", key, f"{before} -> {after}, at each member's next restart")


def _copies(cluster: ExistingCluster) -> Iterator[PlanItem]:
    """Yield the queues that a member's restart interrupts, or whose replicas `wait --whole` cannot check."""
    for queue in sorted(cluster.queues.queues, key=lambda queue: queue.label):
        if queue.label in cluster.mirrored:
            detail = "synchronise it before each conversion (rabbitmqctl sync_queue); RabbitMQ 4 has no mirrors"
            yield PlanItem(CONVERSION, "mirrored_queues", "check", queue.label, detail)
        elif not queue.is_replicated:
            fate = "unavailable, with its transient messages lost," if queue.durable else "lost"
            detail = f"one copy: {fate} when {queue.leader} restarts"
            yield PlanItem(CONVERSION, "classic_queues", "check", queue.label, detail)
        elif len(queue.members) < 3:
            detail = f"unavailable while {' or '.join(sorted(queue.members))} restarts"
            yield PlanItem(CONVERSION, "replicas", "check", queue.label, detail)


def _accounts(existing: Collection[Row], wanted: Collection[Row], settings: Settings) -> Iterator[PlanItem]:
    """Yield the accounts that would be created or changed, and `guest`, which would be deleted."""
    existing_by_name = {row["name"]: row for row in existing}
    passwords = {account.name: account.password for account in settings.accounts}
    passwords[MONITOR_USER] = monitor_password(settings.cookie)
    if "guest" in existing_by_name:
        yield PlanItem(CONSENT, "accounts", "delete", "guest", "its clients are locked out")
    for row in wanted:
        name = row["name"]
        old = existing_by_name.get(row["name"])
        if old is None:
            yield PlanItem(CONSENT, "accounts", "create", name)
            continue
        password = passwords.get(name) or (Secret(str(row["password"])) if "password" in row else None)
        keeps_password = (
            has_password(old, password) if password else old.get("password_hash") == row.get("password_hash")
        )
        changes = [] if keeps_password else ["its password is replaced"]
        limits = {**(old.get("limits") or {}), **(row.get("limits") or {})}  # an import merges the limits
        changes += _changed(old, {"tags": row["tags"], "limits": limits})
        if changes:
            yield PlanItem(CONSENT, "accounts", "change", name, "; ".join(changes))


def _topology(existing: Row, wanted: Row) -> Iterator[PlanItem]:
    """Yield the rows other than accounts that the import would create or change."""
    for section in (*_DECLARED, *_REPLACED):
        existing_rows = {identity(section, row): row for row in existing.get(section, ())}
        for row in wanted.get(section, ()):
            name = " ".join(str(row[key]) for key in _NAMING if row.get(key))
            old = existing_rows.get(identity(section, row))
            if old is None:
                yield PlanItem(CONSENT, section, "create", name)
            elif section == "vhosts" and (changes := _changed(_metadata(old), _metadata(row))):
                yield PlanItem(CONSENT, section, "change", name, "; ".join(changes))
            elif section in _REPLACED and (changes := _changed(old, row)):
                # The value of a parameter may hold a password, as a shovel's does.
                detail = "its value is replaced" if "value" in row else "; ".join(changes)
                yield PlanItem(CONSENT, section, "change", name, detail)


def _connections(existing: Row, wanted: Row, version: str | None) -> Iterator[PlanItem]:
    """Yield the accounts whose connections RabbitMQ would close during the import."""
    for account, vhost in disconnections(version, existing, wanted):
        detail = "RabbitMQ closes them, because the account's permissions in this virtual host change"
        yield PlanItem(CONSENT, "connections", "delete", f"{vhost} {account}", detail)


def _metadata(vhost: Row) -> Row:
    """Return a vhost's description, tags and default queue type, with None for each that has its default.

    All three are compared, because RabbitMQ's own import resets those that a row leaves out (measured on 3.13.7).
    """
    fields = {**vhost, **(vhost.get("metadata") or {})}
    metadata = {key: fields.get(key) for key in ("description", "tags", "default_queue_type")}
    return {key: None if value in ("undefined", "classic") else value for key, value in metadata.items()}


def _changed(old: Row, new: Row) -> list[str]:
    """Describe each field of `new` that differs in `old`. All empty values count as equal."""
    differing = (key for key in new if (old.get(key) or None) != (new[key] or None))
    return [f"{key} {old.get(key)!r} -> {new[key]!r}" for key in differing]


def _replicas(report: facts.QueueReport, default: int) -> Iterator[PlanItem]:
    """Yield the quorum queues and streams that would get more replicas."""
    for queue in sorted(report.queues, key=lambda queue: queue.label):
        if queue.is_replicated and len(queue.members) < (wanted := facts.wanted(queue, report, default)):
            yield PlanItem(CONSENT, "replicas", "change", queue.label, f"{len(queue.members)} -> {wanted}")
