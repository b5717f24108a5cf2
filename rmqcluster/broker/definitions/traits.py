"""Finds the hazards of a transfer: what a queue may do to messages that are held from it or written to it. Pure.

The command `messages` shows each hazard as a note, or refuses to go on if messages are likely to be lost.

The limits at which a queue drops messages are worked out from its arguments and its virtual host's policies. The
effective policy that the management API shows for a queue is not used, because it is a statistic: it is missing for a
new queue, and seconds late after a change.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import astuple, dataclass
from itertools import product
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.own_arguments import max_priority, without_own
from rmqcluster.broker.definitions.policy_resolver import possible_definitions
from rmqcluster.cluster.core.versions import is_older

Row = Mapping[str, Any]  # a queue or a policy, as the management API returns it
DEFAULT_DELIVERY_LIMIT = 20  # from RabbitMQ 4.0 on

SHORT_TTL_SECONDS = 600  # Such a TTL may run out during a command, or before anyone looks at the result.
UNREACHED_DELIVERIES = 1_000_000  # A delivery limit this high is meant as no limit.
_KNOWN_ARGUMENTS = frozenset(
    f"x-{key}"
    for key in (
        *("queue-type", "queue-mode", "queue-version", "queue-leader-locator", "queue-master-locator"),
        *("message-ttl", "expires", "max-length", "max-length-bytes", "overflow", "max-priority", "delivery-limit"),
        *("dead-letter-exchange", "dead-letter-routing-key", "dead-letter-strategy", "single-active-consumer"),
        *("consumer-timeout", "max-in-memory-length", "max-in-memory-bytes", "max-age", "initial-cluster-size"),
        *("quorum-initial-group-size", "quorum-target-group-size"),
        *("stream-max-segment-size-bytes", "stream-filter-size-bytes"),
    )
)


@dataclass(frozen=True, slots=True)
class DropLimits:
    """The delivery limit and the length limits beyond which a queue drops messages. Infinite where there is none.

    A length limit at which publishers are refused drops nothing, so it counts as none.
    """

    deliveries: float
    messages: float
    bytes: float


def drop_limits(queue: Row, policies: Sequence[Sequence[Row]], version: str) -> DropLimits:
    """Return the queue's limits on this RabbitMQ `version`: the lowest ones, if several policies may be in force.

    `policies` has two lists: the users' policies and the operator policies.
    """
    combinations = product(*(possible_definitions(queue, rows, version) for rows in policies))
    limits = [astuple(_limits(queue, definitions, version)) for definitions in combinations]
    return DropLimits(*map(min, zip(*limits, strict=True)))


def possible_values(
    queue: Row, policies: Sequence[Sequence[Row]], version: str, keys: Sequence[str]
) -> list[list[Any]]:
    """Return, for each policy key, the values of the queue's argument and of the policies that may be in force."""
    arguments = queue.get("arguments") or {}
    definitions = [definition for rows in policies for definition in possible_definitions(queue, rows, version)]
    values_by_key = ([arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions)] for key in keys)
    return [[value for value in values if value is not None] for values in values_by_key]


def _limits(queue: Row, definitions: Sequence[Row], version: str) -> DropLimits:
    """Return the queue's limits if exactly these policy definitions are in force."""
    arguments = queue.get("arguments") or {}

    def values(key: str) -> list[Any]:
        candidates = (arguments.get(f"x-{key}"), *(definition.get(key) for definition in definitions))
        return [value for value in candidates if value is not None]

    deliveries = math.inf
    if queue["type"] == "quorum":
        is_before_4 = is_older(version, "4.0.0")
        delivery_limits = values("delivery-limit") or ([] if is_before_4 else [DEFAULT_DELIVERY_LIMIT])
        # A negative limit means none to RabbitMQ 4, and is exceeded at once in 3.x.
        deliveries = min((max(limit, 0) for limit in delivery_limits if limit >= 0 or is_before_4), default=math.inf)
    # Queue types and versions differ in whether the argument or the policy wins. So the queue counts as rejecting
    # publishers only if every `overflow` value, in its arguments and policies, says so.
    rejecting_modes = {"reject-publish", *(("reject-publish-dlx",) if queue["type"] == "classic" else ())}
    if queue["type"] == "stream" or (values("overflow") and rejecting_modes.issuperset(values("overflow"))):
        return DropLimits(deliveries, math.inf, math.inf)
    return DropLimits(deliveries, *(min(values(key), default=math.inf) for key in ("max-length", "max-length-bytes")))


@dataclass(frozen=True, slots=True)
class QueueTraits:
    """The settings of a queue that affect its messages.

    If several policies may be in force, it has the shortest times and all of their dead-letter routes.
    """

    name: str
    type: str
    limits: DropLimits
    ttl_seconds: float = math.inf
    expires_seconds: float = math.inf
    dead_letter_exchanges: frozenset[str] = frozenset()
    dead_letter_keys: frozenset[str] = frozenset()
    priorities: int = 0  # its x-max-priority
    is_durable: bool = True
    auto_delete: bool = False
    unknown_arguments: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Hazard:
    """Something that may happen to the messages of a transfer."""

    words: str  # the note for the operator
    is_loss: bool = False  # Messages are likely to be lost, so the command refuses unless it is forced.


def queue_traits(queue: Row, policies: Sequence[Sequence[Row]], version: str) -> QueueTraits:
    """Return the traits of a queue. The parameters are those of `drop_limits`."""
    keys = ("message-ttl", "expires", "dead-letter-exchange", "dead-letter-routing-key")
    values = [[]] * len(keys) if queue["type"] == "stream" else possible_values(queue, policies, version, keys)
    ttls, expiries, exchanges, routing_keys = values
    arguments = queue.get("arguments") or {}
    unknown_keys = without_own(arguments).keys() - _KNOWN_ARGUMENTS
    return QueueTraits(
        printable(queue["name"]),
        queue["type"],
        drop_limits(queue, policies, version),
        ttl_seconds=min(ttls, default=math.inf) / 1000,
        expires_seconds=min(expiries, default=math.inf) / 1000,
        dead_letter_exchanges=frozenset(map(str, exchanges)),
        dead_letter_keys=frozenset(map(str, routing_keys)),
        priorities=max_priority(arguments),
        is_durable=queue.get("durable", True),
        auto_delete=queue.get("auto_delete", False),
        unknown_arguments=tuple(sorted(key for key in unknown_keys if key.startswith("x-"))),
    )


def holding_hazards(source: QueueTraits, consumers: int) -> Iterator[Hazard]:
    """Yield the hazards of keeping this queue's messages unacknowledged for a while.

    There are none without consumers, because the messages then meet the same fate as if they had stayed ready.
    """
    if not consumers or source.type == "stream":
        return
    if source.ttl_seconds < math.inf:
        note = (
            f"{source.name} has consumers and a TTL of {source.ttl_seconds:g} s: "
            f"a message that reaches it while this command holds it is {_fate(source)} instead of consumed"
        )
        yield Hazard(note, source.ttl_seconds <= SHORT_TTL_SECONDS)
    if min(source.limits.messages, source.limits.bytes) < math.inf:
        yield Hazard(
            f"{source.name} has consumers and a length limit: "
            f"if it fills up meanwhile, the messages that this command holds are {_fate(source)} when they go back"
        )


def arrival_hazards(target: QueueTraits, consumers: int, source: QueueTraits | None = None) -> Iterator[Hazard]:
    """Yield the hazards of writing to `target`, which has this many `consumers`.

    If the messages come from the queue `source`, this includes the ways in which `target` treats them worse.
    """
    name = target.name
    ttl = target.ttl_seconds
    is_doomed = not target.dead_letter_exchanges and (ttl == 0 or (ttl <= SHORT_TTL_SECONDS and not consumers))
    if is_doomed or ttl < (source.ttl_seconds if source else math.inf):
        no_consumer = "" if consumers else ", and no consumer"
        note = f"{name} has a TTL of {ttl:g} s{no_consumer}: messages that wait longer are {_fate(target)}"
        yield Hazard(note, is_doomed)
    if target.expires_seconds < math.inf:
        note = f"{name} is deleted with its messages when it has not been used for {target.expires_seconds:g} s"
        yield Hazard(note, target.expires_seconds <= SHORT_TTL_SECONDS and not consumers)
    if target.auto_delete:
        yield Hazard(f"{name} is deleted with its messages when its last consumer leaves")
    if not target.is_durable:
        yield Hazard(f"{name} is not durable: its messages are lost when its member restarts")
    if target.type == "stream" and (source is None or source.type != "stream"):
        yield Hazard(f"{name} is a stream: it drops headers that are arrays or tables, and ignores TTLs and priorities")
    if target.unknown_arguments:
        arguments = printable(", ".join(target.unknown_arguments))
        yield Hazard(f"{name} has arguments whose effect on these messages is unknown here: {arguments}")
    if source is not None:
        yield from map(Hazard, _differences(source, target))


def _differences(source: QueueTraits, target: QueueTraits) -> Iterator[str]:
    """Yield a note for each relevant difference in dead-lettering, delivery limit, priorities and replication."""
    routes = [(queue.dead_letter_exchanges, queue.dead_letter_keys) for queue in (source, target)]
    if source.dead_letter_exchanges and routes[0] != routes[1]:
        yield (
            f"a message that is rejected or expires in {target.name} is {_fate(target)}; "
            f"in {source.name} it was {_fate(source)}"
        )
    if target.limits.deliveries < source.limits.deliveries and target.limits.deliveries < UNREACHED_DELIVERIES:
        yield f"in {target.name} a message is {_fate(target)} after {target.limits.deliveries:g} returns"
    if source.priorities != target.priorities:
        yield f"{source.name} and {target.name} differ in x-max-priority, so the order of delivery may change"
    if source.type == "quorum" and target.type == "classic":
        yield f"{target.name} is a classic queue: its messages have one copy, on one member"


def _fate(queue: QueueTraits) -> str:
    """Describe what happens to a message that dies in this queue: "dropped", or "dead-lettered to …"."""
    if not queue.dead_letter_exchanges:
        return "dropped"
    exchanges = " or ".join(sorted(name or "the default exchange" for name in queue.dead_letter_exchanges))
    keys = f" with the key {' or '.join(sorted(queue.dead_letter_keys))}" if queue.dead_letter_keys else ""
    return printable(f"dead-lettered to {exchanges}{keys}")
