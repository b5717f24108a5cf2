"""Recognizes the allowed differences that show in a single answer or delivery."""

from collections import Counter

from tests.equivalence.observations import ABSENT, Aspect
from tests.equivalence.steps import Call, Consume, Crowd, Declare, Get, Publish, Retry

ACCESS_REFUSED, RESOURCE_LOCKED, PRECONDITION_FAILED, INTERNAL_ERROR = 403, 405, 406, 541
SINGLE_CONSUMER = "x-single-active-consumer"
COUNTS = ("header x-delivery-count", "header x-acquired-count")
QUORUM_ARGUMENTS = {
    *("x-delivery-limit", "x-dead-letter-strategy", "x-quorum-initial-group-size", "x-member-placement-tag"),
    *("x-max-in-memory-length", "x-max-in-memory-bytes", "x-consumer-timeout", "x-consumer-disconnected-timeout"),
    *("x-delayed-retry-type", "x-delayed-retry-min", "x-delayed-retry-max"),
}
CLASSIC_ARGUMENTS = {"x-queue-mode", "x-queue-version", "x-queue-master-locator"}


def codes_in(observation):
    return {code for (aspect, _), codes in observation.values.items() if aspect == Aspect.CLOSED for code in codes}


def is_count_of_deliveries(difference, scene):
    return (
        difference.aspect == Aspect.TRAIT
        and difference.subject in COUNTS
        and difference.ours != ABSENT
        and difference.delivery.traits["redelivered"]
    )


def is_order_of_requeued(difference, scene):
    """Each consumer has got the same new messages, and requeued ones in the same places among them."""

    def without_requeued(consumers):
        return {name: [one.traits["redelivered"] or one.message for one in got] for name, got in consumers.items()}

    is_delivery = difference.aspect == Aspect.DELIVERED
    return is_delivery and without_requeued(difference.alone) == without_requeued(difference.ours)


def is_choice_of_consumer(difference, scene):
    """The same messages have gone to consumers of the same priority, within each prefetch, and none out of order."""
    if difference.aspect != Aspect.DELIVERED or scene.was_declared_with(difference.subject, SINGLE_CONSUMER):
        return False
    alone, ours = ([one for got in side.values() for one in got] for side in (difference.alone, difference.ours))
    if len({one.consumer for one in alone + ours}) < 2:
        return False
    shares = [Counter((one.message, one.consumer.priority) for one in side) for side in (alone, ours)]
    return (
        shares[0] == shares[1]
        and all(one.held <= one.consumer.prefetch for one in ours if one.consumer.prefetch)
        and all(
            _are_in_one_order(one, other) for one in difference.alone.values() for other in difference.ours.values()
        )
    )


def _are_in_one_order(deliveries, others):
    """Tells whether the new messages that are in both lists have the same order in each."""
    first, second = ([one.message for one in got if not one.traits["redelivered"]] for got in (deliveries, others))
    common = set(first) & set(second)
    return [name for name in dict.fromkeys(first) if name in common] == [
        name for name in dict.fromkeys(second) if name in common
    ]


def is_count_of_consumers(difference, scene):
    if difference.aspect not in (Aspect.CONSUMERS, Aspect.TOLD_CONSUMERS) or ABSENT in (
        difference.alone,
        difference.ours,
    ):
        return False
    holders = scene.ours.holders[difference.subject]
    if scene.was_declared_with(difference.subject, SINGLE_CONSUMER):
        postponements = bool(scene.values_of(difference.subject, "expires"))
        return min(1, difference.alone) <= difference.ours <= min(1, difference.alone + postponements) + holders
    return difference.alone < difference.ours <= difference.alone + holders


def is_heeded_quorum_argument(difference, scene):
    """RabbitMQ alone refuses it for a new queue or consumer, and does not compare it with an existing queue."""
    step, codes = scene.step, (codes_in(scene.alone), codes_in(scene.ours))
    keys = step.arguments.keys() if isinstance(step, Declare | Crowd | Consume) else set()
    is_repeated = isinstance(step, Declare | Crowd) and step.queue in scene.queues
    if not (named := QUORUM_ARGUMENTS & keys):
        return is_repeated and bool(CLASSIC_ARGUMENTS & keys) and codes == ({PRECONDITION_FAILED}, set())
    is_added = is_repeated and not all(scene.was_declared_with(step.queue, key) for key in named)
    return codes == ({PRECONDITION_FAILED}, set()) or (is_added and codes == (set(), {PRECONDITION_FAILED}))


def is_other_refusal_of_consumer(difference, scene):
    """The hook looks for an exclusive consumer before the queue looks at the arguments."""
    step = scene.step
    if not isinstance(step, Consume) or difference.aspect != Aspect.CLOSED or not step.arguments:
        return False
    queue = step.queue or scene.last_declared(step.channel)
    exclusive = [one for one in scene.steps if isinstance(one, Consume) and one.exclusive]
    is_contested = any(one.queue in (queue, "") for one in exclusive)
    return is_contested and (difference.alone, difference.ours) == ((PRECONDITION_FAILED,), (ACCESS_REFUSED,))


def is_redelivered_dead_letter(difference, scene):
    if difference.aspect != Aspect.TRAIT:
        return False
    was_delivered = any(
        death["reason"] == "rejected" or (difference.delivery.message, death["queue"]) in scene.ours.ever_delivered
        for death in difference.delivery.traits.get("header x-death", ())
    )
    is_count = difference.subject in COUNTS and difference.ours != ABSENT
    return was_delivered and (is_count or (difference.subject == "redelivered" and difference.ours))


def is_refused_get(difference, scene):
    if not isinstance(scene.step, Get | Retry):
        return False
    queue = scene.step.queue or scene.last_declared(scene.step.channel)
    is_refused = codes_in(scene.ours) == {RESOURCE_LOCKED} and not codes_in(scene.alone)
    return is_refused and scene.was_declared_with(queue, SINGLE_CONSUMER)


def is_refused_deletion(difference, scene):
    return (
        isinstance(scene.step, Call)
        and scene.step.values.get("if_empty", False)
        and any(consumer.queue == scene.step.values["queue"] for consumer in scene.alone.held)
        and codes_in(scene.ours) == {PRECONDITION_FAILED}
        and not codes_in(scene.alone)
    )


def is_crash_at_other_type(difference, scene):
    """A channel keeps its state for a deleted queue in a transaction, or if that has not told it of the deletion."""
    has_crashed = codes_in(scene.ours) == {INTERNAL_ERROR} and INTERNAL_ERROR not in codes_in(scene.alone)
    return has_crashed and any(_has_used_other_type(queue, scene) for queue in _used_by(scene.step, scene))


def _used_by(step, scene):
    if isinstance(step, Publish):
        return scene.targets(step)
    return {step.queue or scene.last_declared(step.channel)} if isinstance(step, Get | Retry | Consume) else set()


def _has_used_other_type(queue, scene):
    """The type of a deleted queue is unknown. A quorum queue has followed one that was classic by its declaration."""
    has_used = may_differ = False
    for step in scene.earlier_steps:
        if isinstance(step, Declare) and step.queue == queue:
            may_differ |= step.exclusive or step.auto_delete or not step.durable
        has_used |= queue in _used_by(step, scene) and step.channel == scene.step.channel
        if has_used and step.title == "Queue.Delete" and step.values["queue"] == queue:
            return may_differ or queue not in scene.queues
    return False


def is_changed_global_prefetch(difference, scene):
    """A consumer holds what its channel's new prefetch allows, and fewer on RabbitMQ alone."""
    if difference.aspect not in (Aspect.DELIVERED, Aspect.READY):
        return False
    is_empty = scene.ours.values.get((Aspect.READY, difference.subject)) == 0
    for consumer in scene.alone.held | scene.ours.held:
        held, prefetch = scene.ours.held[consumer], scene.changed_global_prefetch(consumer.name)
        if consumer.queue == difference.subject and prefetch is not None and held > scene.alone.held[consumer]:
            has_got_more = consumer.name in scene.ours.deliveries.get(consumer.queue, {})
            is_full, is_over = 0 < prefetch <= held, 0 < prefetch < held
            if (is_full or is_empty) and not (is_over and has_got_more):
                return True
    return False
