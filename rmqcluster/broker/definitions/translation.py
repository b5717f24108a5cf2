"""Translates a classic queue's arguments into those of a quorum queue, and says what does not carry over. Pure.

The facts are from `capabilities/0` of the two queue types in RabbitMQ 3.13 to 4.3. In all functions, `arguments` are
the classic queue's, `policy` is its effective policy's definition, and `version` is RabbitMQ's.
"""

from collections.abc import Iterator

from rmqcluster.broker.definitions import own_arguments
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.cluster.core.versions import CONVERSIONS, is_older

OLDEST = CONVERSIONS.since  # the oldest RabbitMQ that can convert
REJECT = "reject-publish"
REJECT_DLX = "reject-publish-dlx"
# A quorum queue refuses these arguments. They are not compared when an existing one is declared again.
CLASSIC_ARGUMENTS = ("x-max-priority", "x-queue-mode", "x-queue-version", "x-queue-master-locator")
# A classic queue refuses these.
QUORUM_ARGUMENTS = (
    *("x-delivery-limit", "x-dead-letter-strategy", "x-quorum-initial-group-size"),
    *("x-max-in-memory-length", "x-max-in-memory-bytes"),
)
# The members make up for these differences where quorum is the default type.
ADAPTED = (ConcernKind.GLOBAL_QOS, ConcernKind.CONDITIONAL_DELETE, ConcernKind.EXCLUSIVE_CONSUMER, ConcernKind.EXPIRES)
_RESERVED_PREFIXES = ("amq.", "mqtt-subscription-", "sharding: ")  # of the names that RabbitMQ and its plugins choose
_EXPIRY = "declaring it again no longer postpones its expiry, which deletes it with its messages"


def quorum_arguments(arguments: Row) -> dict[str, object]:
    """Return the arguments for the quorum queue that replaces a classic one.

    All that it accepts are kept, even unknown ones, because clients' declarations have to match them.
    """
    declared = own_arguments.without_own(arguments)
    new_arguments = {key: value for key, value in declared.items() if key not in CLASSIC_ARGUMENTS}
    if new_arguments.get("x-overflow") == REJECT_DLX:  # A quorum queue would treat it as drop-head.
        new_arguments["x-overflow"] = REJECT
    return new_arguments | {TYPE: QUORUM}


def with_chosen_type(arguments: Row, version: str) -> dict[str, object]:
    """Return the arguments with which a queue is created that names no type, where quorum is the default.

    This is the rule for defined queues. `erlang/queue_types/` has it for those that clients declare.
    """
    if not arguments.keys().isdisjoint(QUORUM_ARGUMENTS):
        return quorum_arguments(arguments)
    special_keys = arguments.keys() & {*CLASSIC_ARGUMENTS, "x-expires"}
    adapted_keys = {"x-expires", "x-max-priority"} if own_arguments.has_fitting_priorities(arguments) else {"x-expires"}
    overflow = arguments.get("x-overflow")
    drops_sooner = "x-max-length-bytes" in arguments and overflow != REJECT and counts_properties(version)
    if special_keys - (set() if is_older(version, "4.3.0") else adapted_keys) or overflow == REJECT_DLX or drops_sooner:
        return {**arguments, TYPE: CLASSIC}
    return quorum_arguments(arguments) | (own_arguments.of_untyped(arguments) if special_keys else {})


def stays_classic(name: str, arguments: Row, version: str, default: str = CLASSIC) -> bool:
    """Tell whether `convert --all` leaves this queue classic: it would lose a feature, or RabbitMQ declares it."""
    is_reserved = name.startswith(_RESERVED_PREFIXES) or "x-internal-purpose" in arguments
    return is_reserved or any(lost_features(arguments, {}, version, default))


def setting(arguments: Row, policy: Row, key: str) -> object:
    """Return a classic queue's effective value for a policy key where the queue's argument wins over the policy."""
    return arguments.get(f"x-{key}", policy.get(key))


def limit(arguments: Row, policy: Row, key: str) -> int | None:
    """Return a queue's effective value for a policy key where the lower number wins, or None if it has none."""
    return min((value for value in (arguments.get(f"x-{key}"), policy.get(key)) if type(value) is int), default=None)


def lost_features(arguments: Row, policy: Row, version: str, default: str) -> Iterator[Concern]:
    """Yield the features of this queue that an application may rely on, and that a quorum queue lacks.

    `default` is the vhost's default queue type. The members adapt declarations only where that is quorum.
    """
    max_priority = arguments.get("x-max-priority")
    if isinstance(max_priority, int) and max_priority > 0:
        if is_older(version, "4.0.0"):
            yield Concern(ConcernKind.PRIORITIES, "a quorum queue ignores priorities before RabbitMQ 4.0")
        elif is_older(version, "4.3.0"):
            text = "a quorum queue has two priorities before RabbitMQ 4.3: 0 to 4 and above 4, served 1:2"
            yield Concern(ConcernKind.PRIORITIES, text)
        elif max_priority > own_arguments.PRIORITY_MAX:
            text = f"a quorum queue treats priorities above {own_arguments.PRIORITY_MAX} alike"
            yield Concern(ConcernKind.PRIORITIES, text)
    if setting(arguments, policy, "overflow") == REJECT_DLX:
        text = f"a quorum queue has no {REJECT_DLX}: when full, it rejects a message without dead-lettering it"
        yield Concern(ConcernKind.OVERFLOW, text)
    if "x-expires" in arguments and (default != QUORUM or is_older(version, "4.3.0")):
        yield Concern(ConcernKind.EXPIRES, _EXPIRY, "only consuming does")


def differences(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """Yield what a quorum queue does differently with this queue's settings, at little risk."""
    if setting(arguments, policy, "queue-mode") == "lazy":
        yield Concern(ConcernKind.LAZY, "lazy mode is dropped: a quorum queue keeps its messages on disk anyway")
    if limit(arguments, policy, "max-length-bytes") is not None and counts_properties(version):
        yield Concern(ConcernKind.LENGTH_LIMIT, "max-length-bytes also counts properties and headers afterwards")


def observed(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """Yield the other changes that an application can see once its queue is a quorum queue.

    No broker can tell whether an application relies on the old behaviour.
    """
    text = "deleting it with if-empty or if-unused is refused, and closes the client's connection (540)"
    yield Concern(ConcernKind.CONDITIONAL_DELETE, text, "delete it without them")
    headers = "the header x-delivery-count" + ("" if is_older(version, "4.3.0") else " or x-acquired-count")
    text = f"a redelivered message gains {headers}"
    if is_older(version, "4.0"):
        text += ", and so does any from basic.get"
    else:
        text += ". A rejected one counts as redelivered in a quorum queue to which it is dead-lettered"
    yield Concern(ConcernKind.DELIVERY_COUNT, text)
    text = "requeued messages are delivered in the order in which they came back, not in their original order"
    yield Concern(ConcernKind.REQUEUE_ORDER, text)
    yield Concern(ConcernKind.TRANSIENT, "transient messages are written to disk too, and outlast a restart")
    yield Concern(ConcernKind.PREFETCH, "a consumer without a prefetch limit holds at most 2,000 messages")
    text = "a consumer that asks to be exclusive no longer keeps others out"
    yield Concern(ConcernKind.EXCLUSIVE_CONSUMER, text, "x-single-active-consumer does that job")
    if is_older(version, "4.3.0"):
        text = "a consumer with global QoS loses its connection (540); only those connected now were checked"
        yield Concern(ConcernKind.GLOBAL_QOS, text)
    else:
        text = "a message that stays unacknowledged for too long is taken back"
        yield Concern(ConcernKind.CONSUMER_TIMEOUT, text, "the policy key consumer-timeout sets how long")
    if not arguments.get("x-max-priority") and not is_older(version, "4.0.0") and is_older(version, "4.3.0"):
        text = "priorities are no longer ignored: a message overtakes others if its priority is above 4"
        yield Concern(ConcernKind.PRIORITIES, text)
    if not is_older(version, "4.4.0"):
        yield Concern(ConcernKind.DELAY, "a message with the header x-opt-delivery-time is held back until that time")
    yield from _observed_with_settings(arguments, policy, version)


def _observed_with_settings(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """Yield the visible changes for a queue that rejects publishers, expires, or has a single active consumer."""
    is_limited = any(limit(arguments, policy, key) is not None for key in ("max-length", "max-length-bytes"))
    if is_limited and setting(arguments, policy, "overflow") in (REJECT, REJECT_DLX):
        text = "when full, it accepts a few messages beyond its limit, and then rejects until it is a fifth below it"
        yield Concern(ConcernKind.OVERFLOW, text)
    if limit(arguments, policy, "expires") is not None:
        yield Concern(ConcernKind.EXPIRES, _EXPIRY, "only consuming does")
    if arguments.get("x-single-active-consumer"):
        takes_over = "" if is_older(version, "4.0.0") else ", and a consumer with a higher x-priority takes over"
        yield Concern(ConcernKind.SINGLE_ACTIVE_CONSUMER, f"basic.get is refused (405){takes_over}")


def counts_properties(version: str) -> bool:
    """Tell whether a quorum queue counts a message's properties towards its size. A classic one counts only the
    body.
    """
    return not is_older(version, "4.3.0")
