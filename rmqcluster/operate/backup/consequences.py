"""What applications would notice of a restore, beyond the rows that it adds; and what a backup cannot hold. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from rmqcluster.broker.admin.policy_effects import LowerLimit, PolicyName, lower_limits, other_changes, queue_limits
from rmqcluster.broker.argument_types import EXACT, is_ambiguous
from rmqcluster.broker.definitions.exchange_types import DELAYED, Routing, routing, sorts_destinations, unknown_plugins
from rmqcluster.broker.definitions.rows import essence, in_words
from rmqcluster.operate.backup import rings
from rmqcluster.operate.backup.contents import Inventory, QueueName, Row, WaitingMessages
from rmqcluster.operate.backup.differences import WRITTEN, Deviation, Effect
from rmqcluster.operate.backup.exact import RING

_RETAINING = "rabbitmq_mqtt"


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


@dataclass(frozen=True, slots=True)
class Consequence:
    kind: ConsequenceKind
    vhost: str
    text: str
    queues: tuple[str, ...] = ()  # those that it concerns
    asks: bool = False  # it may harm what runs now, so the operator has to agree


def not_saved(contents: Inventory) -> Iterator[Consequence]:
    """What a backup with these contents lacks, besides the queues' messages."""
    yield from _held_by_exchanges(contents.rows("exchanges"))
    for plugin in unknown_plugins(contents.enabled_plugins):
        yield Consequence(ConsequenceKind.HELD, "", f"whatever the plugin {plugin} stores is not in the backup")
    if _RETAINING in contents.enabled_plugins:
        yield Consequence(ConsequenceKind.HELD, "", "MQTT's retained messages are not in the backup")
    if contents.is_exact:
        return
    why = contents.why_inexact or "the members run an earlier rmqcluster"
    for section in ("exchanges", "queues", "bindings"):
        for row in filter(is_ambiguous, contents.rows(section)):
            text = f"the types of the arguments of the {in_words(section, row)} could not be read: {why}"
            yield Consequence(ConsequenceKind.TYPES, row.get("vhost", ""), text)
    for row in contents.rows("exchanges"):
        if _routing(row) is Routing.RING:
            text = f"the order of the ring of the {in_words('exchanges', row)} could not be read: {why}"
            yield Consequence(ConsequenceKind.RING, row.get("vhost", ""), text)


def new_limits(running: Inventory, deviations: Sequence[Deviation]) -> list[LowerLimit]:
    """Of the queues that exist, once the policies are restored."""
    return list(lower_limits(_queues(running), running.definitions, _policies(deviations), running.version))


def without_losses(
    running: Inventory, deviations: list[Deviation], backlogs: Mapping[QueueName, WaitingMessages]
) -> list[Deviation]:
    """With each policy refused that would drop the messages that wait now. Another may apply in its place."""
    while True:
        reasons: dict[PolicyName, str] = {}
        for limit in new_limits(running, deviations):
            if (backlog := backlogs.get((limit.vhost, limit.queue))) and limit.drops(*backlog):
                held = f"{limit.queue} has {backlog.messages} messages, and {limit.consequence}"
                reasons |= dict.fromkeys(limit.policies, f"{held}; empty the queue, then restore again")
        if not reasons:
            return deviations
        deviations = [_refused(deviation, reasons) for deviation in deviations]


def of_restore(
    saved: Inventory, running: Inventory, deviations: Sequence[Deviation], backlogs: Mapping[QueueName, WaitingMessages]
) -> list[Consequence]:
    return [
        *_of_policies(running, deviations, backlogs),
        *_of_types(saved, running, deviations),
        *_of_exchanges(saved, running, _written(deviations, "bindings")),
        *_held_by_exchanges(_written(deviations, "exchanges")),
        *_of_vhosts(running, deviations),
        *_of_shovels(running, _written(deviations, "parameters")),
    ]


def _written(deviations: Iterable[Deviation], section: str) -> list[Row]:
    return [deviation.row for deviation in deviations if deviation.effect in WRITTEN and deviation.section == section]


def _policies(deviations: Sequence[Deviation]) -> dict[str, list[Row]]:
    return {section: _written(deviations, section) for section in ("policies", "parameters")}


def _queues(running: Inventory) -> list[Row]:
    arguments = {(row.get("vhost"), row.get("name")): row.get("arguments") for row in running.rows("queues")}
    return [row | {"arguments": arguments.get((row["vhost"], row["name"]))} for row in running.queue_rows()]


def _of_policies(
    running: Inventory, deviations: Sequence[Deviation], backlogs: Mapping[QueueName, WaitingMessages]
) -> Iterator[Consequence]:
    alike = defaultdict(list)
    for limit in new_limits(running, deviations):
        backlog = backlogs.get((limit.vhost, limit.queue))
        may_have_messages = backlog is None or backlog.messages > 0
        alike[ConsequenceKind.LOSS, limit.vhost, limit.consequence, may_have_messages].append(limit.queue)
    changes = other_changes(_queues(running), running.definitions, _policies(deviations), running.version)
    for vhost, queue, change in changes:
        alike[ConsequenceKind.POLICY, vhost, change, False].append(queue)
    for (kind, vhost, text, asks), queues in alike.items():
        yield Consequence(kind, vhost, text, tuple(queues), asks)


def _refused(deviation: Deviation, reasons: Mapping[PolicyName, str]) -> Deviation:
    reason = reasons.get((deviation.section, deviation.row.get("vhost", ""), deviation.row.get("name", "")))
    is_policy = deviation.section == "policies" or deviation.row.get("component") == "operator_policy"
    return replace(deviation, effect=Effect.REFUSE, reason=reason) if reason and is_policy else deviation


def _routing(exchange: Row) -> Routing:
    return routing(str(exchange.get("type")), exchange.get("arguments") or {})


def _held_by_exchanges(exchanges: Iterable[Row]) -> Iterator[Consequence]:
    for row in exchanges:
        exchange, vhost = f"the {in_words('exchanges', row)} ({row.get('type')})", row.get("vhost", "")
        if row.get("type") == DELAYED or _routing(row) is Routing.HISTORY:
            yield Consequence(ConsequenceKind.HELD, vhost, f"the messages that {exchange} holds are not in the backup")
        elif _routing(row) is Routing.UNKNOWN:
            text = f"the type of {exchange} is unknown here; its messages and state, if any, are not in the backup"
            yield Consequence(ConsequenceKind.HELD, vhost, text)


def _of_types(saved: Inventory, running: Inventory, deviations: Sequence[Deviation]) -> Iterator[Consequence]:
    for section in ("exchanges", "queues", "bindings"):
        for row in _written(deviations, section):
            subject, is_binding = in_words(section, row), section == "bindings"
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
    grouped = defaultdict(list)
    for row in bindings:
        grouped[row.get("vhost"), row.get("source")].append(row)
    return grouped


def _of_exchanges(saved: Inventory, running: Inventory, bindings: Sequence[Row]) -> Iterator[Consequence]:
    added, present = _by_source(bindings), _by_source(running.rows("bindings"))
    exchanges = {(row.get("vhost"), row.get("name")): row for row in running.rows("exchanges")}
    is_sorted = all(sorts_destinations(side.version, None) for side in (saved, running))
    for row in saved.rows("exchanges"):
        name, vhost = (row.get("vhost"), row.get("name")), row.get("vhost", "")
        new, old, now = added[name], present[name], exchanges.get(name)
        kind, exchange, asks = _routing(now or row), in_words("exchanges", row), bool(new and old)
        queues = tuple(sorted({str(binding.get("destination")) for binding in (*new, *old)}))
        if kind is Routing.RING and len(queues) > 1:
            ring = (now or {}).get(RING) if old else []
            if RING in row and ring is not None and rings.after(ring, new) != row[RING]:
                text = f"keys of the {exchange} go to other queues than at the backup: its ring differs"
                text += "; to get the backup's, unbind them all and restore again" if old else ""
                yield Consequence(ConsequenceKind.RING, vhost, text, queues, asks)
            elif new and (RING not in row or not running.is_exact):
                text = f"keys of the {exchange} may go to other queues than before: the order of its ring is unknown"
                yield Consequence(ConsequenceKind.RING, vhost, text, queues, asks)
        elif kind is Routing.POSITION and new and len(queues) > 1 and (old or not is_sorted):
            text = f"keys of the {exchange} may go to other queues than before: it routes by the order of its bindings"
            yield Consequence(ConsequenceKind.ROUTING, vhost, text, queues, asks)
        elif kind is Routing.HISTORY and new and now:
            bound = tuple(sorted({str(binding.get("destination")) for binding in new}))
            text = f"the {exchange} sends its last messages to each queue that is bound, even if that has had them"
            yield Consequence(ConsequenceKind.ROUTING, vhost, text, bound)


def _of_vhosts(running: Inventory, deviations: Sequence[Deviation]) -> Iterator[Consequence]:
    def default(row: Row) -> str:
        return essence("vhosts", row)["default_queue_type"] or "classic"

    kinds: dict[str, dict[str, str]] = defaultdict(dict)
    for (vhost, name), queue in running.queues.items():
        kinds[vhost][name] = queue.kind
    defaults = {row.get("name"): default(row) for row in running.rows("vhosts")}
    for row in _written(deviations, "vhosts"):
        vhost, now = row.get("name", ""), defaults.get(row.get("name"))
        if now != default(row) and (queues := sorted(name for name, kind in kinds[vhost].items() if kind == now)):
            text = f"the default queue type becomes {default(row)}, so declaring a {now} queue without its type fails"
            yield Consequence(ConsequenceKind.QUEUE_TYPE, vhost, text, tuple(queues), asks=True)
    for row in _written(deviations, "queues"):
        kinds[row.get("vhost", "")][row.get("name", "")] = ""
    for vhost, limit in queue_limits(_written(deviations, "parameters")).items():
        if len(kinds[vhost]) >= limit:
            text = f"max-queues of {vhost} becomes {limit}, and it will have {len(kinds[vhost])}: no more can be made"
            yield Consequence(ConsequenceKind.QUEUE_LIMIT, vhost, text)


def _of_shovels(running: Inventory, parameters: Iterable[Row]) -> Iterator[Consequence]:
    for row in parameters:
        if row.get("component") == "shovel" and isinstance(row.get("value"), dict):
            vhost, queue = row.get("vhost", ""), row["value"].get("src-queue")
            queues = (queue,) if isinstance(queue, str) else ()
            text = f"the shovel {row.get('name')} starts at once, and takes the messages from its source"
            yield Consequence(
                ConsequenceKind.SHOVEL, vhost, text, queues, any((vhost, name) in running.queues for name in queues)
            )
