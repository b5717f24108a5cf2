"""Recognizes the causes that change the order of a queue's messages: priorities, and dead letters among others."""

import re
from math import inf
from operator import eq, gt, lt, ne

from tests.equivalence.flows import (
    Cause,
    all_at_a_limit,
    all_if_dropping,
    commits_of,
    is_commit,
    is_content,
    may_requeue,
    properties_of,
    step_name,
    transaction_of,
)
from tests.equivalence.observations import Aspect
from tests.equivalence.scene import LIMITS
from tests.equivalence.steps import (
    Close,
    Consume,
    Crowd,
    Declare,
    Settle,
)
from tests.equivalence.symptoms import codes_in

DEFAULT_PRIORITY, HIGHEST_RANK = 4, 31
TRAITS_OF_DEATH = re.compile(r"exchange|routing_key|header x-death|header x-(first|last)-death-.*")


def _first_swap(flow, identify=lambda one: one.message):
    """Returns the first pair of deliveries that differ, if both brokers have made as many."""
    alone, ours = flow.deliveries
    pairs = zip(alone, ours, strict=True) if len(alone) == len(ours) else ()
    return next((pair for pair in pairs if ne(*map(identify, pair))), None)


def _priorities(deliveries, default=0, highest=inf):
    return [min(highest, one.traits.get("priority", default)) for one in deliveries]


def puts_requeued_first(flow):
    """The requeued messages may have changed places among themselves too, so that an urgent one takes the place."""
    swap, highest = _first_swap(flow), _highest(flow)
    if swap and swap[1].traits["redelivered"] and gt(*_priorities(swap, highest=highest)):
        return True
    swap, alone = _first_swap(flow, lambda one: one.traits["redelivered"] or one.message), flow.deliveries[0]
    if not swap or swap[0].traits["redelivered"] or not swap[1].traits["redelivered"]:
        return False
    passed = [one for one in alone[alone.index(swap[0]) :] if one.traits["redelivered"]]
    return bool(passed) and all(gt(*_priorities((swap[0], one), highest=highest)) for one in passed)


def drops_requeued_first(flow):
    """A full classic queue drops the messages with the highest priority, and so still has the requeued one."""
    swap, highest = _first_swap(flow), _highest(flow)
    is_full = not flow.refuses and flow.exceeds(flow.published)
    return is_full and bool(swap) and swap[0].traits["redelivered"] and lt(*_priorities(swap, highest=highest))


def less_urgent_messages(flow):
    priorities = [min(_highest(flow), properties_of(step).get("priority", 0)) for step in flow.publications]
    return [step for step, priority in zip(flow.publications, priorities, strict=True) if priority < max(priorities)]


def _highest(flow):
    """A classic queue counts a maximum of 0 as 1."""
    settings = flow.scene.queues[flow.name].alone
    return max(1, settings["max-priority"]) if "max-priority" in settings else 0


def _maxima(scene, step):
    """Returns the `x-max-priority` of each queue that has one, and that this step's messages may reach."""
    declarations = [one for one in scene.earlier_steps if isinstance(one, Declare | Crowd)]
    reached = {queue for first in scene.targets(step) for queue in scene.downstream(first)}
    return {
        one.queue: one.arguments["x-max-priority"]
        for one in reversed(declarations)
        if one.queue in reached and isinstance(one.arguments.get("x-max-priority"), int)
    }


def has_shared_priority(flow):
    steps = [step for step in flow.publications if "priority" in properties_of(step)]
    return any(_maxima(flow.scene, step).keys() - {flow.name} for step in steps)


def _step_of(delivery, flow):
    return next((step for step in flow.publications if step.name == step_name(delivery.message)), None)


def _rank(delivery, flow):
    """Returns the priority by which a quorum queue orders this message."""
    step, priority = _step_of(delivery, flow), delivery.traits.get("priority")
    if step is None or priority is None:
        return DEFAULT_PRIORITY
    maxima = _maxima(flow.scene, step)
    is_ranked = maxima.keys() <= flow.scene.queues.keys()
    return min(HIGHEST_RANK, DEFAULT_PRIORITY + min(priority, max([0, *maxima.values()])) if is_ranked else priority)


def shares_priorities(flow):
    """The hook gives a message one rank for all its queues, or leaves it its own priority, where none counts as 4."""
    swap = _first_swap(flow)
    if not swap or not has_shared_priority(flow):
        return False
    passed, first = (_rank(one, flow) for one in swap)
    is_levelled = passed == first and gt(*_priorities(swap, highest=_highest(flow)))
    is_higher = any(lt(*_priorities(swap, default)) for default in (0, DEFAULT_PRIORITY))
    is_uncapped = first > DEFAULT_PRIORITY + _highest(flow) and eq(*_priorities(swap, highest=_highest(flow)))
    return flow.drops or is_higher or passed < first or is_levelled or is_uncapped


def mixes_dead_letters(flow):
    """The messages from each source keep their order, and two sources can have been set off by one step."""
    swap = _first_swap(flow, lambda one: (one.message, _source_of(one)))
    if not swap or _source_of(swap[0]) == _source_of(swap[1]):
        return False
    for source in {_source_of(one) for side in flow.deliveries for one in side}:
        alone, ours = ([one.message for one in side if _source_of(one) == source] for side in flow.deliveries)
        if any(map(ne, alone, ours)):
            return False
    is_fanned_out = any(len(flow.scene.targets(step)) > 1 for step in flow.publications)
    return all(map(_source_of, swap)) or is_fanned_out or _is_committed_with_source(swap, flow)


def _is_committed_with_source(swap, flow):
    """The transaction of the message that came directly has also published to the dead letter's queue."""
    direct, dead = sorted(swap, key=lambda one: bool(_source_of(one)))
    scene, step = flow.scene, _step_of(direct, flow)
    together = next((steps for steps in commits_of(scene) if step in steps), [])
    return any(one in together for one in scene.publications_for(_source_of(dead)))


def is_other_copy(difference, flow):
    """One publication has come from two sources, and each broker delivers another copy here."""
    if difference.aspect != Aspect.TRAIT or not TRAITS_OF_DEATH.fullmatch(difference.subject):
        return False
    pairs = zip(*flow.deliveries, strict=False)
    sources = next(({*map(_source_of, pair)} for pair in pairs if pair[0] is difference.delivery), set())
    step = _step_of(difference.delivery, flow)
    if not step or len(sources) != 2:
        return False
    if None not in sources:
        return mixes_dead_letters(flow)
    (source,), targets = sources - {None}, flow.scene.targets(step)
    return flow.name in targets and any(source in flow.scene.downstream(one) for one in targets - {flow.name})


def come_after_closing(flow):
    """A channel is closed on both brokers, and what its last step has sent to this queue reaches it only on one."""
    alone, ours = flow.deliveries
    has_failed = is_commit(flow.scene) and codes_in(flow.scene.alone) == codes_in(flow.scene.ours) != set()
    is_closed = has_failed or isinstance(flow.scene.step, Close)
    own = {step.name for step in transaction_of(flow.scene) if step in flow.publications}
    is_own = has_failed and all(step_name(one.message) in own for one in alone + ours) and _is_prefix(alone, ours)
    return is_closed and flow.ready[0] == flow.ready[1] and (is_own or all(map(_source_of, alone + ours)))


def _is_prefix(alone, ours):
    """Tells whether one broker has delivered the first of the other's messages."""
    return all(one.message == other.message for one, other in zip(alone, ours, strict=False))


def is_place_among_requeued(difference, flow):
    """One step has made dead letters, and has requeued messages in their next queue. Each kind keeps its order."""
    if difference.aspect != Aspect.DELIVERED or difference.subject not in flow.scene.downstream(flow.name) - {
        flow.name
    }:
        return False
    alone, ours = (
        {name: sorted(map(repr, got), key=lambda text: text.endswith("'")) for name, got in side.items()}
        for side in (difference.alone, difference.ours)
    )
    return alone == ours


def outlast_closed_consumer(flow):
    """RabbitMQ alone has lost them to a consumer that acknowledges nothing, and whose channel was being closed."""
    closed = {name for aspect, name in flow.scene.alone.values if aspect == Aspect.CLOSED}
    consumers = [one for one in flow.scene.steps if isinstance(one, Consume) and one.queue == flow.name]
    return flow.surplus > 0 and any(one.no_ack and one.channel in closed for one in consumers)


def circles(flow):
    """Its dead letters come back to it, and push out other messages at a limit, depending on when they do."""
    scene = flow.scene
    classic = [
        name for name in scene.downstream(flow.name) - scene.queues.keys() if flow.name in scene.downstream(name)
    ]
    lengths = [length for name in classic for length in scene.values_of(name, "max-length") if isinstance(length, int)]
    is_full = flow.exceeds(flow.published) or flow.published > min(lengths, default=inf)
    return is_full and scene.is_in_cycle(flow.name)


def _full_receivers(flow):
    """Returns the queues with a limit that get some publications both directly and as this queue's dead letters."""
    scene = flow.scene
    return {
        name
        for name in scene.downstream(flow.name) - {flow.name}
        if flow.drops and any(scene.values_of(name, key) for key in LIMITS)
        if any({name, flow.name} <= scene.targets(step) for step in flow.publications)
    }


def is_other_survivor(difference, flow):
    return difference.subject in _full_receivers(flow) and is_other_message(difference, flow)


def messages_of_full_receivers(flow):
    return [step for name in _full_receivers(flow) for step in flow.scene.publications_for(name)]


def has_reordered_commit(flow):
    """An earlier commit has left as many messages on both brokers, but others, or in another order."""
    return (flow.exceeds(flow.published) or flow.shortest_ttl == 0) and any(
        any(isinstance(one, Settle) and one.how != "ack" for one in steps)
        and any(one in steps for one in flow.publications)
        for steps in commits_of(flow.scene)
    )


def has_dropped_requeued(flow):
    """Its limit has dropped as many requeued messages on both brokers, but those that came back first on ours."""
    return not flow.refuses and flow.exceeds(flow.published) and any(map(may_requeue, flow.scene.earlier_steps))


def is_other_message(difference, flow):
    """This queue, or one that gets its dead letters, has delivered as many messages on both brokers."""
    if difference.aspect != Aspect.DELIVERED or difference.subject not in flow.scene.downstream(flow.name):
        return False
    return eq(*(sum(map(len, side.values())) for side in (difference.alone, difference.ours)))


def _source_of(delivery):
    return delivery.traits.get("header x-last-death-queue")


def is_own_delivery(difference, flow):
    return (difference.aspect, difference.subject) == (Aspect.DELIVERED, flow.name)


REQUEUED_FIRST = Cause(puts_requeued_first, is_own_delivery)
SHARED_PRIORITY = Cause(shares_priorities, is_own_delivery, all_if_dropping)
MIXED_DEAD_LETTERS = Cause(mixes_dead_letters, is_own_delivery, all_at_a_limit)
MIXED_AT_LIMIT = Cause(_full_receivers, is_other_survivor, messages_of_full_receivers)
AMONG_REQUEUED = Cause(lambda flow: flow.drops and may_requeue(flow.scene.step), is_place_among_requeued)
AFTER_CLOSING = Cause(come_after_closing, is_own_delivery)
CYCLE = Cause(circles, is_content, all_at_a_limit)
REORDERED_COMMIT = Cause(has_reordered_commit, is_other_message, all_at_a_limit)
CLOSED_CONSUMER = Cause(outlast_closed_consumer, is_content)
DROPPED_REQUEUED = Cause(has_dropped_requeued, is_other_message, all_at_a_limit)
OTHER_COPY = Cause(lambda flow: True, is_other_copy)
REQUEUED_DROPPED = Cause(drops_requeued_first, is_own_delivery, less_urgent_messages)
