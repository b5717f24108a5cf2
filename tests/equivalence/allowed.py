"""The differences that a client may observe. Each sentence is a row of the manual's table.

A row excuses no lost message: the judge counts those whatever else it has allowed.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from tests.equivalence.observations import ABSENT, Aspect, Observation
from tests.equivalence.steps import Call, Consume, Crowd, Declare, Get, Retry, Step

RESOURCE_LOCKED, PRECONDITION_FAILED = 405, 406
SINGLE_CONSUMER = "x-single-active-consumer"
DEFAULT_PRIORITY = 4
COUNTS = ("header x-delivery-count", "header x-acquired-count")
QUORUM_ARGUMENTS = {
    *("x-delivery-limit", "x-dead-letter-strategy", "x-quorum-initial-group-size", "x-member-placement-tag"),
    *("x-max-in-memory-length", "x-max-in-memory-bytes", "x-consumer-timeout", "x-consumer-disconnected-timeout"),
    *("x-delayed-retry-type", "x-delayed-retry-min", "x-delayed-retry-max"),
}


@dataclass(frozen=True)
class Scene:
    """The step in which a difference was seen."""

    earlier_steps: list
    step: Step | None  # None at the end of the program
    alone: Observation
    ours: Observation

    def was_declared_with(self, queue, argument):
        declarations = [one for one in self.earlier_steps if isinstance(one, Declare | Crowd) and one.queue == queue]
        creations = [one for one in declarations if not getattr(one, "passive", False)]
        return bool(creations and creations[0].arguments.get(argument))

    def last_declared(self, channel):
        declarations = [one for one in self.earlier_steps if isinstance(one, Declare) and one.channel == channel]
        return declarations[-1].queue if declarations else ""

    def changed_global_prefetch(self, consumer):
        """Returns the last global prefetch of a consumer's channel if it has set one before and after, or None."""
        steps = [*self.earlier_steps, self.step]
        for position, step in enumerate(steps):
            if isinstance(step, Consume) and step.name == consumer:
                before, after = (
                    _global_prefetches(part, step.channel) for part in (steps[:position], steps[position:])
                )
                return after[-1] if before and after else None
        return None


def _global_prefetches(steps, channel):
    calls = [step for step in steps if isinstance(step, Call) and step.channel == channel]
    return [call.values.get("prefetch_count", 0) for call in calls if call.values.get("global_qos")]


@dataclass(frozen=True)
class Allowed:
    name: str
    sentence: str
    applies: Callable  # to a difference and its scene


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
        return min(1, difference.alone) <= difference.ours <= min(1, difference.alone) + holders
    return difference.alone < difference.ours <= difference.alone + holders


def is_accepted_quorum_argument(difference, scene):
    return (
        isinstance(scene.step, Declare | Crowd | Consume)
        and not QUORUM_ARGUMENTS.isdisjoint(scene.step.arguments)
        and codes_in(scene.alone) == {PRECONDITION_FAILED}
        and not codes_in(scene.ours)
    )


def is_redelivered_dead_letter(difference, scene):
    if difference.aspect != Aspect.TRAIT:
        return False
    was_rejected = any(death["reason"] == "rejected" for death in difference.delivery.traits.get("header x-death", ()))
    is_count = difference.subject in COUNTS and difference.alone == ABSENT
    return was_rejected and (is_count or (difference.subject == "redelivered" and difference.ours))


def is_order_of_priorities(difference, scene):
    """Each consumer has got as many messages, and where they begin to differ, ours has the higher priority."""
    if difference.aspect != Aspect.DELIVERED or scene.was_declared_with(difference.subject, "x-max-priority"):
        return False
    alone, ours = difference.alone, difference.ours
    if {name: len(got) for name, got in alone.items()} != {name: len(got) for name, got in ours.items()}:
        return False
    for name, got in alone.items():
        unequal = [pair for pair in zip(got, ours[name], strict=True) if pair[0].message != pair[1].message]
        if unequal and _priority_of(unequal[0][1]) <= _priority_of(unequal[0][0]):
            return False
    return True


def _priority_of(delivery):
    return delivery.traits.get("priority", DEFAULT_PRIORITY)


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


def is_changed_global_prefetch(difference, scene):
    """A consumer holds what its channel's new prefetch allows, and another number on RabbitMQ alone."""
    if difference.aspect not in (Aspect.DELIVERED, Aspect.READY):
        return False
    is_empty = scene.ours.values.get((Aspect.READY, difference.subject)) == 0
    for consumer in scene.alone.held | scene.ours.held:
        held, prefetch = scene.ours.held[consumer], scene.changed_global_prefetch(consumer.name)
        if consumer.queue == difference.subject and prefetch is not None and held != scene.alone.held[consumer]:
            has_got_more = consumer.name in scene.ours.deliveries.get(consumer.queue, {})
            is_full, is_over = 0 < prefetch <= held, 0 < prefetch < held
            if (is_full or is_empty) and not (is_over and has_got_more):
                return True
    return False


ALLOWED = [
    Allowed(
        "delivery_count",
        "When a message is delivered again, the queue sets its header `x-delivery-count` or `x-acquired-count`.",
        is_count_of_deliveries,
    ),
    Allowed(
        "requeue_order",
        "Requeued messages are delivered in the order in which they came back.",
        is_order_of_requeued,
    ),
    Allowed(
        "consumer_choice",
        "Consumers of the same priority may take their turns in another order.",
        is_choice_of_consumer,
    ),
    Allowed(
        "consumer_count",
        "The number of consumers in `declare-ok` includes each `basic.get` and each cancelled consumer that still "
        "holds a message, and leaves out those that wait to become the single active consumer.",
        is_count_of_consumers,
    ),
    Allowed(
        "quorum_arguments",
        "An argument that only quorum queues and their consumers have, such as `x-delivery-limit`, is accepted.",
        is_accepted_quorum_argument,
    ),
    Allowed(
        "redelivered_dead_letter",
        "A message that was rejected and dead-lettered counts as redelivered in its next queue.",
        is_redelivered_dead_letter,
    ),
    Allowed(
        "priorities",
        "A message's priority counts even without `x-max-priority`, and a message without one has 4.",
        is_order_of_priorities,
    ),
    Allowed("single_active_consumer", "With `x-single-active-consumer`, `basic.get` gets 405.", is_refused_get),
    Allowed(
        "conditional_delete",
        "A deletion with `if-empty` gets 406 while a message is unacknowledged.",
        is_refused_deletion,
    ),
    Allowed(
        "global_qos",
        "A change of global QoS reaches a consumer that began under global QoS, even where RabbitMQ denies global QoS.",
        is_changed_global_prefetch,
    ),
]


def excuse(difference, scene):
    """Returns the name of the row that allows this difference, or None."""
    return next((row.name for row in ALLOWED if row.applies(difference, scene)), None)
