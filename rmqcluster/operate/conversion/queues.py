"""Whether one queue can be converted, to which arguments, and what its users have to know. Pure."""

from collections.abc import Iterator

from rmqcluster.base.commands import STATUS
from rmqcluster.broker.definitions import translation
from rmqcluster.broker.definitions.conversion import CLASSIC, QUORUM, TYPE, Concern, ConcernKind, Row
from rmqcluster.broker.definitions.mistakes import argument_mistakes
from rmqcluster.broker.definitions.support import Target
from rmqcluster.broker.definitions.translation import (
    CLASSIC_ARGUMENTS,
    REJECT,
    REJECT_DLX,
    limit,
    quorum_arguments,
    setting,
)
from rmqcluster.cluster.core.versions import is_older

PROPERTIES_BYTES = 256  # assumed of a message, where only the size of its body is known
_OF_QUORUM = ("x-delivery-limit", "x-dead-letter-strategy", "x-quorum-initial-group-size", "x-max-in-memory-length")
_OF_STREAMS = ("x-max-age", "x-stream-max-segment-size-bytes", "x-stream-filter-size-bytes", "x-initial-cluster-size")
_FOREIGN = {CLASSIC: (*_OF_QUORUM, "x-max-in-memory-bytes", *_OF_STREAMS), QUORUM: (*CLASSIC_ARGUMENTS, *_OF_STREAMS)}
# Relaxed checks compare only these. They apply to a declaration that says "classic", as the vhost's default may.
_ALWAYS_COMPARED = frozenset(
    {"x-dead-letter-exchange", "x-dead-letter-routing-key", "x-expires", "x-message-ttl"}
    | {"x-max-length", "x-max-length-bytes", "x-single-active-consumer"}
)


def can_be_quorum(queue: Row) -> bool:
    """Only for such a declaration does a vhost's default queue type count."""
    return bool(queue.get("durable")) and not (queue.get("exclusive") or queue.get("auto_delete"))


def obstacle(queue: Row) -> Concern | None:
    """Why it cannot be made again, whatever its arguments."""
    if queue["type"] not in (CLASSIC, QUORUM):
        return Concern(ConcernKind.TYPE, f"it is a {queue['type']}, and only classic and quorum queues are converted")
    if not can_be_quorum(queue):
        trait = "exclusive" if queue.get("exclusive") else "auto-delete" if queue.get("auto_delete") else "transient"
        return Concern(ConcernKind.TEMPORARY, f"it is {trait}, which a quorum queue cannot be")
    if queue["name"].startswith("amq.") or "x-internal-purpose" in queue.get("arguments", {}):
        return Concern(ConcernKind.RESERVED, "RabbitMQ or one of its plugins named it, and only they can declare it")
    if queue.get("is_shard"):
        return Concern(ConcernKind.RESERVED, "it is a shard, which the sharding plugin declares as a classic queue")
    if "messages" not in queue:
        return Concern(ConcernKind.UNKNOWN, "its arguments, messages or consumers could not be read", f"see: {STATUS}")
    return None


def new_arguments(queue: Row, asked: Row | None, prefers_quorum: bool) -> Row:
    if asked is None:
        return quorum_arguments(queue.get("arguments", {}))
    kind = asked.get(TYPE, QUORUM if prefers_quorum else queue["type"])
    if kind != QUORUM:
        return {**asked, TYPE: kind}
    # Without a type, they may still be those of the classic queue that a quorum queue once was.
    return quorum_arguments(asked) if queue["type"] == CLASSIC or TYPE not in asked else asked


def refusals(queue: Row, arguments: Row, policy: Row, version: str) -> Iterator[Concern]:
    """What would lose messages or lock a client out. `policy` is the effective one."""
    kind, becomes_quorum = arguments[TYPE], queue["type"] != arguments[TYPE]
    if kind not in (QUORUM, queue["type"]):
        yield Concern(ConcernKind.TYPE, f"a {queue['type']} queue is never converted to {kind}", "use a new queue")
        return
    foreign = [key for key in _FOREIGN[kind] if key in arguments] + Target(version, None).refused_arguments(arguments)
    foreign += [REJECT_DLX] if kind == QUORUM and arguments.get("x-overflow") == REJECT_DLX else []
    wrong = [f"a {kind} queue of RabbitMQ {version} does not support {key}" for key in foreign] + argument_mistakes(
        arguments
    )
    yield from (Concern(ConcernKind.ARGUMENTS, words) for words in wrong)
    if becomes_quorum and queue.get("global_qos"):
        words = "a consumer uses global QoS, for which a quorum queue closes its connection (540)"
        fix = "stop it, convert, and start it with a prefetch per consumer (Celery: with quorum as its queue type)"
        yield Concern(ConcernKind.GLOBAL_QOS, words, fix)
    if becomes_quorum and queue.get("cancels_on_failover") and is_older(version, "4.0.0"):
        words = "a consumer sets x-cancel-on-ha-failover, for which a quorum queue closes its channel (406)"
        yield Concern(ConcernKind.ARGUMENTS, words, "remove that argument from the consumer")
    is_counted = kind == QUORUM and becomes_quorum and translation.counts_properties(version)
    size = queue["bytes"] + (queue["messages"] * PROPERTIES_BYTES if is_counted else 0)
    for key, held in (("max-length", queue["messages"]), ("max-length-bytes", size)):
        if (most := limit(arguments, policy, key)) is not None and held > most:
            words = f"its backlog ({held:,}) is above its {key} ({most:,}), so not all messages would fit back in"
            yield Concern(ConcernKind.LENGTH_LIMIT, words, "let consumers catch up, or raise the limit")


def locked_out(queue: Row, default: str) -> Iterator[Concern]:
    """For a translation of the queue's own arguments, in a vhost whose default is or becomes `default`."""
    if default == QUORUM and queue["arguments"].get("x-overflow") == REJECT_DLX:
        words = f"a client that declares it with {REJECT_DLX} would get 406, as the vhost's default is quorum"
        fix = f"change the clients, and convert it with --set x-overflow={REJECT}"
        yield Concern(ConcernKind.REDECLARATION, words, fix)


def losses(queue: Row, policy: Row, version: str) -> Iterator[Concern]:
    """What a classic queue loses as a quorum queue. With any, it is converted only if it is named."""
    yield from translation.lost_features(queue["arguments"], policy, version)
    if queue.get("exclusive_consumer"):
        words = "it has an exclusive consumer, and a quorum queue lets others consume beside that"
        yield Concern(ConcernKind.EXCLUSIVE_CONSUMER, words, "x-single-active-consumer does the same job")
    if queue["name"].startswith("mqtt-subscription-"):
        yield Concern(ConcernKind.RESERVED, "it holds an MQTT session, which the MQTT plugin declares by itself")


def caveats(queue: Row, arguments: Row, policy: Row, version: str, default: str) -> Iterator[Concern]:
    old = queue["arguments"]
    if queue["type"] != arguments[TYPE]:
        yield from losses(queue, policy, version)
        yield from translation.differences(old, policy, version)
    is_relaxed = queue["type"] == CLASSIC and arguments[TYPE] == QUORUM and default != QUORUM
    changed = {key for key in {*old, *arguments} - {TYPE} if old.get(key) != arguments.get(key)}
    if arguments[TYPE] == QUORUM:
        changed.difference_update(CLASSIC_ARGUMENTS)
    if compared := sorted(changed & _ALWAYS_COMPARED if is_relaxed else changed):
        words = f"a client that declares it with the old {', '.join(compared)} gets 406"
        yield Concern(ConcernKind.REDECLARATION, words, "change its clients too")
    if queue["messages"] and (ttl := limit(arguments, policy, "message-ttl")) is not None:
        has_exchange = setting(arguments, policy, "dead-letter-exchange") is not None
        fate = "are dead-lettered" if has_exchange else "are dropped"
        yield Concern(ConcernKind.TTL, f"the TTL of its waiting messages starts again: they {fate} after {ttl:,} ms")


def of_backlog(queue: Row) -> Iterator[Concern]:
    """What moving does to the messages that it holds, besides the queue's own TTL."""
    if queue["messages"]:
        yield Concern(ConcernKind.TTL, "a waiting message's own expiration starts again")
        words = "a waiting message that was delivered before is no longer marked as redelivered"
        yield Concern(ConcernKind.REDELIVERED, words)


def deletion(queue: Row) -> Concern | None:
    """Of a queue that is not converted, when the clients of its vhost are disconnected."""
    if not (queue.get("exclusive") or queue.get("auto_delete")):
        return None
    trait, held = "exclusive" if queue.get("exclusive") else "auto-delete", queue.get("messages", "its")
    messages = f", with {held} message{'' if held == 1 else 's'}" if held else ""
    words = f"this {trait} queue is deleted when its clients are disconnected{messages}"
    return Concern(ConcernKind.DELETED, words, queue=queue["name"])
