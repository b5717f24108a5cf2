"""A classic queue's arguments as those of a quorum queue, and what does not carry over. Pure.

From `capabilities/0` of the two queue types in RabbitMQ 3.13 to 4.3.
"""

from collections.abc import Iterator

from rmqcluster.broker.definitions.conversion import QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.cluster.core.versions import is_older

OLDEST = "3.13.0"  # before it, no client can declare a quorum queue as the classic queue that it was
REJECT, REJECT_DLX = "reject-publish", "reject-publish-dlx"
# A quorum queue refuses these. No declaration of an existing one compares them.
CLASSIC_ARGUMENTS = ("x-max-priority", "x-queue-mode", "x-queue-version", "x-queue-master-locator")
_PRIORITY_MAX = 31  # from RabbitMQ 4.3 on


def quorum_arguments(arguments: Row) -> dict[str, object]:
    """Every other argument stays, also an unknown one: declarations have to match them."""
    kept = {key: value for key, value in arguments.items() if key not in CLASSIC_ARGUMENTS}
    if kept.get("x-overflow") == REJECT_DLX:  # a quorum queue would take it for drop-head
        kept["x-overflow"] = REJECT
    return kept | {TYPE: QUORUM}


def setting(arguments: Row, policy: Row, key: str) -> object:
    """Of a classic queue, for a key where the argument wins over the policy."""
    return arguments.get(f"x-{key}", policy.get(key))


def limit(arguments: Row, policy: Row, key: str) -> int | None:
    """For a key where the lower value wins."""
    return min((value for value in (arguments.get(f"x-{key}"), policy.get(key)) if type(value) is int), default=None)


def lost_features(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """What an application may rely on, and a quorum queue cannot do. `policy` is the classic queue's effective one."""
    highest = arguments.get("x-max-priority")
    if isinstance(highest, int) and highest > 0:
        if is_older(version, "4.0.0"):
            yield Concern(ConcernKind.PRIORITIES, "a quorum queue ignores priorities before RabbitMQ 4.0")
        elif is_older(version, "4.3.0"):
            words = "a quorum queue has two priorities before RabbitMQ 4.3: 0 to 4 and above 4, served 1:2"
            yield Concern(ConcernKind.PRIORITIES, words)
        elif highest > _PRIORITY_MAX:
            yield Concern(ConcernKind.PRIORITIES, f"a quorum queue treats priorities above {_PRIORITY_MAX} alike")
    if setting(arguments, policy, "overflow") == REJECT_DLX:
        words = f"a quorum queue has no {REJECT_DLX}: when full, it rejects a message without dead-lettering it"
        yield Concern(ConcernKind.OVERFLOW, words)


def differences(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """What a quorum queue does differently, at little risk."""
    if arguments.get("x-max-priority") and not is_older(version, "4.3.0"):
        words = "priorities are no longer capped at x-max-priority, and a message without one counts as 4, not 0"
        yield Concern(ConcernKind.PRIORITIES, words)
    if setting(arguments, policy, "queue-mode") == "lazy":
        yield Concern(ConcernKind.LAZY, "lazy mode is dropped: a quorum queue keeps its messages on disk anyway")
    if limit(arguments, policy, "max-length-bytes") is not None and counts_properties(version):
        yield Concern(ConcernKind.LENGTH_LIMIT, "max-length-bytes also counts properties and headers afterwards")


def observed(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """What else an application sees once its classic queue is a quorum queue. No broker can tell who relies on it."""
    words = "deleting it with if-empty or if-unused is refused, and closes the client's connection (540)"
    yield Concern(ConcernKind.CONDITIONAL_DELETE, words, "delete it without them")
    headers = "the header x-delivery-count" + ("" if is_older(version, "4.3.0") else " or x-acquired-count")
    words = f"a redelivered message gains {headers}"
    if is_older(version, "4.0"):
        words += ", and so does any from basic.get"
    else:
        words += ". A rejected one counts as redelivered in a quorum queue to which it is dead-lettered"
    yield Concern(ConcernKind.DELIVERY_COUNT, words)
    words = "requeued messages are delivered in the order in which they came back, not in their original order"
    yield Concern(ConcernKind.REQUEUE_ORDER, words)
    yield Concern(ConcernKind.TRANSIENT, "transient messages are written to disk too, and outlast a restart")
    yield Concern(ConcernKind.PREFETCH, "a consumer without a prefetch limit holds at most 2,000 messages")
    words = "a consumer that asks to be exclusive no longer keeps others out"
    yield Concern(ConcernKind.EXCLUSIVE_CONSUMER, words, "x-single-active-consumer does that job")
    if is_older(version, "4.3.0"):
        words = "a consumer with global QoS loses its connection (540); only those connected now were checked"
        yield Concern(ConcernKind.GLOBAL_QOS, words)
    else:
        words = "a message that stays unacknowledged for too long is taken back"
        yield Concern(ConcernKind.CONSUMER_TIMEOUT, words, "the policy key consumer-timeout sets how long")
    if not arguments.get("x-max-priority") and not is_older(version, "4.0.0"):
        ahead = "above 4" if is_older(version, "4.3.0") else "higher (none counts as 4)"
        words = f"priorities are no longer ignored: a message overtakes others if its priority is {ahead}"
        yield Concern(ConcernKind.PRIORITIES, words)
    yield from _of_settings(arguments, policy, version)


def _of_settings(arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    is_limited = any(limit(arguments, policy, key) is not None for key in ("max-length", "max-length-bytes"))
    if is_limited and setting(arguments, policy, "overflow") in (REJECT, REJECT_DLX):
        words = "when full, it accepts a few messages beyond its limit, and then rejects until it is a fifth below it"
        yield Concern(ConcernKind.OVERFLOW, words)
    if limit(arguments, policy, "expires") is not None:
        words = "declaring it again no longer postpones its expiry, which deletes it with its messages"
        yield Concern(ConcernKind.EXPIRES, words, "only consuming does")
    if arguments.get("x-single-active-consumer"):
        takes_over = "" if is_older(version, "4.0.0") else ", and a consumer with a higher x-priority takes over"
        yield Concern(ConcernKind.SINGLE_ACTIVE_CONSUMER, f"basic.get is refused (405){takes_over}")


def counts_properties(version: str) -> bool:
    """Does a quorum queue count them towards a message's size? A classic queue counts only the body."""
    return not is_older(version, "4.3.0")
