"""Compares a backup (`saved`) with the cluster (`running`), to find what a restore would change in the brokers.

A restore adds and overwrites definitions but deletes none, and the running cluster keeps whatever identifies it. A
`target` tells what this cluster's RabbitMQ version and plugins support. Nothing here contacts a broker.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from rmqcluster.backups.model import rings
from rmqcluster.backups.model.contents import Inventory, Row
from rmqcluster.backups.model.references import Reference, all_defined, defined, is_built_in, needed
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.admin.policy_effects import queue_limits
from rmqcluster.broker.argument_types import EXACT, is_ambiguous
from rmqcluster.broker.definitions.deliveries import is_derived
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.exchange_types import DELAYED
from rmqcluster.broker.definitions.export import without_conversion, without_helpers
from rmqcluster.broker.definitions.hashing import with_repaired_algorithm
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.broker.definitions.rows import SECTIONS, essence, label, tags
from rmqcluster.broker.definitions.support import Target
from rmqcluster.broker.definitions.task_rows import is_task_row

# The global parameters that describe one particular cluster, and are never restored.
_OF_THE_CLUSTER = ("cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value")
_IMMUTABLE = ("queues", "exchanges")  # an import cannot change an existing one
_FEATURE = {"parameters": "component", "exchanges": "type"}  # by section: the field whose value may need a plugin
_UPSTREAM = "federation-upstream"
_FEDERATING = (_UPSTREAM, "federation-upstream-set")  # both the components of parameters, and the keys of policies


class Effect(StrEnum):
    """What a restore does with a row of the backup."""

    ADD = "add"
    OVERWRITE = "overwrite"
    KEEP = "keep"  # the running cluster's settings define it, and they win
    CONFLICT = "conflict"  # it exists with other properties, which only deleting it could change
    SKIP = "skip"  # it needs something that will not exist, or only RabbitMQ may give its name
    REFUSE = "refuse"  # RabbitMQ would not import it, or it would do harm


WRITTEN = (Effect.ADD, Effect.OVERWRITE)


@dataclass(frozen=True, slots=True)
class Deviation:
    """A row of the backup that the cluster lacks, or has in another form."""

    effect: Effect
    section: str
    row: Row = field(repr=False)  # it may hold a password hash, or a URI with a password
    reason: str = ""  # why it is skipped or refused; for a row that is written, why some keys were dropped
    plugin: str | None = None  # the missing plugin, if that is the reason

    @property
    def is_refused(self) -> bool:
        """Whether the row is refused, either entirely or in some of its keys."""
        return bool(self.reason) and self.effect is not Effect.SKIP

    @property
    def label(self) -> str:
        return label(self.section, self.row)


@dataclass(frozen=True, slots=True)
class NewReplica:
    """A replica that a queue of the type `kind` should get on `node`."""

    vhost: str
    name: str
    kind: str
    node: str


def deviations(saved: Inventory, running: Inventory, plugins: Collection[str] | None = None) -> list[Deviation]:
    """Return the rows of the backup that the cluster lacks or has in another form, in an order fit for import.

    `plugins` are the cluster's running plugins, or None if they are unknown.
    """
    target = Target(running.version, plugins)
    present = all_defined(running)
    refused: set[Reference | None] = set()
    saved = replace(saved, definitions=without_conversion(without_helpers(saved.definitions)))
    planned, limits = _raising_first(list(_differing(saved, running, target)), running)
    queue_counts = Counter(vhost for vhost, _ in running.queues)
    result = []
    for candidate in planned:
        deviation = (
            _with_references_checked(candidate, present, refused, target) if candidate.effect in WRITTEN else candidate
        )
        if deviation.effect is Effect.ADD and (reason := _impossible(deviation, running, queue_counts, limits)):
            deviation = replace(deviation, effect=Effect.REFUSE, reason=reason)
        if (deviation.effect, deviation.section) == (Effect.ADD, "queues"):
            queue_counts[deviation.row.get("vhost", "")] += 1
        if deviation.effect in (Effect.ADD, Effect.REFUSE):
            # Later rows may refer to this one.
            (present if deviation.effect is Effect.ADD else refused).add(defined(deviation.section, deviation.row))
        result.append(deviation)
    return result


def _raising_first(planned: list[Deviation], running: Inventory) -> tuple[list[Deviation], dict[str, float]]:
    """Move the parameters that raise a vhost's max-queues to the front, so that they make room for the queues.

    Other parameters stay after the queues. Returns the new order, and each vhost's limit at the time when the queues
    are imported.
    """
    limits = queue_limits(running.rows("parameters"))
    raising = list[Deviation]()
    others = list[Deviation]()
    for deviation in planned:
        restored_limits = queue_limits([deviation.row] if deviation.effect is Effect.OVERWRITE else [])
        raised_limits = {
            vhost: limit for vhost, limit in restored_limits.items() if limit > limits.get(vhost, math.inf)
        }
        limits |= raised_limits
        (raising if raised_limits else others).append(deviation)
    return [*raising, *others], limits


def _impossible(
    deviation: Deviation, running: Inventory, queue_counts: Mapping[str, int], limits: Mapping[str, float]
) -> str:
    """Return the reason why this cluster cannot add the row as it is, or "" if it can."""
    row = deviation.row
    vhost = deviation.row.get("vhost", "")
    exchange_types = running.exchange_types
    if deviation.section == "queues" and queue_counts[vhost] >= limits.get(vhost, math.inf):
        return f"the vhost's max-queues is {limits[vhost]}; raise it, then restore again"
    if deviation.section == "exchanges" and exchange_types is not None:
        delayed_types = [(row.get("arguments") or {}).get("x-delayed-type")] if row.get("type") == DELAYED else []
        for exchange_type in (row.get("type"), *delayed_types):
            if str(exchange_type) not in exchange_types:
                return f"this cluster has no exchange type {exchange_type}; enable its plugin on all members"
    if EXACT in row and is_ambiguous(row) and not running.is_exact:
        return f"its arguments have types that only RabbitMQ's own tools can write: {running.why_inexact}"
    return ""


def movers(planned: Iterable[Deviation], running: Inventory) -> list[Deviation]:
    """Return the written rows that start a shovel or a federation link.

    A policy starts a link only where an upstream exists already. Elsewhere the upstream does.
    """
    federated_vhosts = {row.get("vhost") for row in running.rows("parameters") if row.get("component") == _UPSTREAM}

    def is_mover(section: str, row: Row) -> bool:
        if section == "policies" and row.get("vhost") in federated_vhosts and isinstance(row.get("definition"), dict):
            return any(key in row["definition"] for key in _FEDERATING)
        return section == "parameters" and row.get("component") in ("shovel", *_FEDERATING)

    return [change for change in planned if change.effect in WRITTEN and is_mover(change.section, change.row)]


def without_movers(planned: list[Deviation], running: Inventory, reason: str) -> list[Deviation]:
    """Return the deviations with every row skipped that would start a shovel or a federation link."""
    skipped = movers(planned, running)
    return [replace(change, effect=Effect.SKIP, reason=reason) if change in skipped else change for change in planned]


def surplus(saved: Inventory, running: Inventory) -> list[tuple[str, Row]]:
    """Return the sections and rows that have to go, in that order, before an import can make the cluster a mirror.

    Those are the rows that the backup lacks, the queues and exchanges that it has in another form, and all shovels
    and federation upstreams. The configured accounts stay, and so does all that a restore leaves alone.
    """
    conflicts = (each for each in deviations(saved, running) if each.effect is Effect.CONFLICT)
    unwanted = {(each.section, identity(each.section, each.row)) for each in conflicts}
    accounts = _configured_accounts(running)
    found = []
    for section in reversed(SECTIONS):
        wanted = {identity(section, row) for row in saved.rows(section)}
        for row in _restorable(running, section):
            is_mover = section == "parameters" and row.get("component") in ("shovel", *_FEDERATING)
            is_unwanted = (key := identity(section, row)) not in wanted or (section, key) in unwanted or is_mover
            is_kept = _is_configured(section, row, accounts) and section != "topic_permissions"
            if is_unwanted and not is_kept:
                found.append((section, row))
    return found


def _configured_accounts(running: Inventory) -> frozenset[str]:
    return running.accounts | {MONITOR_USER} | {row["name"] for row in running.rows("users") if TAG in tags(row)}


def needs_refused(lacking: Reference) -> str:
    """Return the reason for refusing a row that refers to `lacking`, which has itself been refused."""
    return f"the {lacking} is refused"


def _differing(saved: Inventory, running: Inventory, target: Target) -> Iterator[Deviation]:
    """Yield a deviation for each row that differs, judged without regard to the rows that it refers to."""
    configured_accounts = _configured_accounts(running)
    made = running.parameter(PARAMETER).get("made")
    # Provisioning lists what it has made as [kind, vhost, name]. Any policymaker could have changed that list.
    entries = made if isinstance(made, list) else []
    provisioned_vhosts = {entry[1] for entry in entries if isinstance(entry, list) and entry[1:]}

    def key(section: str, row: Row) -> tuple[str, str | None]:
        """Return the row's identity. Bindings whose arguments differ only in their types are different bindings."""
        has_types = section == "bindings" and saved.is_exact and running.is_exact
        return identity(section, row), row.get(EXACT) if has_types else None

    for section in SECTIONS:
        running_rows = {key(section, row): row for row in running.rows(section)}
        for row in _restorable(saved, section):
            running_row = running_rows.get(key(section, row))
            refusal = foreseen(section, row, target)
            importable_row = refusal.rest if refusal and refusal.rest else row
            acceptable_forms = (_essence(section, form, saved) for form in (row, importable_row))
            if running_row is not None and _essence(section, running_row, running) in acceptable_forms:
                continue
            if _is_configured(section, row, configured_accounts):
                # A configured account may still get a permission that it lacks, where provisioning sets none.
                may_add = running_row is None and section != "users"
                may_add = may_add and (section == "topic_permissions" or row.get("vhost") not in provisioned_vhosts)
                effect = Effect.ADD if may_add else Effect.KEEP
            elif running_row is None:
                effect = Effect.ADD
            else:
                effect = Effect.CONFLICT if section in _IMMUTABLE else Effect.OVERWRITE
            if refusal and effect in WRITTEN:
                effect = effect if refusal.rest else Effect.REFUSE
                yield Deviation(effect, section, importable_row, refusal.reason, refusal.plugin)
            else:
                yield Deviation(effect, section, row)


def _with_references_checked(
    deviation: Deviation, present: set[Reference | None], refused: set[Reference | None], target: Target
) -> Deviation:
    """Return the deviation as skipped or refused if its row cannot be written when its turn comes.

    `present` is what will exist by then, and `refused` is what has been refused before.
    """
    section = deviation.section
    row = deviation.row
    if (own_reference := defined(section, row)) and own_reference.is_reserved:
        return replace(deviation, effect=Effect.SKIP, reason="only RabbitMQ can give a name that begins with amq.")
    lacking = next((reference for reference in needed(section, row) if reference not in present), None)
    if lacking is not None and lacking in refused:
        return replace(deviation, effect=Effect.REFUSE, reason=needs_refused(lacking))
    if lacking is not None:
        return replace(deviation, effect=Effect.SKIP, reason=_absent(lacking))
    if section == "topic_permissions" and target.is_at_least("4.3.2"):
        exchange = Reference("exchange", row.get("vhost", ""), row.get("exchange", ""))
        if exchange not in present and not is_built_in(exchange):
            # This is refused rather than skipped, so that the operator has to agree: a user without a topic
            # permission may use every routing key.
            reason = f"RabbitMQ {target.version} wants the {exchange} first; until then the user may use any topic"
            return replace(deviation, effect=Effect.REFUSE, reason=reason)
    return deviation


def _absent(lacking: Reference) -> str:
    """Return the reason for skipping a row that refers to something which will not exist."""
    if not lacking.is_reserved:
        return f"neither the backup nor the cluster has the {lacking}; create it, then restore again"
    if lacking.kind == "queue":
        return "their queue is skipped"
    return "RabbitMQ has not created their exchange; enable its plugin or restart, then restore again"


def missing_replicas(saved: Inventory, running: Inventory) -> list[NewReplica]:
    """Return the replicas to add to existing queues that have fewer than they had at the time of the backup.

    Each goes to the member with the fewest replicas, as long as there are members that have none of that queue. A queue
    whose type has changed since the backup gets none.
    """
    replica_counts = Counter(node for queue in running.queues.values() for node in queue.members)
    replicas = []
    for name, saved_queue in sorted(saved.queues.items()):
        running_queue = running.queues.get(name)
        if running_queue is None or running_queue.kind != saved_queue.kind or not running_queue.members:
            continue
        candidates = sorted(
            running.nodes.keys() - set(running_queue.members), key=lambda node: (replica_counts[node], node)
        )
        for node in candidates[: max(0, len(saved_queue.members) - len(running_queue.members))]:
            replica_counts[node] += 1
            replicas.append(NewReplica(*name, running_queue.kind, node))
    return replicas


def _is_configured(section: str, row: Row, accounts: frozenset[str]) -> bool:
    """Tell whether the row is rmqcluster's own operator policy, one of these accounts, or a permission of one."""
    if section == "parameters":
        return (row.get("component"), row.get("name")) == ("operator_policy", PARAMETER)
    return row.get("name" if section == "users" else "user") in accounts


def _restorable(saved: Inventory, section: str) -> Iterator[Row]:
    """Yield the backup's rows of this section that may be restored, in the form in which they are imported.

    This leaves out the `amq.` exchanges, the global parameters that describe the saved cluster, rmqcluster's own policy
    and global parameters (named after PARAMETER), the other rows that it derives, and transient queues with
    their bindings.
    """
    durable_queues = {(row.get("vhost"), row.get("name")) for row in saved.rows("queues") if row.get("durable")}
    for row in rings.in_order(saved) if section == "bindings" else saved.rows(section):
        name = str(row.get("name"))
        if is_derived(section, row) or is_task_row(section, row):
            continue
        if section == "users":
            # Drop our tag: unless the settings define this account, the operator manages it from now on.
            yield {**with_repaired_algorithm(row), "tags": sorted(tags(row) - {TAG})}
        elif section == "queues":
            yield from [_typed(row, saved)] if row.get("durable") else []
        elif section == "bindings" and row.get("destination_type") == "queue":
            yield from [row] if (row.get("vhost"), row.get("destination")) in durable_queues else []
        elif section == "exchanges":
            yield from [] if name.startswith("amq.") else [row]
        elif section == "global_parameters":
            yield from [] if name.startswith(PARAMETER) or name in _OF_THE_CLUSTER else [row]
        elif (section, name) != ("policies", PARAMETER):
            yield row


def _typed(row: Row, inventory: Inventory) -> Row:
    """Return a queue's row with `x-queue-type` set to the type that the queue has in the inventory.

    Without that argument, an import would give the queue the present default type instead.
    """
    queue = inventory.queues.get((row.get("vhost", ""), row.get("name", "")))
    return {**row, "arguments": {"x-queue-type": queue.kind, **(row.get("arguments") or {})}} if queue else row


def _essence(section: str, row: Row, inventory: Inventory) -> dict[str, Any]:
    """Return the fields by which two rows are compared. For a queue, they include its type."""
    return essence(section, _typed(row, inventory) if section == "queues" else row)


@dataclass(frozen=True, slots=True)
class RowRefusal:
    """The reason why RabbitMQ would refuse a row, and what can be imported instead."""

    reason: str
    # The row without the refused keys, if anything is left: a policy that mirrors may also dead-letter.
    rest: Row | None = None
    plugin: str | None = None  # the missing plugin, if that is the cause


def foreseen(section: str, row: Row, target: Target) -> RowRefusal | None:
    """Return the refusal that importing this row into `target` would meet, or None if none is foreseen."""
    if section in _FEATURE and (plugin := target.lacks(row.get(_FEATURE[section]))):
        return RowRefusal(_needs(row[_FEATURE[section]], plugin), plugin=plugin)
    if section == "queues" and (keys := target.refused_arguments(row.get("arguments") or {})):
        return RowRefusal(_refuses(target, keys), {**row, "arguments": _without(row["arguments"], keys)})
    if section == "policies":
        return _of_policy(row, target)
    if row.get("component") == "operator_policy" and isinstance(row.get("value"), dict):
        refusal = _of_policy(row["value"], target)
        return refusal and RowRefusal(refusal.reason, refusal.rest and {**row, "value": refusal.rest})
    return None


def _of_policy(policy: Row, target: Target) -> RowRefusal | None:
    """Return the refusal for a policy that has keys which the target does not support, or None."""
    definition = policy.get("definition")
    if not isinstance(definition, dict) or not (keys := target.refused_keys(definition)):
        return None
    plugins = {key: plugin for key in keys if (plugin := target.lacks(key))}
    reasons = [_needs(key, plugin) for key, plugin in plugins.items()]
    if unsupported_keys := [key for key in keys if key not in plugins]:
        reasons.append(_refuses(target, unsupported_keys))
    kept_definition = _without(definition, keys)
    rest = {**policy, "definition": kept_definition} if kept_definition else None
    return RowRefusal("; ".join(reasons), rest, next(iter(plugins.values()), None))


def _needs(feature: str, plugin: str) -> str:
    return f"{feature} needs {plugin} in enabled_plugins on all members"


def _refuses(target: Target, keys: list[str]) -> str:
    return f"RabbitMQ {target.version} refuses {', '.join(sorted(keys))}"


def _without(mapping: Mapping[str, Any], keys: list[str]) -> Row:
    return {key: value for key, value in mapping.items() if key not in keys}
