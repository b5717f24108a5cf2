"""Judges a single queue for `planner.py`: whether it can be converted, to which arguments, and with which caveats.

A `queue` is a row as described in `facts.VhostFacts`, and `arguments` are those of the queue that replaces it. A
`policy` is the queue's effective one: its policy merged with its operator policy. Nothing here contacts a broker.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import plural
from rmqcluster.base.commands import STATUS
from rmqcluster.broker.definitions import translation
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.mistakes import argument_mistakes
from rmqcluster.broker.definitions.support import Target
from rmqcluster.broker.definitions.translation import (
    CLASSIC_ARGUMENTS,
    QUORUM_ARGUMENTS,
    REJECT,
    REJECT_DLX,
    limit,
    quorum_arguments,
    setting,
)
from rmqcluster.cluster.core.versions import is_older

PROPERTIES_BYTES = 256  # the assumed size of a message's properties, since only the size of its body is known
# The arguments that belong to streams.
_OF_STREAMS = ("x-max-age", "x-stream-max-segment-size-bytes", "x-stream-filter-size-bytes", "x-initial-cluster-size")
# For each queue type, the arguments that it does not support.
_FOREIGN = {CLASSIC: (*QUORUM_ARGUMENTS, *_OF_STREAMS), QUORUM: (*CLASSIC_ARGUMENTS, *_OF_STREAMS)}
# When a client redeclares a quorum queue as classic, explicitly or through the vhost's default, RabbitMQ's
# relaxed checks compare only these arguments.
_ALWAYS_COMPARED = frozenset(
    {"x-dead-letter-exchange", "x-dead-letter-routing-key", "x-expires", "x-message-ttl"}
    | {"x-max-length", "x-max-length-bytes", "x-single-active-consumer"}
)


def can_be_quorum(queue: Row) -> bool:
    """Tell whether the queue is durable, and neither exclusive nor auto-delete.

    A vhost's default queue type applies only to such a queue.
    """
    return bool(queue.get("durable")) and not (queue.get("exclusive") or queue.get("auto_delete"))


def obstacle(queue: Row) -> Concern | None:
    """Return the reason why the queue cannot be replaced, whatever its new arguments are, or None."""
    if queue["type"] not in (CLASSIC, QUORUM):
        return Concern(ConcernKind.TYPE, f"it is a {queue['type']}, and only classic and quorum queues are converted")
    if not can_be_quorum(queue):
        if queue.get("exclusive"):
            trait = "exclusive"
        elif queue.get("auto_delete"):
            trait = "auto-delete"
        else:
            trait = "transient"
        return Concern(ConcernKind.TEMPORARY, f"it is {trait}, which a quorum queue cannot be")
    if queue["name"].startswith("amq.") or "x-internal-purpose" in queue.get("arguments", {}):
        return Concern(ConcernKind.RESERVED, "RabbitMQ or one of its plugins named it, and only they can declare it")
    if queue.get("is_shard"):
        return Concern(ConcernKind.RESERVED, "it is a shard, which the sharding plugin declares as a classic queue")
    if "messages" not in queue:
        return Concern(ConcernKind.UNKNOWN, "its arguments, messages or consumers could not be read", f"see: {STATUS}")
    return None


def new_arguments(queue: Row, asked: Row | None, prefers_quorum: bool) -> Row:
    """Return all arguments of the queue that replaces this one, including its type.

    If `asked` is None, the present arguments are translated for a quorum queue. If `asked` names no type, the queue
    keeps its type, unless `prefers_quorum` is set.
    """
    if asked is None:
        return quorum_arguments(queue.get("arguments", {}))
    new_type = asked.get(TYPE, QUORUM if prefers_quorum else queue["type"])
    if new_type != QUORUM:
        return {**asked, TYPE: new_type}
    # Arguments without a type are translated even for a quorum queue: they may date from when it was classic.
    return quorum_arguments(asked) if queue["type"] == CLASSIC or TYPE not in asked else asked


def refusals(queue: Row, arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """Yield the reasons why converting the queue to these arguments would fail, lose messages or lock a client out."""
    new_type = arguments[TYPE]
    becomes_quorum = queue["type"] != arguments[TYPE]
    if new_type not in (QUORUM, queue["type"]):
        yield Concern(ConcernKind.TYPE, f"a {queue['type']} queue is never converted to {new_type}", "use a new queue")
        return
    unsupported = [key for key in _FOREIGN[new_type] if key in arguments] + Target(version, None).refused_arguments(
        arguments
    )
    unsupported += [REJECT_DLX] if new_type == QUORUM and arguments.get("x-overflow") == REJECT_DLX else []
    mistakes = [f"a {new_type} queue of RabbitMQ {version} does not support {key}" for key in unsupported]
    mistakes += argument_mistakes(arguments)
    yield from (Concern(ConcernKind.ARGUMENTS, problem) for problem in mistakes)
    if becomes_quorum and queue.get("global_qos"):
        problem = "a consumer uses global QoS, for which a quorum queue closes its connection (540)"
        fix = "stop it, convert, and start it with a prefetch per consumer (Celery: with quorum as its queue type)"
        yield Concern(ConcernKind.GLOBAL_QOS, problem, fix)
    if becomes_quorum and queue.get("cancels_on_failover") and is_older(version, "4.0.0"):
        problem = "a consumer sets x-cancel-on-ha-failover, for which a quorum queue closes its channel (406)"
        yield Concern(ConcernKind.ARGUMENTS, problem, "remove that argument from the consumer")
    counts_properties = new_type == QUORUM and becomes_quorum and translation.counts_properties(version)
    backlog_bytes = queue["bytes"] + (queue["messages"] * PROPERTIES_BYTES if counts_properties else 0)
    for key, backlog in (("max-length", queue["messages"]), ("max-length-bytes", backlog_bytes)):
        if (maximum := limit(arguments, policy, key)) is not None and backlog > maximum:
            problem = (
                f"its backlog ({backlog:,}) is above its {key} ({maximum:,}), so not all messages would fit back in"
            )
            yield Concern(ConcernKind.LENGTH_LIMIT, problem, "let consumers catch up, or raise the limit")


def locked_out(queue: Row, default: str) -> Iterator[Concern]:
    """Yield a refusal if clients could no longer declare the queue once its own arguments have been translated.

    `default` is the vhost's default queue type after the conversion.
    """
    if default == QUORUM and queue["arguments"].get("x-overflow") == REJECT_DLX:
        problem = f"a client that declares it with {REJECT_DLX} would get 406, as the vhost's default is quorum"
        fix = f"change the clients, and convert it with --set x-overflow={REJECT}"
        yield Concern(ConcernKind.REDECLARATION, problem, fix)


def losses(queue: Row, policy: Row, version: str, default: str) -> Iterator[Concern]:
    """Yield the features that a classic queue would lose as a quorum queue.

    A queue that would lose any is converted only if the operator names it. `default` is the vhost's default
    queue type after the conversion.
    """
    yield from translation.lost_features(queue["arguments"], policy, version, default)
    if queue.get("exclusive_consumer") and default != QUORUM:
        problem = "it has an exclusive consumer, and a quorum queue lets others consume beside that"
        yield Concern(ConcernKind.EXCLUSIVE_CONSUMER, problem, "x-single-active-consumer does the same job")
    if queue["name"].startswith("mqtt-subscription-"):
        yield Concern(ConcernKind.RESERVED, "it holds an MQTT session, which the MQTT plugin declares by itself")


def caveats(queue: Row, arguments: Row, policy: Row, version: str, default: str) -> Iterator[Concern]:
    """Yield what changes for the queue's clients and messages when it gets these arguments.

    `default` is the vhost's default queue type after the conversion.
    """
    old_arguments = queue["arguments"]
    if queue["type"] != arguments[TYPE]:
        yield from losses(queue, policy, version, default)
        yield from translation.differences(old_arguments, policy, version)
    is_relaxed = queue["type"] == CLASSIC and arguments[TYPE] == QUORUM and default != QUORUM
    changed_keys = {
        key for key in {*old_arguments, *arguments} - {TYPE} if old_arguments.get(key) != arguments.get(key)
    }
    if arguments[TYPE] == QUORUM:
        changed_keys.difference_update(CLASSIC_ARGUMENTS)
    if compared_keys := sorted(changed_keys & _ALWAYS_COMPARED if is_relaxed else changed_keys):
        problem = f"a client that declares it with the old {', '.join(compared_keys)} gets 406"
        yield Concern(ConcernKind.REDECLARATION, problem, "change its clients too")
    if queue["messages"] and (ttl := limit(arguments, policy, "message-ttl")) is not None:
        has_dead_letter_exchange = setting(arguments, policy, "dead-letter-exchange") is not None
        fate = "are dead-lettered" if has_dead_letter_exchange else "are dropped"
        yield Concern(ConcernKind.TTL, f"the TTL of its waiting messages starts again: they {fate} after {ttl:,} ms")


def of_backlog(queue: Row) -> Iterator[Concern]:
    """Yield the caveats about moving the queue's waiting messages. The queue's own TTL is covered by `caveats`."""
    if queue["messages"]:
        yield Concern(ConcernKind.TTL, "a waiting message's own expiration starts again")
        consequence = "a waiting message that was delivered before is no longer marked as redelivered"
        yield Concern(ConcernKind.REDELIVERED, consequence)


def deletion(queue: Row) -> Concern | None:
    """Return a caveat if this queue, which is not converted, is deleted when its vhost's clients are disconnected."""
    if not (queue.get("exclusive") or queue.get("auto_delete")):
        return None
    trait = "exclusive" if queue.get("exclusive") else "auto-delete"
    count = queue.get("messages", "its")
    backlog_text = f", with {count} {plural(count, 'message')}" if count else ""
    consequence = f"this {trait} queue is deleted when its clients are disconnected{backlog_text}"
    return Concern(ConcernKind.DELETED, consequence, queue=queue["name"])
