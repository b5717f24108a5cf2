"""Plans what becomes of the queues, policies and bindings of one vhost of a migration's source (the old broker).

A classic queue becomes a quorum queue here, unless it cannot be one, would lose something, is marked as classic on
purpose, or exists here as a classic queue. Each classic or quorum queue that is copied gets a *route*, which tells the
forwarder how to move its messages. "Here" is this cluster, also called the target. Nothing in this module contacts a
broker.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache

from rmqcluster.base.commands import Command
from rmqcluster.base.text import listed
from rmqcluster.broker.definitions import own_arguments, translation
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.policy_resolver import merged
from rmqcluster.broker.definitions.rows import in_words
from rmqcluster.broker.definitions.support import Target
from rmqcluster.broker.definitions.traits import DEFAULT_DELIVERY_LIMIT, drop_limits
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.core.queues.helpers import PREFIX
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.operate.conversion import queues as conversion_queues
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.migration.binding_types import BindingTypes, has_lossy_value
from rmqcluster.operate.migration.plan import MigratedQueue, Sections
from rmqcluster.operate.migration.policies import SourcePolicies
from rmqcluster.operate.migration.source import SourceFacts
from rmqcluster.operate.migration.topology import Topology
from rmqcluster.operate.transfer.forwarding import LOCK_QUEUE, ForwardedQueue

STREAM = "stream"
OPERATOR_POLICY = "operator_policy"
# If a queue's dead letters can reach more queues than this, its route says that they may reach any. A longer list
# would swell the journal.
_FEEDS_MAX = 50


@dataclass(frozen=True, slots=True)
class TargetFacts:
    """What the planner knows about this cluster."""

    cluster: ConversionFacts
    definitions: Sections
    exchange_types: Sequence[str]
    plugins: Sequence[str] | None = None


def why_not_copied(queue: Row, version: str) -> str:
    """Return the reason why this queue is not copied to a cluster of RabbitMQ `version`, or "" if it is.

    Temporary queues and those with reserved names are declared again by their owners, and nothing would ever delete a
    copy. A transient queue is left out only where RabbitMQ refuses it.
    """
    if queue.get("exclusive") or queue.get("auto_delete"):
        return "exclusive" if queue.get("exclusive") else "auto-delete"
    if queue["name"].startswith(("amq.", PREFIX)) or "x-internal-purpose" in queue["arguments"]:
        return "named by RabbitMQ or a plugin"
    return "" if queue.get("durable") or is_older(version, "4.3.0") else "transient, which RabbitMQ 4.3 refuses"


class VhostQueues:
    """The plan for one vhost's queues, policies and bindings, with the concerns that they raise.

    `default` is the vhost's default queue type here. `source` and `target` must hold the definitions of this vhost
    only.
    """

    def __init__(self, vhost: str, default: str, source: SourceFacts, target: TargetFacts, types: BindingTypes) -> None:
        self._vhost = vhost
        self._default = default
        self._source = source
        self._mark = target.cluster.mark
        self._target = Target(target.cluster.version, target.plugins)
        self._here = {row["name"]: row for row in target.definitions["queues"]}
        self.stays_classic: list[Concern] = []
        self.left_out: list[Concern] = []
        self.caveats: list[Concern] = []
        self.clashes: list[Concern] = []
        self._rows = dict(self._copied())  # the source's queues that are copied, by name
        own_queues = self._here.keys() - self._rows.keys()
        self._own_policies = _policy_lists(target.definitions, vhost)
        self._source_policies = _policy_lists(source.definitions, vhost)
        self._policies = [
            SourcePolicies(policy_rows, self._rows, own_queues, self._target, is_operator=is_operator)
            for policy_rows, is_operator in zip(self._source_policies, (False, True), strict=True)
        ]
        self._topology = Topology(source)
        # Returns the copied queues to which an exchange can route.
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
        """Return the vhost's policies, operator policies and queues, as sections of a definitions file.

        Call this only once, because it adds to `caveats` and `translated`.
        """
        converted = [self._rows[queue.name] for queue in self.queues if queue.old_type != queue.arguments[TYPE]]
        policies: list[list[Row]] = []
        for source_policies in self._policies:
            all_policies, concerns = source_policies.completed(converted, self._source.version)
            policies.append([policy.row(self._vhost) for policy in all_policies])
            self.caveats += self._placed(concerns)
            self.translated += self._placed(source_policies.changes)
        parameter_fields = {"vhost": self._vhost, "component": OPERATOR_POLICY}
        keys = ("pattern", "apply-to", "priority", "definition")
        durability = {queue.name: {"durable": bool(self._rows[queue.name].get("durable"))} for queue in self.queues}
        return {
            "policies": policies[0],
            "parameters": [
                {**parameter_fields, "name": row["name"], "value": {key: row[key] for key in keys}}
                for row in policies[1]
            ],
            "queues": [
                {
                    "vhost": self._vhost,
                    "name": queue.name,
                    **durability[queue.name],
                    "auto_delete": False,
                    "arguments": queue.arguments,
                }
                for queue in self.queues
            ],
        }

    def _note_behind(self, concerns: Sequence[Concern], queues: Sequence[str]) -> None:
        """Attach the concerns to each of these queues or, if there are none, to the vhost."""
        for name in queues:
            self._routing_notes[name] += concerns
        self.caveats += [] if queues else self._placed(concerns)

    def _typed_bindings(self, types: BindingTypes) -> Iterator[Row]:
        """Yield the vhost's bindings, with the AMQP types of their arguments where those can be found.

        This also notes each binding and exchange whose arguments may lose their types.
        """
        for row in self._source.definitions["exchanges"]:
            if concerns := list(_untyped(row["arguments"], f"the exchange {row['name']}")):
                self._note_behind(concerns, self._reached(row["name"]))
        for row, is_ordered in self._topology.bindings():
            typed_row = types.typed(row, is_ordered=is_ordered)
            destination = row["destination"]
            queues = [destination] if row["destination_type"] == "queue" else self._reached(destination)
            if typed_row is None and (destination in self._rows or row["destination_type"] != "queue"):
                problem = f"the source does not show the types of the arguments of the {in_words('bindings', row)}"
                fix = "it may match other messages here, so let its client bind again before its publishers move"
                self._note_behind([Concern(ConcernKind.ARGUMENTS, problem, fix)], queues)
            yield typed_row or row

    def _copied(self) -> Iterator[tuple[str, Row]]:
        """Yield the name and row of each queue that is copied, and note those that are left out.

        Each row gets the further keys that the checks in `conversion/queues.py` expect.
        """
        activity = self._source.activity
        global_qos_channels = {row.get("name") for row in activity.channels or () if row.get("global_prefetch_count")}
        consumers = defaultdict(list)
        for consumer in activity.consumers or ():
            consumers[consumer["queue"]["vhost"], consumer["queue"]["name"]].append(consumer)
        for (vhost, name), queue in sorted(activity.queues.items()):
            if name == LOCK_QUEUE:
                continue
            if reason := why_not_copied(queue, self._target.version):
                problem = f"it is {reason}, and its messages stay"
                fix = "move its publishers together with its consumers"
                self.left_out.append(Concern(ConcernKind.TEMPORARY, problem, fix, vhost, name))
                continue
            own_consumers = consumers[vhost, name]
            traits = {
                "messages": backlog(queue) or 0,
                "bytes": queue.get("message_bytes", 0),
                "exclusive_consumer": any(consumer.get("exclusive") for consumer in own_consumers),
                "global_qos": any(
                    (row.get("channel_details") or {}).get("name") in global_qos_channels for row in own_consumers
                ),
            }
            yield name, {**queue, **traits}

    def _migrated(self, queue: Row) -> MigratedQueue:
        """Decide this queue's type, arguments and route here, and collect its caveats."""
        name = queue["name"]
        old_type = queue["type"]
        version = self._target.version
        policy = (
            merged(*(policies.translation.applied(queue, old_type) for policies in self._policies))
            if old_type in (CLASSIC, QUORUM)
            else {}
        )
        arguments = {**queue["arguments"], TYPE: old_type}
        caveats: list[Concern] = []
        if old_type == CLASSIC and self._becomes_quorum(queue, policy):
            arguments = translation.quorum_arguments(arguments)
            caveats += conversion_queues.caveats(queue, arguments, policy, version, self._default)
            caveats += translation.observed(queue["arguments"], policy, version)
            arguments |= own_arguments.of_untyped(queue["arguments"])
        if refused_keys := self._target.refused_arguments(arguments):
            arguments = {key: value for key, value in arguments.items() if key not in refused_keys}
            problem = f"RabbitMQ {version} refuses {', '.join(refused_keys)}"
            caveats.append(Concern(ConcernKind.ARGUMENTS, problem, "its clients have to declare it without that"))
        if name in self._here and _compared(self._here[name]["arguments"]) != _compared(arguments):
            problem = "a queue of this name is here, with other arguments"
            fix = "delete it here, or change it with convert"
            self.clashes.append(Concern(ConcernKind.CLASH, problem, fix, self._vhost, name))
        route = self._route(queue, arguments, policy) if old_type in (CLASSIC, QUORUM) else None
        caveats += self._risks(queue, arguments, policy, route) if route else ()
        if route is None:
            problem = f"this {old_type} is declared empty: its contents are not moved"
            caveats.append(Concern(ConcernKind.TYPE, problem, "let its readers finish it at the source"))
        caveats += [*self._routing_notes[name], *_untyped(arguments, "this queue")]
        counts = backlog(queue), queue.get("message_bytes")
        return MigratedQueue(self._vhost, name, old_type, arguments, *counts, route, tuple(self._placed(caveats, name)))

    def _becomes_quorum(self, queue: Row, policy: Row) -> bool:
        """Tell whether this classic queue is a quorum queue here, and record the reasons if it stays classic.

        A queue that already exists here keeps the type that it has.
        """
        name = queue["name"]
        version = self._target.version
        if name in self._here:
            return bool(self._here[name].get("type", self._here[name]["arguments"].get(TYPE)) == QUORUM)
        if on_purpose.is_classic_on_purpose(self._mark, self._vhost, name):
            reasons = [Concern(ConcernKind.MARKED, "it is marked as classic on purpose")]
        elif obstacle := conversion_queues.obstacle(queue):
            reasons = [obstacle]
        elif binding_obstacles := list(self._topology.needs_classic(name)):
            reasons = binding_obstacles
        else:
            # Forwarding waits for room, so a backlog above the length limit is no obstacle.
            empty_queue = {**queue, "messages": 0, "bytes": 0}
            arguments = translation.quorum_arguments(queue["arguments"])
            convert_command = Command.naming("convert", name, vhost=self._vhost)
            losses = conversion_queues.losses(queue, policy, version, self._default)
            reasons = [
                *conversion_queues.refusals(empty_queue, arguments, policy, version),
                *conversion_queues.locked_out(queue, self._default),
            ] or [replace(loss, fix=f"to accept that, afterwards: {convert_command}") for loss in losses]
        self.stays_classic += self._placed(reasons, name)
        return not reasons

    def _risks(self, queue: Row, arguments: Row, policy: Row, route: ForwardedQueue) -> Iterator[Concern]:
        """Yield the caveats about a queue whose messages are forwarded."""
        if translation.limit(arguments, policy, "expires") is not None:
            yield Concern(ConcernKind.TTL, "it expires here too while it has no consumer, with what was forwarded")
        # The caveats of the change of type already mention the TTL in this case.
        is_ttl_reported = queue["messages"] and arguments[TYPE] != queue["type"]
        if translation.limit(arguments, policy, "message-ttl") is not None and not is_ttl_reported:
            yield Concern(ConcernKind.TTL, "the TTL of a forwarded message starts again")
        yield from self._of_forwarding(queue, arguments, policy)
        yield from self._topology.renaming(queue["name"])
        if route.deliveries == 0:
            problem = "its messages are not forwarded: with its delivery limit of 0, any interruption would drop some"
            yield Concern(ConcernKind.LENGTH_LIMIT, problem, "move its publishers first, and empty it at the source")
        elif route.deliveries is not None and route.deliveries < DEFAULT_DELIVERY_LIMIT:
            problem = (
                f"an interruption of forwarding counts towards its delivery limit of {route.deliveries} at the source"
            )
            yield Concern(ConcernKind.LENGTH_LIMIT, problem, "forwarding stops when a message has reached that")

    def _of_forwarding(self, queue: Row, arguments: Row, policy: Row) -> Iterator[Concern]:
        """Yield what forwarding changes in this queue's messages.

        This applies even if the queue is empty now, since messages reach the source until their publishers have moved.
        """
        yield from conversion_queues.of_backlog({**queue, "messages": 1})
        is_4_here, is_4_at_source = (not is_older(side.version, "4.0") for side in (self._target, self._source))
        if queue["type"] == QUORUM and (is_4_here or is_4_at_source):
            yield Concern(ConcernKind.PRIORITIES, "forwarded messages of different priorities may change their order")
        if translation.setting(arguments, policy, "dead-letter-exchange") is not None:
            consequence = "when a forwarded message dies, x-death names the exchange that it arrived through here"
            yield Concern(ConcernKind.DELIVERY_COUNT, consequence + ", and its count starts again" * is_4_here)

    def _deliveries(self, queue: Row) -> int | None:
        """Return the queue's delivery limit at the source, or None if it has none.

        If the source's version is unknown, RabbitMQ 4's default limit is assumed.
        """
        if queue["type"] != QUORUM:
            return None
        limit = drop_limits(queue, self._source_policies, self._source.version).deliveries
        return None if limit == math.inf else int(limit)

    def _route(self, queue: Row, arguments: Row, policy: Row) -> ForwardedQueue:
        """Return what the forwarder has to know about this queue: its limits, and where its dead letters go."""
        max_length, max_bytes = (
            translation.limit(arguments, policy, key) for key in ("max-length", "max-length-bytes")
        )
        queue_here = {**queue, "type": arguments[TYPE], "arguments": arguments}
        dropped_at = drop_limits(queue_here, self._own_policies, self._target.version).messages
        # A policy that only this cluster has may set a lower limit.
        if dropped_at < (math.inf if max_length is None else max_length):
            max_length = int(dropped_at)
        overflows = {arguments.get("x-overflow"), policy.get("overflow")} - {None}
        if (
            max_length is not None
            and queue_here["type"] == QUORUM
            and overflows == {"reject-publish"}
            and dropped_at == math.inf
        ):
            # A quorum queue refuses only above its limit, so a full one at the source has one message more.
            max_length += 1
        dead_letter_exchange, dead_letter_key = (
            translation.setting(arguments, policy, f"dead-letter-{part}") for part in ("exchange", "routing-key")
        )
        feeds: list[str] | None = []  # the queues that get its dead letters; None for any
        if dead_letter_exchange:
            feeds = self._reached(str(dead_letter_exchange))
        elif dead_letter_exchange == "":
            feeds = None if dead_letter_key is None else [str(dead_letter_key)]
        feeds = None if feeds and len(feeds) > _FEEDS_MAX else feeds
        return ForwardedQueue(max_length, (max_length, max_bytes) != (None, None), feeds, self._deliveries(queue))

    def _placed(self, concerns: Iterable[Concern], queue: str = "") -> list[Concern]:
        """Return the concerns with this vhost filled in, and with `queue` if that is given."""
        return [replace(concern, vhost=self._vhost, queue=queue or concern.queue) for concern in concerns]


def backlog(queue: Row) -> int | None:
    """Return the number of the queue's ready and unacknowledged messages, or None if either is unknown."""
    ready = queue.get("messages_ready")
    unacknowledged = queue.get("messages_unacknowledged")
    return ready + unacknowledged if isinstance(ready, int) and isinstance(unacknowledged, int) else None


def _policy_lists(definitions: Sections, vhost: str) -> list[list[Row]]:
    """Return two lists: the vhost's policies, and its operator policies in the same form."""
    parameters = definitions["parameters"]
    operator_policies = [
        {**row["value"], "name": row["name"]} for row in parameters if row["component"] == OPERATOR_POLICY
    ]
    return [
        [{"vhost": vhost, "priority": 0, **row} for row in policies]
        for policies in (definitions["policies"], operator_policies)
    ]


def _untyped(arguments: Row, owner: str) -> Iterator[Concern]:
    """Yield a caveat if some of these arguments may be void or binary, which the copy cannot reproduce.

    For a queue or an exchange, nothing reveals the types. The width of integers does not matter, because declarations
    compare them by value.
    """
    if names := tuple(name for name, value in arguments.items() if has_lossy_value(value)):
        problem = (
            f"{listed(names)} of {owner} may be void or binary at the source, and is copied as the text that it shows"
        )
        yield Concern(ConcernKind.ARGUMENTS, problem)


def _compared(arguments: Row) -> Row:
    """Return the arguments in a form that is equal for a classic queue and the quorum queue that it becomes."""
    return translation.quorum_arguments(arguments or {}) | {STREAM: (arguments or {}).get(TYPE) == STREAM}
