"""What a restore would change in the brokers: the backup against the running cluster. Pure.

Nothing is ever deleted, and what identifies the running cluster stays its own.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.admin.policy_effects import queue_limits
from rmqcluster.broker.argument_types import EXACT, is_ambiguous
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.definitions.exchange_types import DELAYED
from rmqcluster.broker.definitions.export import without_conversion, without_helpers
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.broker.definitions.rows import SECTIONS, essence, label, tags
from rmqcluster.broker.definitions.support import Target
from rmqcluster.operate.backup import rings
from rmqcluster.operate.backup.contents import Inventory, Row
from rmqcluster.operate.backup.references import Reference, all_defined, defined, is_built_in, needed

_OF_THE_CLUSTER = ("cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash")
_IMMUTABLE = ("queues", "exchanges")
_FEATURE = {"parameters": "component", "exchanges": "type"}


class Effect(StrEnum):
    ADD = "add"
    OVERWRITE = "overwrite"
    KEEP = "keep"  # configured by the running cluster's settings
    CONFLICT = "conflict"  # it exists with other properties, which only deleting it could change
    SKIP = "skip"  # it needs something that neither the cluster has nor the backup can give
    REFUSE = "refuse"  # RabbitMQ does not import it, or it would do harm


WRITTEN = (Effect.ADD, Effect.OVERWRITE)


@dataclass(frozen=True, slots=True)
class Deviation:
    """One row of the backup that the cluster does not have as it is."""

    effect: Effect
    section: str
    row: Row = field(repr=False)  # it may hold a password hash, or a URI with a password
    reason: str = ""  # why it is skipped or refused; of a row that is written, why it has lost some keys
    plugin: str | None = None  # whose absence is the reason

    @property
    def is_refused(self) -> bool:
        """As a whole, or in part."""
        return bool(self.reason) and self.effect is not Effect.SKIP

    @property
    def label(self) -> str:
        return label(self.section, self.row)


@dataclass(frozen=True, slots=True)
class NewReplica:
    vhost: str
    name: str
    kind: str
    node: str


def deviations(saved: Inventory, running: Inventory, plugins: Collection[str] | None = None) -> list[Deviation]:
    """In the order in which they can be imported. `plugins` are those that run, if that is known."""
    target, present = Target(running.version, plugins), all_defined(running)
    refused: set[Reference | None] = set()
    saved = replace(saved, definitions=without_conversion(without_helpers(saved.definitions)))
    planned, limits = _raising_first(list(_differing(saved, running, target)), running)
    queues = Counter(vhost for vhost, _ in running.queues)
    found = []
    for differing in planned:
        deviation = _given(differing, present, refused, target) if differing.effect in WRITTEN else differing
        if deviation.effect is Effect.ADD and (reason := _impossible(deviation, running, queues, limits)):
            deviation = replace(deviation, effect=Effect.REFUSE, reason=reason)
        if (deviation.effect, deviation.section) == (Effect.ADD, "queues"):
            queues[deviation.row.get("vhost", "")] += 1
        if deviation.effect in (Effect.ADD, Effect.REFUSE):
            (present if deviation.effect is Effect.ADD else refused).add(defined(deviation.section, deviation.row))
        found.append(deviation)
    return found


def _raising_first(planned: list[Deviation], running: Inventory) -> tuple[list[Deviation], dict[str, float]]:
    """Parameters come last, but for those that make room for queues. Also returns the limits that queues then meet."""
    limits = queue_limits(running.rows("parameters"))
    first, others = list[Deviation](), list[Deviation]()
    for deviation in planned:
        restored = queue_limits([deviation.row] if deviation.effect is Effect.OVERWRITE else [])
        raised = {vhost: limit for vhost, limit in restored.items() if limit > limits.get(vhost, math.inf)}
        limits |= raised
        (first if raised else others).append(deviation)
    return [*first, *others], limits


def _impossible(added: Deviation, running: Inventory, queues: Mapping[str, int], limits: Mapping[str, float]) -> str:
    """Why this cluster cannot take the row as it is; "" if it can."""
    row, vhost, types = added.row, added.row.get("vhost", ""), running.exchange_types
    if added.section == "queues" and queues[vhost] >= limits.get(vhost, math.inf):
        return f"the vhost's max-queues is {limits[vhost]}; raise it, then restore again"
    if added.section == "exchanges" and types is not None:
        routes_like = [(row.get("arguments") or {}).get("x-delayed-type")] if row.get("type") == DELAYED else []
        for kind in (row.get("type"), *routes_like):
            if str(kind) not in types:
                return f"this cluster has no exchange type {kind}; enable its plugin on all members"
    if EXACT in row and is_ambiguous(row) and not running.is_exact:
        why = running.why_inexact or "the members run an earlier rmqcluster"
        return f"its arguments have types that only RabbitMQ's own tools can write: {why}"
    return ""


def needs_refused(lacking: Reference) -> str:
    return f"the {lacking} is refused"


def _differing(saved: Inventory, running: Inventory, target: Target) -> Iterator[Deviation]:
    configured = running.accounts | {MONITOR_USER}
    configured |= {row["name"] for row in running.rows("users") if TAG in tags(row)}
    made = running.parameter(PARAMETER).get("made")
    provisioned = {one[1] for one in made if isinstance(one, list) and one[1:]} if isinstance(made, list) else set()

    def key(section: str, row: Row) -> tuple[str, str | None]:
        """Bindings whose arguments differ only in their types are different bindings."""
        has_types = section == "bindings" and saved.is_exact and running.is_exact
        return identity(section, row), row.get(EXACT) if has_types else None

    for section in SECTIONS:
        there = {key(section, row): row for row in running.rows(section)}
        for row in _restorable(saved, section):
            now, refusal = there.get(key(section, row)), foreseen(section, row, target)
            rest = refusal.rest if refusal and refusal.rest else row
            as_good = (_essence(section, form, saved) for form in (row, rest))
            if now is not None and _essence(section, now, running) in as_good:
                continue
            if _is_configured(section, row, configured):
                is_free = now is None and section != "users"
                is_free = is_free and (section == "topic_permissions" or row.get("vhost") not in provisioned)
                effect = Effect.ADD if is_free else Effect.KEEP
            elif now is None:
                effect = Effect.ADD
            else:
                effect = Effect.CONFLICT if section in _IMMUTABLE else Effect.OVERWRITE
            if refusal and effect in WRITTEN:
                effect = effect if refusal.rest else Effect.REFUSE
                yield Deviation(effect, section, rest, refusal.reason, refusal.plugin)
            else:
                yield Deviation(effect, section, row)


def _given(
    deviation: Deviation, present: set[Reference | None], refused: set[Reference | None], target: Target
) -> Deviation:
    """What becomes of a row that is to be written, given what exists when its turn comes."""
    section, row = deviation.section, deviation.row
    if (own := defined(section, row)) and own.is_reserved:
        return replace(deviation, effect=Effect.SKIP, reason="only RabbitMQ can give a name that begins with amq.")
    lacking = next((reference for reference in needed(section, row) if reference not in present), None)
    if lacking is not None and lacking in refused:
        return replace(deviation, effect=Effect.REFUSE, reason=needs_refused(lacking))
    if lacking is not None:
        return replace(deviation, effect=Effect.SKIP, reason=_absent(lacking))
    if section == "topic_permissions" and target.is_at_least("4.3.2"):
        exchange = Reference("exchange", row.get("vhost", ""), row.get("exchange", ""))
        if exchange not in present and not is_built_in(exchange):
            # Not skipped without consent: a user who has no topic permission may use every routing key.
            reason = f"RabbitMQ {target.version} wants the {exchange} first; until then the user may use any topic"
            return replace(deviation, effect=Effect.REFUSE, reason=reason)
    return deviation


def _absent(lacking: Reference) -> str:
    if not lacking.is_reserved:
        return f"neither the backup nor the cluster has the {lacking}; create it, then restore again"
    if lacking.kind == "queue":
        return "their queue is skipped"
    return "RabbitMQ has not created their exchange; enable its plugin or restart, then restore again"


def missing_replicas(saved: Inventory, running: Inventory) -> list[NewReplica]:
    """For queues that exist and have fewer than they had, as far as there are members."""
    load = Counter(node for one in running.queues.values() for node in one.members)
    found = []
    for name, before in sorted(saved.queues.items()):
        now = running.queues.get(name)
        if now is None or now.kind != before.kind or not now.members:
            continue
        free = sorted(running.nodes.keys() - set(now.members), key=lambda node: (load[node], node))
        for node in free[: max(0, len(before.members) - len(now.members))]:
            load[node] += 1
            found.append(NewReplica(*name, now.kind, node))
    return found


def _is_configured(section: str, row: Row, accounts: frozenset[str]) -> bool:
    if section == "parameters":
        return (row.get("component"), row.get("name")) == ("operator_policy", PARAMETER)
    return row.get("name" if section == "users" else "user") in accounts


def _restorable(saved: Inventory, section: str) -> Iterator[Row]:
    """Without what belongs to that cluster or its version, and without queues that would not outlive a restart."""
    lasting = {(row.get("vhost"), row.get("name")) for row in saved.rows("queues") if row.get("durable")}
    for row in rings.in_order(saved) if section == "bindings" else saved.rows(section):
        name = str(row.get("name"))
        if section == "users":  # unless the settings define it, it is the operator's from now on
            yield {**row, "tags": sorted(tags(row) - {TAG})}
        elif section == "queues":
            yield from [_typed(row, saved)] if row.get("durable") else []
        elif section == "bindings" and row.get("destination_type") == "queue":
            yield from [row] if (row.get("vhost"), row.get("destination")) in lasting else []
        elif section == "exchanges":
            yield from [] if name.startswith("amq.") else [row]
        elif section == "global_parameters":
            yield from [] if name.startswith(PARAMETER) or name in _OF_THE_CLUSTER else [row]
        elif (section, name) != ("policies", PARAMETER):
            yield row


def _typed(row: Row, of: Inventory) -> Row:
    """A queue without `x-queue-type` would get the type that is the default now, not the one that it had."""
    known = of.queues.get((row.get("vhost", ""), row.get("name", "")))
    return {**row, "arguments": {"x-queue-type": known.kind, **(row.get("arguments") or {})}} if known else row


def _essence(section: str, row: Row, of: Inventory) -> dict[str, Any]:
    return essence(section, _typed(row, of) if section == "queues" else row)


@dataclass(frozen=True, slots=True)
class RowRefusal:
    reason: str
    rest: Row | None = None  # a policy that mirrors may also dead-letter, so it loses only the refused keys
    plugin: str | None = None  # whose absence is the cause


def foreseen(section: str, row: Row, target: Target) -> RowRefusal | None:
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
    definition = policy.get("definition")
    if not isinstance(definition, dict) or not (keys := target.refused_keys(definition)):
        return None
    plugins = {key: plugin for key in keys if (plugin := target.lacks(key))}
    reasons = [_needs(key, plugin) for key, plugin in plugins.items()]
    if of_version := [key for key in keys if key not in plugins]:
        reasons.append(_refuses(target, of_version))
    kept = _without(definition, keys)
    rest = {**policy, "definition": kept} if kept else None
    return RowRefusal("; ".join(reasons), rest, next(iter(plugins.values()), None))


def _needs(feature: str, plugin: str) -> str:
    return f"{feature} needs {plugin} in enabled_plugins on all members"


def _refuses(target: Target, keys: list[str]) -> str:
    return f"RabbitMQ {target.version} refuses {', '.join(sorted(keys))}"


def _without(given: Mapping[str, Any], keys: list[str]) -> Row:
    return {key: value for key, value in given.items() if key not in keys}
