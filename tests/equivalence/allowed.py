"""The differences that a client may observe. Each sentence is a row of the manual's table.

Only a row with `endangered` excuses a lost message, and the report counts each of those.
"""

from collections.abc import Callable
from dataclasses import dataclass

from tests.equivalence import causes, flows, orders, symptoms
from tests.equivalence.observations import compare


@dataclass(frozen=True)
class Allowed:
    name: str
    sentence: str
    applies: Callable  # to a difference and its scene
    endangered: Callable | None = None  # returns, for a scene, the names of the steps whose messages may be lost


def row_of(name, sentence, *its_causes):
    losing = [cause for cause in its_causes if cause.may_lose]

    def applies(difference, scene):
        return any(cause.explains(difference, scene) for cause in its_causes)

    def endangered(scene):
        return {step for cause in losing for step in cause.endangered(scene)}

    return Allowed(name, sentence, applies, endangered if losing else None)


def row_of_error(name, sentence, applies):
    """The error gives back what the channel holds, which may have expired, or no longer fit into its queue."""

    def endangered(scene):
        queues = {consumer.queue for consumer in scene.alone.held if applies(None, scene)}
        return flows.messages_of_dropping_queues(queues, scene)

    return Allowed(name, sentence, applies, endangered)


def row_of_delivery(name, sentence, applies):
    """Where other messages are left waiting, other ones expire or are dropped at a limit."""

    def endangered(scene):
        queues = {one.subject for one in compare(scene.alone, scene.ours) if applies(one, scene)}
        return flows.messages_of_dropping_queues(queues, scene)

    return Allowed(name, sentence, applies, endangered)


ALLOWED = [
    Allowed(
        "delivery_count",
        "When a message is delivered again, the queue sets its header `x-delivery-count` or `x-acquired-count`.",
        symptoms.is_count_of_deliveries,
    ),
    row_of_delivery(
        "requeue_order",
        "Requeued messages are delivered in the order in which they came back.",
        symptoms.is_order_of_requeued,
    ),
    row_of_delivery(
        "consumer_choice",
        "Consumers of the same priority may take their turns in another order.",
        symptoms.is_choice_of_consumer,
    ),
    Allowed(
        "consumer_count",
        "The number of consumers in `declare-ok` includes each `basic.get` and each cancelled consumer that still "
        "holds a message, and leaves out those that wait to become the single active consumer. "
        "With both that and an expiry, each declaration counts as a consumer for a moment.",
        symptoms.is_count_of_consumers,
    ),
    Allowed(
        "quorum_arguments",
        "An argument that only quorum queues and their consumers have, such as `x-delivery-limit`, is accepted. "
        "A declaration that adds one to an existing queue gets 406, instead of being ignored. "
        "For an argument of classic queues, such as `x-queue-mode`, it is the reverse.",
        symptoms.is_heeded_quorum_argument,
    ),
    Allowed(
        "refusal_code",
        "A consumer that has an invalid argument and also conflicts with an exclusive one gets 403 instead of 406.",
        symptoms.is_other_refusal_of_consumer,
    ),
    Allowed(
        "redelivered_dead_letter",
        "A message that was delivered and later dead-lettered may count as redelivered in its next queue.",
        symptoms.is_redelivered_dead_letter,
    ),
    row_of(
        "priorities",
        "A message that may also reach a queue with a higher `x-max-priority`, even as a dead letter, or a classic "
        "queue with priorities, is ordered by a priority that its queue would otherwise ignore or cap. "
        "In the latter case, a missing priority counts as 4.",
        orders.SHARED_PRIORITY,
    ),
    row_of_error(
        "single_active_consumer",
        "With `x-single-active-consumer`, `basic.get` gets 405.",
        symptoms.is_refused_get,
    ),
    row_of_error(
        "conditional_delete",
        "A deletion with `if-empty` gets 406 while a message is unacknowledged.",
        symptoms.is_refused_deletion,
    ),
    row_of_delivery(
        "global_qos",
        "A consumer that began under global QoS gets a higher one later, even where RabbitMQ denies global QoS.",
        symptoms.is_changed_global_prefetch,
    ),
    row_of(
        "prefetch",
        "A consumer without a prefetch holds at most 2,000 messages.",
        causes.HIGHEST_PREFETCH,
    ),
    row_of(
        "late_overflow",
        "When an operator policy gives `reject-publish` to an existing queue, that overrides its "
        "`x-overflow: drop-head`.",
        causes.LATE_OVERFLOW,
    ),
    row_of(
        "late_limit",
        "When a policy gives a queue both `reject-publish` and a limit that it exceeds, the queue keeps its messages.",
        causes.LATE_LIMIT,
    ),
    row_of(
        "overflow",
        "With `reject-publish`, a queue accepts one message beyond its limit, all that are already on their way, and "
        "dead letters.",
        causes.OVERSHOOT,
    ),
    row_of(
        "overflow_pause",
        "With `reject-publish`, a queue that has exceeded its limit refuses messages until it is down to 80 % of it.",
        causes.PAUSE,
    ),
    row_of(
        "late_reject_publish_dlx",
        "When a policy gives `reject-publish-dlx` to an existing queue with a dead-letter exchange, the queue "
        "dead-letters its oldest messages instead of the newest. Its publishers get no nack.",
        causes.LATE_REJECT_DLX,
    ),
    row_of(
        "length_limit",
        "`max-length-bytes` also counts properties and headers, so it is reached sooner.",
        causes.BYTES,
    ),
    row_of(
        "expired_count",
        "A message that has expired behind another one may be counted until it is next in line.",
        causes.COUNTED_EXPIRED,
    ),
    row_of(
        "early_expiry",
        "A message expires on time even while a requeued one, or one with another priority, waits in its queue.",
        causes.EARLY_EXPIRY,
    ),
    row_of(
        "zero_ttl",
        "A message with a TTL of 0 stays for a millisecond, or until it is next in line, and meanwhile counts towards "
        "a length limit.",
        causes.ZERO_TTL,
    ),
    row_of(
        "death_reason",
        "A message that has expired and is also beyond a length limit may be dead-lettered for either reason.",
        causes.EITHER_REASON,
    ),
    row_of(
        "delay",
        "From RabbitMQ 4.4 on, a message with the header `x-opt-delivery-time` is held back until that time.",
        causes.DELIVERY_TIME,
    ),
    row_of(
        "quorum_policy",
        "A policy with a key that only quorum queues have, such as `delivery-limit`, applies instead of being ignored.",
        causes.QUORUM_POLICY,
    ),
    row_of(
        "dead_letter_order",
        "Dead letters may take other places among the messages that reach their next queue at the same time. "
        "A channel that is being closed may or may not still get them, or the messages of its failed commit.",
        orders.MIXED_DEAD_LETTERS,
        orders.MIXED_AT_LIMIT,
        orders.AMONG_REQUEUED,
        orders.CYCLE,
        orders.OTHER_COPY,
        orders.AFTER_CLOSING,
        orders.CLOSED_CONSUMER,
    ),
    row_of(
        "requeue_priority",
        "A requeued message is delivered ahead of those with a higher priority.",
        orders.REQUEUED_FIRST,
    ),
    row_of(
        "requeue_dropped",
        "A full queue with priorities drops a requeued message ahead of those with a higher priority.",
        orders.REQUEUED_DROPPED,
    ),
    row_of(
        "requeue_at_limit",
        "Requeued messages go to waiting consumers before a length limit drops any of them.",
        causes.FULL_REQUEUE,
    ),
    row_of(
        "commit_order",
        "A transaction's acknowledgements and rejections may take effect before its messages arrive.",
        causes.COMMIT_ORDER,
        orders.REORDERED_COMMIT,
    ),
    row_of(
        "old_delivery",
        "After a queue is deleted and declared again, settling an old delivery may have no effect, where a classic "
        "queue would settle one of its new messages instead, or crash. "
        "If the new queue is classic, it may be another of its messages that is settled.",
        causes.OLD_DELIVERY,
        causes.CRASH_ALONE,
    ),
    row_of(
        "recreated_queue",
        "If a queue is deleted and declared again during a transaction, the commit succeeds, and the new queue gets "
        "the messages.",
        causes.SUCCESSOR,
    ),
    Allowed(
        "deleted_queue",
        "If a queue is deleted during a transaction that has published to it, the commit may fail with 406.",
        causes.is_failed_commit_to_deleted_queue,
    ),
    Allowed(
        "other_type",
        "If a queue is deleted and declared again, and then has the other type, a channel that has used the old one "
        "may lose its connection with 541 when it uses the new one.",
        symptoms.is_crash_at_other_type,
        causes.messages_of_crashed_channel,
    ),
    row_of(
        "policy_order",
        "A policy's change reaches its queues in turn, so the dead letters that it sets off may meet the old limit "
        "of a classic queue.",
        causes.OLD_LIMIT,
    ),
    row_of(
        "requeue_victim",
        "Of several requeued messages, a full queue drops those first that came back first.",
        orders.DROPPED_REQUEUED,
    ),
]


def excuse(difference, scene):
    """Returns the name of the row that allows this difference, or None."""
    return next((row.name for row in ALLOWED if row.applies(difference, scene)), None)


def endangered(scene):
    """Maps the name of each step whose messages may be lost in this scene to the row that says so."""
    return {name: row.name for row in reversed(ALLOWED) if row.endangered for name in row.endangered(scene)}
