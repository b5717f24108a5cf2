"""A classic queue's arguments as those of a quorum queue, and what does not carry over. Pure.

From `capabilities/0` of the two queue types in RabbitMQ 3.13 to 4.3.
"""

from collections.abc import Iterator

from rmqcluster.broker.definitions.conversion import QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.core.versions import is_older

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


def counts_properties(version: str) -> bool:
    """Does a quorum queue count them towards a message's size? A classic queue counts only the body."""
    return not is_older(version, "4.3.0")
