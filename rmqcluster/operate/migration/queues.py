"""What becomes of each queue of one vhost of the source, and of the policies there. Pure."""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache

from rmqcluster.base.commands import Command
from rmqcluster.broker.definitions import translation
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.policy_resolver import merged
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.broker.definitions.support import Target
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.helpers import PREFIX
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.conversion import queues as conversion_queues
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.migration.binding_types import BindingTypes, has_lossy_value
from rmqcluster.operate.migration.plan import MigratedQueue, Sections
from rmqcluster.operate.migration.policies import SourcePolicies
from rmqcluster.operate.migration.source import SourceFacts
from rmqcluster.operate.migration.topology import Topology
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE, ForwardedQueue
from rmqcluster.operate.transfer.limits import DEFAULT_DELIVERY_LIMIT, drop_limits

STREAM, OPERATOR_POLICY = "stream", "operator_policy"
_FEEDS_MAX = 50  # more would swell the journal, and count as all


@dataclass(frozen=True, slots=True)
class TargetFacts:
    """Of this cluster."""

    cluster: ConversionFacts
    definitions: Sections
    exchange_types: Sequence[str]
    plugins: Sequence[str] | None = None


def why_not_copied(queue: Row, version: str) -> str:
    """Its clients declare such a queue again, and nothing would ever delete a copy. "" for any other."""
    if queue.get("exclusive") or queue.get("auto_delete"):
        return "exclusive" if queue.get("exclusive") else "auto-delete"
    if queue["name"].startswith(("amq.", PREFIX)) or "x-internal-purpose" in queue["arguments"]:
        return "named by RabbitMQ or a plugin"
    return "" if queue.get("durable") or is_older(version, "4.3.0") else "transient, which RabbitMQ 4.3 refuses"


class VhostQueues:
    """`default` is the vhost's default queue type here. The facts have only this vhost."""

    def __init__(self, vhost: str, default: str, source: SourceFacts, target: TargetFacts, types: BindingTypes) -> None:
        self._vhost, self._default, self._source, self._mark = vhost, default, source, target.cluster.mark
        self._target = Target(target.cluster.version, target.plugins)
        self._here = {row["name"]: row for row in target.definitions["queues"]}
        self.stays_classic: list[Concern] = []
        self.left_out: list[Concern] = []
        self.caveats: list[Concern] = []
        self.clashes: list[Concern] = []
        self._rows = dict(self._copied())
        own = self._here.keys() - self._rows.keys()
        self._own_policies = _policy_lists(target.definitions, vhost)
        self._source_policies = _policy_lists(source.definitions, vhost)
        self._policies = [
            SourcePolicies(given, self._rows, own, self._target, is_operator=is_operator)
            for given, is_operator in zip(self._source_policies, (False, True), strict=True)
        ]
        self._topology = Topology(source)
        self._reached = cache(
            lambda exchange: [name for name in self._topology.queues_behind(exchange) if name in self._rows]
        )
        self._routing_notes: dict[str, list[Concern]] = defaultdict(list)
        for exchange, concern in self._topology.differences(self._rows, target.cluster):
            self._note_behind([concern], self._reached(exchange))
        self.bindings = list(self._typed_bindings(types))
        self.queues = [self._migrated(queue) for queue in self._rows.values()]
        self.caveats += self._placed(self._topology.wider_reach([queue.name for queue in self.queues if queue.route]))
        self.translated: list[Concern] = []

    def definitions(self) -> dict[str, list[Row]]:
        """Call it once: it adds to `caveats` and `translated`."""
        converted = [self._rows[queue.name] for queue in self.queues if queue.old_type != queue.arguments[TYPE]]
        policies: list[list[Row]] = []
        for kind in self._policies:
            complete, concerns = kind.completed(converted, self._source.version)
            policies.append([policy.row(self._vhost) for policy in complete])
            self.caveats += self._placed(concerns)
            self.translated += self._placed(kind.changes)
        where = {"vhost": self._vhost, "component": OPERATOR_POLICY}
        keys = ("pattern", "apply-to", "priority", "definition")
        about = {queue.name: {"durable": bool(self._rows[queue.name].get("durable"))} for queue in self.queues}
        return {
            "policies": policies[0],
            "parameters": [
                {**where, "name": row["name"], "value": {key: row[key] for key in keys}} for row in policies[1]
            ],
            "queues": [
                {
                    "vhost": self._vhost,
                    "name": queue.name,
                    **about[queue.name],
                    "auto_delete": False,
                    "arguments": queue.arguments,
                }
                for queue in self.queues
            ],
        }

    def _note_behind(self, concerns: Sequence[Concern], queues: Sequence[str]) -> None:
        """For each of these queues, or without any for the vhost."""
        for name in queues:
            self._routing_notes[name] += concerns
        self.caveats += [] if queues else self._placed(concerns)

    def _typed_bindings(self, types: BindingTypes) -> Iterator[Row]:
        """Also names the arguments of exchanges whose types are lost."""
        for row in self._source.definitions["exchanges"]:
            if concerns := list(_untyped(row["arguments"], f"the exchange {row['name']}")):
                self._note_behind(concerns, self._reached(row["name"]))
        for row, is_ordered in self._topology.bindings():
            typed, end = types.typed(row, is_ordered=is_ordered), row["destination"]
            queues = [end] if row["destination_type"] == "queue" else self._reached(end)
            if typed is None and (end in self._rows or row["destination_type"] != "queue"):
                words = f"the source does not show the types of the arguments of the {in_words('bindings', row)}"
                fix = "it may match other messages here, so let its client bind again before its publishers move"
                self._note_behind([Concern(ConcernKind.ARGUMENTS, words, fix)], queues)
            yield typed or row

    def _copied(self) -> Iterator[tuple[str, Row]]:
        activity = self._source.activity
        limited = {row.get("name") for row in activity.channels or () if row.get("global_prefetch_count")}
        consumers = defaultdict(list)
        for consumer in activity.consumers or ():
            consumers[consumer["queue"]["vhost"], consumer["queue"]["name"]].append(consumer)
        for (vhost, name), queue in sorted(activity.queues.items()):
            if name == LOCK_QUEUE:
                continue
            if reason := why_not_copied(queue, self._target.version):
                words, fix = f"it is {reason}, and its messages stay", "move its publishers together with its consumers"
                self.left_out.append(Concern(ConcernKind.TEMPORARY, words, fix, vhost, name))
                continue
            attached = consumers[vhost, name]
            traits = {
                "messages": backlog(queue) or 0,
                "bytes": queue.get("message_bytes", 0),
                "exclusive_consumer": any(consumer.get("exclusive") for consumer in attached),
                "global_qos": any((row.get("channel_details") or {}).get("name") in limited for row in attached),
            }
            yield name, {**queue, **traits}

    def _migrated(self, queue: Row) -> MigratedQueue:
        name, kind, version = queue["name"], queue["type"], self._target.version
        policy = (
            merged(*(given.translation.applied(queue, kind) for given in self._policies))
            if kind in (CLASSIC, QUORUM)
            else {}
        )
        arguments = {**queue["arguments"], TYPE: kind}
        caveats: list[Concern] = []
        if kind == CLASSIC and self._becomes_quorum(queue, policy):
            arguments = translation.quorum_arguments(arguments)
            caveats += conversion_queues.caveats(queue, arguments, policy, version, self._default)
            caveats += translation.observed(queue["arguments"], policy, version)
        if refused := self._target.refused_arguments(arguments):
            arguments = {key: value for key, value in arguments.items() if key not in refused}
            words = f"RabbitMQ {version} refuses {', '.join(refused)}"
            caveats.append(Concern(ConcernKind.ARGUMENTS, words, "its clients have to declare it without that"))
        if name in self._here and _compared(self._here[name]["arguments"]) != _compared(arguments):
            words, fix = (
                "a queue of this name is here, with other arguments",
                "delete it here, or change it with convert",
            )
            self.clashes.append(Concern(ConcernKind.CLASH, words, fix, self._vhost, name))
        route = self._route(queue, arguments, policy) if kind in (CLASSIC, QUORUM) else None
        caveats += self._risks(queue, arguments, policy, route) if route else ()
        if route is None:
            words = f"this {kind} is declared empty: its contents are not moved"
            caveats.append(Concern(ConcernKind.TYPE, words, "let its readers finish it at the source"))
        caveats += [*self._routing_notes[name], *_untyped(arguments, "this queue")]
        counts = backlog(queue), queue.get("message_bytes")
        return MigratedQueue(self._vhost, name, kind, arguments, *counts, route, tuple(self._placed(caveats, name)))

    def _becomes_quorum(self, queue: Row, policy: Row) -> bool:
        name, version = queue["name"], self._target.version
        if name in self._here:
            return bool(self._here[name].get("type", self._here[name]["arguments"].get(TYPE)) == QUORUM)
        if on_purpose.is_classic_on_purpose(self._mark, self._vhost, name):
            reasons = [Concern(ConcernKind.MARKED, "it is marked as classic on purpose")]
        elif obstacle := conversion_queues.obstacle(queue):
            reasons = [obstacle]
        elif bound := list(self._topology.needs_classic(name)):
            reasons = bound
        else:
            # Forwarding waits for room, so a backlog above the length limit is no obstacle.
            empty, arguments = {**queue, "messages": 0, "bytes": 0}, translation.quorum_arguments(queue["arguments"])
            later = Command.naming("convert", name, vhost=self._vhost)
            losses = conversion_queues.losses(queue, policy, version)
            reasons = [
                *conversion_queues.refusals(empty, arguments, policy, version),
                *conversion_queues.locked_out(queue, self._default),
            ] or [replace(loss, fix=f"to accept that, afterwards: {later}") for loss in losses]
        self.stays_classic += self._placed(reasons, name)
        return not reasons

    def _risks(self, queue: Row, arguments: Row, policy: Row, route: ForwardedQueue) -> Iterator[Concern]:
        is_untyped = queue["arguments"].get(TYPE) is None and conversion_queues.can_be_quorum(queue)
        if self._default == QUORUM and arguments[TYPE] == CLASSIC and is_untyped:
            words = "this vhost's default is quorum, so a client that declares it without x-queue-type classic gets 406"
            yield Concern(ConcernKind.REDECLARATION, words)
        if translation.limit(arguments, policy, "expires") is not None:
            yield Concern(ConcernKind.TTL, "it expires here too while it has no consumer, with what was forwarded")
        is_said = queue["messages"] and arguments[TYPE] != queue["type"]  # among the caveats of its conversion
        if translation.limit(arguments, policy, "message-ttl") is not None and not is_said:
            yield Concern(ConcernKind.TTL, "the TTL of a forwarded message starts again")
        yield from self._of_forwarding(queue, arguments, policy)
        yield from self._topology.renaming(queue["name"])
        if route.deliveries == 0:
            words = "its messages are not forwarded: with its delivery limit of 0, any interruption would drop some"
            yield Concern(ConcernKind.LENGTH_LIMIT, words, "move its publishers first, and empty it at the source")
        elif route.deliveries is not None and route.deliveries < DEFAULT_DELIVERY_LIMIT:
            words = (
                f"an interruption of forwarding counts towards its delivery limit of {route.deliveries} at the source"
            )
            yield Concern(ConcernKind.LENGTH_LIMIT, words, "forwarding stops when a message has reached that")

    def _of_forwarding(self, queue: Row, arguments: Row, policy: Row) -> Iterator[Concern]:
        """Whatever its backlog is now: messages reach the source until their publishers have moved."""
        yield from conversion_queues.of_backlog({**queue, "messages": 1})
        is_new_here, is_new_there = (not is_older(side.version, "4.0") for side in (self._target, self._source))
        if queue["type"] == QUORUM and (is_new_here or is_new_there):
            yield Concern(ConcernKind.PRIORITIES, "forwarded messages of different priorities may change their order")
        if translation.setting(arguments, policy, "dead-letter-exchange") is not None:
            words = "when a forwarded message dies, x-death names the exchange that it arrived through here"
            yield Concern(ConcernKind.DELIVERY_COUNT, words + ", and its count starts again" * is_new_here)

    def _deliveries(self, queue: Row) -> int | None:
        """At the source. A release that cannot be told has the default limit."""
        if queue["type"] != QUORUM:
            return None
        limit = drop_limits(queue, self._source_policies, self._source.version).deliveries
        return None if limit == math.inf else int(limit)

    def _route(self, queue: Row, arguments: Row, policy: Row) -> ForwardedQueue:
        length, size = (translation.limit(arguments, policy, key) for key in ("max-length", "max-length-bytes"))
        here = {**queue, "type": arguments[TYPE], "arguments": arguments}
        dropped_at = drop_limits(here, self._own_policies, self._target.version).messages
        if dropped_at < (math.inf if length is None else length):  # by a policy that only this cluster has
            length = int(dropped_at)
        overflows = {arguments.get("x-overflow"), policy.get("overflow")} - {None}
        if length is not None and here["type"] == QUORUM and overflows == {"reject-publish"} and dropped_at == math.inf:
            length += 1  # it refuses only above its limit, so a full one at the source has this many
        exchange, key = (
            translation.setting(arguments, policy, f"dead-letter-{part}") for part in ("exchange", "routing-key")
        )
        feeds: list[str] | None = []
        if exchange:
            feeds = self._reached(str(exchange))
        elif exchange == "":
            feeds = None if key is None else [str(key)]
        feeds = None if feeds and len(feeds) > _FEEDS_MAX else feeds
        return ForwardedQueue(length, (length, size) != (None, None), feeds, self._deliveries(queue))

    def _placed(self, concerns: Iterable[Concern], queue: str = "") -> list[Concern]:
        return [replace(concern, vhost=self._vhost, queue=queue or concern.queue) for concern in concerns]


def backlog(queue: Row) -> int | None:
    ready, unacknowledged = queue.get("messages_ready"), queue.get("messages_unacknowledged")
    return ready + unacknowledged if isinstance(ready, int) and isinstance(unacknowledged, int) else None


def _policy_lists(definitions: Sections, vhost: str) -> list[list[Row]]:
    """The users' policies, and the operator's."""
    parameters = definitions["parameters"]
    imposed = [{**row["value"], "name": row["name"]} for row in parameters if row["component"] == OPERATOR_POLICY]
    return [[{"vhost": vhost, "priority": 0, **row} for row in given] for given in (definitions["policies"], imposed)]


def _untyped(arguments: Row, owner: str) -> Iterator[Concern]:
    """Declarations compare integers of any width as equal. Nothing tells the other types of these arguments."""
    if names := tuple(name for name, value in arguments.items() if has_lossy_value(value)):
        words = (
            f"{listed(names)} of {owner} may be void or binary at the source, and is copied as the text that it shows"
        )
        yield Concern(ConcernKind.ARGUMENTS, words)


def _compared(arguments: Row) -> Row:
    """Equal for a classic queue and the quorum queue that it becomes."""
    return translation.quorum_arguments(arguments or {}) | {STREAM: (arguments or {}).get(TYPE) == STREAM}
