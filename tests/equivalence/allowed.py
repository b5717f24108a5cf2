"""The differences that a client may observe. Each sentence is a row of the manual's table.

A row excuses no lost message: the judge counts those whatever else it has allowed.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from tests.equivalence.observations import ABSENT, Aspect, Observation
from tests.equivalence.steps import Crowd, Declare, Step

PRECONDITION_FAILED = 406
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

    def has_single_active_consumer(self, queue):
        declarations = [one for one in self.earlier_steps if isinstance(one, Declare | Crowd) and one.queue == queue]
        return any(one.arguments.get("x-single-active-consumer") for one in declarations)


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
        and difference.subject in ("header x-delivery-count", "header x-acquired-count")
        and difference.alone == ABSENT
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
    if difference.aspect != Aspect.DELIVERED or scene.has_single_active_consumer(difference.subject):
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
    return list(dict.fromkeys(name for name in first if name in second)) == list(
        dict.fromkeys(name for name in second if name in first)
    )


def is_count_of_consumers(difference, scene):
    if difference.aspect not in (Aspect.CONSUMERS, Aspect.TOLD_CONSUMERS) or ABSENT in (
        difference.alone,
        difference.ours,
    ):
        return False
    holders = scene.ours.holders[difference.subject]
    if scene.has_single_active_consumer(difference.subject):
        return min(1, difference.alone) <= difference.ours <= min(1, difference.alone) + holders
    return difference.alone < difference.ours <= difference.alone + holders


def is_accepted_quorum_argument(difference, scene):
    return (
        isinstance(scene.step, Declare | Crowd)
        and not QUORUM_ARGUMENTS.isdisjoint(scene.step.arguments)
        and codes_in(scene.alone) == {PRECONDITION_FAILED}
        and not codes_in(scene.ours)
    )


ALLOWED = [
    Allowed(
        "delivery_count",
        "A message that is delivered again has the header `x-delivery-count` or `x-acquired-count`.",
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
        "A declaration with an argument that only quorum queues have, such as `x-delivery-limit`, is accepted.",
        is_accepted_quorum_argument,
    ),
]


def excuse(difference, scene):
    """Returns the name of the row that allows this difference, or None."""
    return next((row.name for row in ALLOWED if row.applies(difference, scene)), None)
