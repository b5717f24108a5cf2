"""Works out the side effects of a restore that applications would notice, and what a backup cannot hold.

Nothing here contacts a broker. `saved` is the backup's contents, `running` is the cluster's, and `deviations` are the
rows in which they differ (`differences.py`). Contents are *exact* if they have the AMQP types of arguments and the
*rings* of consistent-hash exchanges, which decide the queue for each routing key.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from rmqcluster.backups.model import rings
from rmqcluster.backups.model.contents import Inventory, QueueName, Row, WaitingMessages
from rmqcluster.backups.model.exact import RING
from rmqcluster.backups.restoring.differences import WRITTEN, Deviation, Effect
from rmqcluster.base.commands import with_names
from rmqcluster.broker.admin.policy_effects import (
    LowerLimit,
    PolicyName,
    as_classic,
    lower_limits,
    other_changes,
    queue_limits,
)
from rmqcluster.broker.argument_types import EXACT, is_ambiguous
from rmqcluster.broker.definitions.disconnections import disconnections
from rmqcluster.broker.definitions.exchange_types import DELAYED, Routing, routing, sorts_destinations, unknown_plugins
from rmqcluster.broker.definitions.rows import SECTIONS, essence, in_words

_RETAINING = "rabbitmq_mqtt"  # the plugin that stores retained messages


class ConsequenceKind(StrEnum):
    TYPES = "argument_types"
    RING = "ring"
    ROUTING = "routing"
    HELD = "held_by_plugin"
    LOSS = "lower_limit"
    POLICY = "policy"
    QUEUE_TYPE = "default_queue_type"
    QUEUE_LIMIT = "max_queues"
    SHOVEL = "shovel"
    FEDERATION = "federation"
    DISCONNECTION = "disconnection"


@dataclass(frozen=True, slots=True)
class Consequence:
    """A side effect of a restore, or a gap in a backup, that the operator is told about."""

    kind: ConsequenceKind
    vhost: str
    text: str
    queues: tuple[str, ...] = ()  # the queues that are affected
    asks: bool = False  # it may harm running applications, so the operator is asked first


def not_saved(contents: Inventory) -> Iterator[Consequence]:
    """Yield what a backup with these contents lacks, apart from the queues' messages."""
    yield from _held_by_exchanges(contents.rows("exchanges"))
    if not contents.enabled_plugins:  # The management plugin has answered, so the list cannot be empty.
        yield Consequence(ConsequenceKind.HELD, "", "the list of plugins is unknown; their data is not in the backup")
    for plugin in unknown_plugins(contents.enabled_plugins):
        yield Consequence(ConsequenceKind.HELD, "", f"whatever the plugin {plugin} stores is not in the backup")
    if _RETAINING in contents.enabled_plugins:
        yield Consequence(ConsequenceKind.HELD, "", "MQTT's retained messages are not in the backup")
    if contents.is_exact:
        return
    why = contents.why_inexact
    for section in ("exchanges", "queues", "bindings"):
        for row in filter(is_ambiguous, contents.rows(section)):
            text = f"the types of the arguments of the {in_words(section, row)} could not be read: {why}"
            yield Consequence(ConsequenceKind.TYPES, row.get("vhost", ""), text)
    for row in contents.rows("exchanges"):
        if _routing(row) is Routing.RING:
            text = f"the order of the ring of the {in_words('exchanges', row)} could not be read: {why}"
            yield Consequence(ConsequenceKind.RING, row.get("vhost", ""), text)


def new_limits(running: Inventory, deviations: Sequence[Deviation]) -> list[LowerLimit]:
    """Return the limits of existing queues that restoring the policies would lower.

    The definitions do not say whether a queue's client named its type, so where quorum is the default, each quorum
    queue is also judged as a classic one.
    """
    queues, restored = _queues(running), _policies(deviations)
    quorum_vhosts = {row.get("name") for row in running.rows("vhosts") if _default_type(row) == "quorum"}
    policies = [row for row in (*running.rows("policies"), *restored["policies"]) if row.get("vhost") in quorum_vhosts]
    queues += as_classic(queues, policies, running.version)
    limits = lower_limits(queues, running.definitions, restored, running.version)
    return list({(limit.vhost, limit.queue, limit.consequence): limit for limit in limits}.values())


def without_losses(
    running: Inventory, deviations: list[Deviation], backlogs: Mapping[QueueName, WaitingMessages]
) -> list[Deviation]:
    """Return the deviations, with every policy refused that would make a queue drop its waiting messages.

    Only the queues in `backlogs` are checked. The check is repeated, because another policy may apply in place of a
    refused one.
    """
    while True:
        reasons: dict[PolicyName, str] = {}
        for limit in new_limits(running, deviations):
            if (backlog := backlogs.get((limit.vhost, limit.queue))) and limit.drops(*backlog):
                problem = f"{limit.queue} has {backlog.messages} messages, and {limit.consequence}"
                reasons |= dict.fromkeys(limit.policies, f"{problem}; empty the queue, then restore again")
        if not reasons:
            return deviations
        deviations = [_refused(deviation, reasons) for deviation in deviations]


def of_restore(
    saved: Inventory, running: Inventory, deviations: Sequence[Deviation], backlogs: Mapping[QueueName, WaitingMessages]
) -> list[Consequence]:
    """Return the side effects of restoring these deviations, as far as this module knows of them."""
    return [
        *_of_policies(running, deviations, backlogs),
        *_of_types(saved, running, deviations),
        *_of_exchanges(saved, running, _written(deviations, "bindings")),
        *_held_by_exchanges(_written(deviations, "exchanges")),
        *_of_vhosts(running, deviations),
        *_of_permissions(running, deviations),
        *_of_shovels(running, _written(deviations, "parameters")),
        *_of_federation(saved, running),
    ]


def _written(deviations: Iterable[Deviation], section: str) -> list[Row]:
    """Return the rows of this section that the restore adds or overwrites."""
    return [deviation.row for deviation in deviations if deviation.effect in WRITTEN and deviation.section == section]


def _policies(deviations: Sequence[Deviation]) -> dict[str, list[Row]]:
    """Return the policies that the restore writes, and the parameters, among which are the operator policies."""
    return {section: _written(deviations, section) for section in ("policies", "parameters")}


def _queues(running: Inventory) -> list[Row]:
    """Return a row for each existing queue, with both its type and its arguments."""
    arguments = {(row.get("vhost"), row.get("name")): row.get("arguments") for row in running.rows("queues")}
    return [row | {"arguments": arguments.get((row["vhost"], row["name"]))} for row in running.queue_rows()]


def _of_policies(
    running: Inventory, deviations: Sequence[Deviation], backlogs: Mapping[QueueName, WaitingMessages]
) -> Iterator[Consequence]:
    """Yield what the restored policies change for existing queues. Queues with the same change share one entry."""
    queues_by_change = defaultdict(list)
    for limit in new_limits(running, deviations):
        backlog = backlogs.get((limit.vhost, limit.queue))
        may_have_messages = backlog is None or backlog.messages > 0
        queues_by_change[ConsequenceKind.LOSS, limit.vhost, limit.consequence, may_have_messages].append(limit.queue)
    changes = other_changes(_queues(running), running.definitions, _policies(deviations), running.version)
    for vhost, queue, change in changes:
        queues_by_change[ConsequenceKind.POLICY, vhost, change, False].append(queue)
    for (kind, vhost, text, asks), queues in queues_by_change.items():
        yield Consequence(kind, vhost, text, tuple(queues), asks)


def _refused(deviation: Deviation, reasons: Mapping[PolicyName, str]) -> Deviation:
    """Return the deviation as refused if it is a policy that has an entry in `reasons`, and otherwise unchanged."""
    reason = reasons.get((deviation.section, deviation.row.get("vhost", ""), deviation.row.get("name", "")))
    is_policy = deviation.section == "policies" or deviation.row.get("component") == "operator_policy"
    return replace(deviation, effect=Effect.REFUSE, reason=reason) if reason and is_policy else deviation


def _routing(exchange: Row) -> Routing:
    return routing(str(exchange.get("type")), exchange.get("arguments") or {})


def _held_by_exchanges(exchanges: Iterable[Row]) -> Iterator[Consequence]:
    """Yield a note for each exchange that holds, or may hold, messages or state that no backup has."""
    for row in exchanges:
        exchange = f"the {in_words('exchanges', row)} ({row.get('type')})"
        vhost = row.get("vhost", "")
        if row.get("type") == DELAYED or _routing(row) is Routing.HISTORY:
            yield Consequence(ConsequenceKind.HELD, vhost, f"the messages that {exchange} holds are not in the backup")
        elif _routing(row) is Routing.UNKNOWN:
            text = f"the type of {exchange} is unknown here; its messages and state, if any, are not in the backup"
            yield Consequence(ConsequenceKind.HELD, vhost, text)


def _of_types(saved: Inventory, running: Inventory, deviations: Sequence[Deviation]) -> Iterator[Consequence]:
    """Yield a note for each restored row whose arguments may not get their original AMQP types."""
    for section in ("exchanges", "queues", "bindings"):
        for row in _written(deviations, section):
            subject = in_words(section, row)
            is_binding = section == "bindings"
            values = (row.get("arguments") or {}).values()
            if not saved.is_exact and is_ambiguous(row):
                text = f"the backup lacks the types of the arguments of the {subject}, so a void, a decimal or bytes"
                text += f" may come back as another value; let the application {'bind' if is_binding else 'declare'} it"
            elif not saved.is_exact and is_binding and any(type(value) is int for value in values):
                text = f"the backup lacks the width of the numbers in the {subject}, so an unbind may miss it"
            elif EXACT in row and is_binding and not running.is_exact:
                text = f"the {subject} cannot get the types of its arguments here, so an unbind may miss it"
            else:
                continue
            yield Consequence(ConsequenceKind.TYPES, row.get("vhost", ""), text)


def _by_source(bindings: Iterable[Row]) -> Mapping[tuple[object, object], list[Row]]:
    """Group the bindings by vhost and source exchange."""
    grouped = defaultdict(list)
    for row in bindings:
        grouped[row.get("vhost"), row.get("source")].append(row)
    return grouped


def _of_exchanges(saved: Inventory, running: Inventory, bindings: Sequence[Row]) -> Iterator[Consequence]:
    """Yield how the routing of hashing and recent-history exchanges is affected when these bindings are restored."""
    added_by_source = _by_source(bindings)
    present_by_source = _by_source(running.rows("bindings"))
    running_exchanges = {(row.get("vhost"), row.get("name")): row for row in running.rows("exchanges")}
    is_sorted = all(sorts_destinations(side.version, None) for side in (saved, running))
    for row in saved.rows("exchanges"):
        key = (row.get("vhost"), row.get("name"))
        vhost = row.get("vhost", "")
        new_bindings = added_by_source[key]
        old_bindings = present_by_source[key]
        running_row = running_exchanges.get(key)
        exchange_routing = _routing(running_row or row)
        exchange = in_words("exchanges", row)
        asks = bool(new_bindings and old_bindings)
        queues = tuple(sorted({str(binding.get("destination")) for binding in (*new_bindings, *old_bindings)}))
        if exchange_routing is Routing.RING and len(queues) > 1:
            ring = (running_row or {}).get(RING) if old_bindings else []
            if RING in row and ring is not None and rings.after(ring, new_bindings) != row[RING]:
                text = f"keys of the {exchange} go to other queues than at the backup: its ring differs"
                text += "; to get the backup's, unbind them all and restore again" if old_bindings else ""
                yield Consequence(ConsequenceKind.RING, vhost, text, queues, asks)
            elif new_bindings and (RING not in row or not running.is_exact):
                text = f"keys of the {exchange} may go to other queues than before: the order of its ring is unknown"
                yield Consequence(ConsequenceKind.RING, vhost, text, queues, asks)
        elif (
            exchange_routing is Routing.POSITION
            and new_bindings
            and len(queues) > 1
            and (old_bindings or not is_sorted)
        ):
            text = f"keys of the {exchange} may go to other queues than before: it routes by the order of its bindings"
            yield Consequence(ConsequenceKind.ROUTING, vhost, text, queues, asks)
        elif exchange_routing is Routing.HISTORY and new_bindings and running_row:
            newly_bound = tuple(sorted({str(binding.get("destination")) for binding in new_bindings}))
            text = f"the {exchange} sends its last messages to each queue that is bound, even if that has had them"
            yield Consequence(ConsequenceKind.ROUTING, vhost, text, newly_bound)


def _default_type(vhost: Row) -> str:
    return essence("vhosts", vhost)["default_queue_type"] or "classic"


def _of_vhosts(running: Inventory, deviations: Sequence[Deviation]) -> Iterator[Consequence]:
    """Yield the declarations that would fail because a vhost's default queue type or max-queues is restored."""
    queue_types: dict[str, dict[str, str]] = defaultdict(dict)
    for (vhost, name), queue in running.queues.items():
        queue_types[vhost][name] = queue.kind
    defaults = {row.get("name"): _default_type(row) for row in running.rows("vhosts")}
    for row in _written(deviations, "vhosts"):
        vhost = row.get("name", "")
        present_default = defaults.get(row.get("name"))
        # Where quorum is the default, a declaration without a type gets that of the existing queue.
        if _default_type(row) not in (present_default, "quorum") and (
            queues := sorted(name for name, kind in queue_types[vhost].items() if kind == present_default)
        ):
            text = (
                f"the default queue type becomes {_default_type(row)}, "
                f"so declaring a {present_default} queue without its type fails"
            )
            yield Consequence(ConsequenceKind.QUEUE_TYPE, vhost, text, tuple(queues), asks=True)
    # The restored queues count towards max-queues too, whatever their type.
    for row in _written(deviations, "queues"):
        queue_types[row.get("vhost", "")][row.get("name", "")] = ""
    for vhost, limit in queue_limits(_written(deviations, "parameters")).items():
        if len(queue_types[vhost]) >= limit:
            text = (
                f"max-queues of {vhost} becomes {limit}, "
                f"and it will have {len(queue_types[vhost])}: no more can be made"
            )
            yield Consequence(ConsequenceKind.QUEUE_LIMIT, vhost, text)


def _of_permissions(running: Inventory, deviations: Sequence[Deviation]) -> Iterator[Consequence]:
    """Yield the accounts that RabbitMQ disconnects because their permissions are restored."""
    written = {section: _written(deviations, section) for section in SECTIONS}
    for disconnection in disconnections(running.version, running.definitions, written):
        yield Consequence(ConsequenceKind.DISCONNECTION, disconnection.vhost, str(disconnection), asks=True)


def _of_shovels(running: Inventory, parameters: Iterable[Row]) -> Iterator[Consequence]:
    """Yield a note for each restored shovel. The operator is asked first if its source queue already exists."""
    for row in parameters:
        if row.get("component") == "shovel" and isinstance(row.get("value"), dict):
            vhost = row.get("vhost", "")
            queue = row["value"].get("src-queue")
            queues = (queue,) if isinstance(queue, str) else ()
            text = f"the shovel {row.get('name')} starts, and takes the messages from its source"
            arguments = row["value"].get("src-consumer-args")
            offset = arguments.get("x-stream-offset", "next") if isinstance(arguments, dict) else "next"
            text += "" if offset == "next" else f". As at each of its starts, it reads the stream again from {offset}"
            yield Consequence(
                ConsequenceKind.SHOVEL, vhost, text, queues, any((vhost, name) in running.queues for name in queues)
            )


def _of_federation(saved: Inventory, running: Inventory) -> Iterator[Consequence]:
    """Yield what becomes of the upstream queues of another cluster's federated exchanges.

    They are named after that cluster. Its name is not restored, or a trial restore would take its messages away.
    """
    if saved.cluster_id == running.cluster_id or not any(map(_federates_exchanges, saved.rows("policies"))):
        return
    if not saved.cluster_name:
        text = (
            "the backup's cluster had no name, so its federation queues on the upstreams are named after its members. "
            "If it is gone for good, save the messages of those without a consumer and delete them, or they grow"
        )
    elif saved.cluster_name == running.cluster_name:
        text = (
            "this cluster has the name of the backup's, so its federation links consume from the same upstream queues. "
            "If that cluster still runs, each gets only some of the messages"
        )
    else:
        text = (
            "this cluster keeps its name, so it does not get the federated messages of the backup's cluster. "
            "If that cluster is gone for good, run on a member before the restore: "
            + with_names("rabbitmqctl set_cluster_name", saved.cluster_name)
        )
    yield Consequence(ConsequenceKind.FEDERATION, "", text)


def _federates_exchanges(policy: Row) -> bool:
    definition = policy.get("definition")
    keys = definition if isinstance(definition, dict) else {}
    has_upstream = "federation-upstream" in keys or "federation-upstream-set" in keys
    return has_upstream and policy.get("apply-to", "all") in ("all", "exchanges")
