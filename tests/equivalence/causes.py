"""Recognizes the allowed differences that change which messages a queue has, and so show in many places at once.

Each has a test of whether it is at work in a quorum queue. It then explains what that queue and the receivers of its
dead letters count and deliver, and, if the queue refuses messages, what its publishers are told.
"""

import re
from math import inf

from tests.equivalence.flows import (
    Cause,
    Flow,
    all_at_a_limit,
    all_messages,
    count_of,
    fails_only_alone,
    is_any_effect,
    is_commit,
    is_content,
    is_content_or_outcome,
    is_count,
    is_other_reason,
    is_outcome,
    may_requeue,
    messages_of_dropping_queues,
    newest_messages,
    properties_of,
    transaction_of,
)
from tests.equivalence.observations import ABSENT, Aspect
from tests.equivalence.orders import has_shared_priority
from tests.equivalence.scene import LIMITS
from tests.equivalence.side import COMMON_KEYS, NOT_FOUND
from tests.equivalence.steps import (
    SHORT_TTL_MS,
    Policy,
    Publish,
    Settle,
)
from tests.equivalence.symptoms import PRECONDITION_FAILED, codes_in, is_crash_at_other_type

HIGHEST_PREFETCH_COUNT = 2000  # UNLIMITED_PREFETCH_COUNT in rabbit_fifo_client.erl
RESUMING_SHARE = 0.8  # LOW_LIMIT in rabbit_fifo.hrl
PROPERTY_BYTES = 400  # No generated message has more. A dead letter's history is among its properties.
QUORUM_KEYS = {
    *("delivery-limit", "dead-letter-strategy", "max-in-memory-length", "max-in-memory-bytes", "target-group-size"),
    "delayed-retry-type",
}


def accepted_and_dropped(flow):
    """RabbitMQ alone has refused them. Ours has accepted them for a queue that drops messages on either broker."""
    flows = [Flow(name, flow.scene) for name in flow.scene.queues]
    return [step for one in flows if one.drops for step in newest_messages(one)]


def expiring_messages(flow):
    """A classic queue may overlook that their time is up, and deliver one of them late."""
    sources = [flow.settings, *flow.scene.policies_of(flow.name)]
    ttl = min(one.get("message-ttl", inf) for one in sources)
    return [
        one for one in flow.publications if min(ttl, float(properties_of(one).get("expiration", inf))) <= SHORT_TTL_MS
    ]


def delayed_messages(flow):
    return [one for one in flow.publications if "x-opt-delivery-time" in properties_of(one).get("headers", {})]


def settles_first(flow):
    """Messages go to a quorum queue with a low priority, so that an acknowledgement overtakes them."""
    steps = transaction_of(flow.scene)
    settlements = [step for step in steps if isinstance(step, Settle)]
    publishes_to = {
        queue
        for queue in flow.scene.downstream(flow.name)
        for one in flow.scene.publications_for(queue)
        if one in steps
    }
    if flow.name in publishes_to and (flow.is_limited or flow.shortest_ttl == 0):
        return bool(settlements) and flow.surplus >= 0
    return bool(publishes_to) and any(step.how != "ack" for step in settlements) and flow.surplus_downstream == 0


def requeues_beyond_limit(flow):
    """A classic queue drops what is too much before it delivers again, and a quorum queue afterwards."""
    alone, ours = ([one for one in side if one.traits["redelivered"]] for side in flow.deliveries)
    is_full = not flow.refuses and flow.exceeds(len(flow.deliveries[1]) + flow.ready[1])
    makes_room = may_requeue(flow.scene.step) and len(ours) == len(alone) > 0 and flow.ready[1] == flow.length
    return is_full and (len(ours) > len(alone) or makes_room) and flow.surplus > 0


def commits_to_successor(flow):
    """A classic queue is addressed by its process, and a quorum queue by its name."""
    steps = flow.scene.earlier_steps
    first = next(
        (at for at, one in enumerate(steps) if one in flow.publications and one in transaction_of(flow.scene)), None
    )
    later = [] if first is None else steps[first:]
    is_deleted = any(one.title == "Queue.Delete" and one.values["queue"] == flow.name for one in later)
    has_as_many = max(flow.surplus, flow.surplus_with_held) >= 0 or bool(delayed_messages(flow))
    return is_deleted and flow.more_refusals < 0 and has_as_many


def is_failed_commit_to_deleted_queue(difference, scene):
    """RabbitMQ alone drops these messages, and reports success."""
    has_lost_target = any(
        later.title == "Queue.Delete" and later.values["queue"] in scene.targets(step)
        for step in transaction_of(scene)
        if isinstance(step, Publish)
        for later in scene.steps[scene.steps.index(step) : -1]
    )
    fails_only_ours = codes_in(scene.ours) == {PRECONDITION_FAILED} and not codes_in(scene.alone)
    return has_lost_target and fails_only_ours and difference.subject == scene.step.channel


def messages_of_crashed_channel(scene):
    """Its publisher is told of the error, and sends no more. What it has held goes back, perhaps into a full queue."""
    if not is_crash_at_other_type(None, scene):
        return set()
    published = [step.name for step in (*transaction_of(scene), scene.step) if isinstance(step, Publish)]
    return {*published, *messages_of_dropping_queues({one.queue for one in scene.alone.held}, scene)}


def meets_old_limit(flow):
    """The policy has made this queue drop messages, and has changed the limit of a classic one that gets them."""
    scene = flow.scene
    if not isinstance(scene.step, Policy) or flow.ready[1] >= flow.earlier_counts[-1] or flow.surplus:
        return False
    classic = scene.downstream(flow.name) - scene.queues.keys()
    return any(len(scene.policies_of(name)) > 1 and scene.values_of(name, key) for name in classic for key in LIMITS)


def holds_highest_prefetch(flow):
    alone, ours = flow.scene.alone.held, flow.scene.ours.held
    unlimited = [one for one in ours if one.queue == flow.name and not one.prefetch]
    waiting = sum(alone[one] - ours[one] for one in unlimited if ours[one] == HIGHEST_PREFETCH_COUNT < alone[one])
    return waiting > 0 and 0 <= -flow.surplus <= (waiting if flow.is_limited or flow.drops else 0)


def newest_if_missing(flow):
    return newest_messages(flow) if flow.surplus < 0 else []


def is_waiting_or_refused(difference, flow):
    return is_content(difference, flow) or (flow.refuses and flow.more_refusals > 0 and is_outcome(difference, flow))


def overrides_overflow(flow):
    """A classic queue prefers its argument, and a quorum queue its policy."""
    scene = flow.scene
    imposed = [one for one in scene.steps if isinstance(one, Policy) and one.is_of_operator]
    return (
        flow.refuses
        and scene.was_declared_with(flow.name, "x-overflow")
        and scene.queues[flow.name].alone.get("overflow") == "drop-head"
        and any(one.definition.get("overflow") == "reject-publish" for one in imposed)
        and flow.exceeds(flow.published)
    )


def ignores_old_delivery(flow):
    """A classic queue knows a delivery by its position in the queue, which a message of its successor has too.

    It then also fails to give a consumer credit for the later ones in the same acknowledgement.
    """
    settled, (alone, ours) = flow.scene.alone.settled_orphans[flow.name], map(len, flow.deliveries)
    lacks_credit = settled > 0 and ours > alone and flow.surplus == 0
    return lacks_credit or 0 < max(abs(flow.surplus), abs(flow.surplus_downstream), abs(ours - alone)) <= settled


def crashes_at_old_delivery(flow):
    """A classic queue fails if none of its messages has that position, and is then unavailable for a moment."""
    is_away = flow.scene.alone.values.get((Aspect.READY, flow.name)) == f"error {NOT_FOUND}"
    has_cancelled = any(aspect == Aspect.CANCELLED for aspect, _ in flow.scene.alone.values)
    settles = isinstance(flow.scene.step, Settle) or is_commit(flow.scene)
    return (is_away or has_cancelled) and settles and flow.scene.alone.settled_orphans[flow.name] > 0


def is_effect_of_crash(difference, flow):
    return difference.subject == flow.name or is_count(difference, flow) or is_cancelled_alone(difference)


def is_cancelled_alone(difference):
    """A channel takes the end of a classic queue's process for that of the present queue with its name."""
    return difference.aspect == Aspect.CANCELLED and difference.ours == ABSENT


def keeps_messages_at_late_limit(flow):
    """A classic queue applies a policy's limit before its `overflow`, and so drops its oldest messages that once."""
    (alone, ours), before = flow.ready, flow.earlier_counts[-1]
    return isinstance(flow.scene.step, Policy) and flow.refuses and alone < ours == before and flow.exceeds(alone + 1)


def overshoots(flow):
    """A quorum queue tells its publishers to stop once it is over its limit, and never refuses a message itself."""
    if not flow.refuses or flow.more_refusals > 0:
        return False
    step, (alone, ours) = flow.scene.step, flow.ready
    if flow.shortest_ttl <= SHORT_TTL_MS:  # They have expired before they are counted.
        return flow.exceeds(flow.published) and (flow.surplus_downstream > 0 or flow.more_refusals < 0)
    is_told = isinstance(step, Publish) and (step.exchange, step.key) == ("", flow.name) and step.one_by_one
    if is_told and flow.more_refusals and ours > max(flow.length + 1, flow.earlier_counts[-1]):
        return False
    surplus = flow.surplus_with_held if fails_only_alone(flow.scene) else flow.surplus
    is_held_back = flow.more_refusals < 0 and bool(delayed_messages(flow))  # Those are not counted.
    return (max(surplus, flow.surplus) > 0 or is_held_back) and flow.exceeds(alone + 1)


def pauses(flow):
    is_above = max(flow.ready[1], flow.earlier_counts[-1]) > int(RESUMING_SHARE * min(flow.length, flow.published))
    return flow.refuses and flow.surplus < 0 and is_above and max(flow.earlier_counts) > flow.length


def dead_letters_oldest(flow):
    """The queues have as many messages, so the difference may show only after the policy has gone again."""
    sources = [flow.settings, *flow.scene.policies_of(flow.name)]
    lowest = {key: min(one.get(key, inf) for one in sources) for key in LIMITS}
    return (
        any(one.get("overflow") == "reject-publish-dlx" for one in flow.scene.policies_of(flow.name, only_late=True))
        and any("dead-letter-exchange" in one for one in sources)
        and (flow.published > lowest["max-length"] or flow.published * flow.largest_body > lowest["max-length-bytes"])
    )


def counts_properties(flow):
    count = flow.published if flow.shortest_ttl <= SHORT_TTL_MS else flow.ready[1] + 1
    room = flow.bytes * (RESUMING_SHARE if flow.refuses else 1)
    has_less = flow.surplus < 0 or flow.more_refusals > 0 or flow.shortest_ttl <= SHORT_TTL_MS
    return has_less and count * (flow.largest_body + PROPERTY_BYTES) > room


def counts_expired(flow):
    """A classic queue drops a message with a TTL of 0 as it arrives, and others once it has delivered the head."""
    is_behind = flow.ready[0] > 0 or flow.earlier_counts[-1] > 0
    return flow.shortest_ttl <= SHORT_TTL_MS and is_behind and flow.surplus >= 0


def expires_behind_others(flow):
    """A quorum queue looks at the first requeued message and the first of each priority, a classic one at its head."""
    has_priorities = "max-priority" in flow.scene.queues[flow.name].alone or has_shared_priority(flow)
    is_passed = has_priorities or any(map(may_requeue, flow.scene.steps)) or bool(flow.scene.ours.ever_closed)
    expiring = sum(map(count_of, expiring_messages(flow)))
    return is_passed and flow.ready[1] > 0 and 0 < -flow.surplus <= expiring


def is_early_dead_letter(difference, flow):
    return is_count(difference, flow) or (is_content(difference, flow) and difference.subject != flow.name)


def is_higher_count(difference, flow):
    if not is_count(difference, flow):
        return False
    if difference.aspect == Aspect.READY:
        return difference.subject == flow.name and 0 < difference.alone < difference.ours
    alone, ours = (map(int, re.findall(r"\d+", str(side))) for side in (difference.alone, difference.ours))
    return all(one <= other for one, other in zip(alone, ours, strict=True))


def keeps_zero_ttl(flow):
    alone, ours = flow.deliveries
    return flow.shortest_ttl == 0 and (flow.exceeds(flow.published) or len(ours) > len(alone))


def expires_at_limit(flow):
    return 0 < flow.shortest_ttl <= SHORT_TTL_MS and flow.exceeds(flow.published)


def holds_back(flow):
    delayed = delayed_messages(flow)
    alone, ours = ([one for one in side if "header x-opt-delivery-time" in one.traits] for side in flow.deliveries)
    missing = delayed and delayed + expiring_messages(flow)  # Those no longer wait behind the delayed ones.
    is_counted = delayed and flow.scene.step and flow.scene.step.title in ("Queue.Purge", "Queue.Delete")
    return not ours and bool(alone or is_counted or 0 < -flow.surplus <= sum(map(count_of, missing)))


def follows_quorum_policy(flow):
    """RabbitMQ alone ignores the whole policy, so its other keys make a difference too."""
    policies = [one for one in flow.scene.policies_of(flow.name) if not QUORUM_KEYS.isdisjoint(one)]
    classic = flow.scene.queues[flow.name].alone
    return any(
        policy.get("delivery-limit", -1) >= 0
        or policy.get("delayed-retry-type") == "all"
        or any(classic.get(key) != flow.settings.get(key) for key in COMMON_KEYS)
        for policy in policies
    )


EARLY_EXPIRY = Cause(expires_behind_others, is_early_dead_letter, expiring_messages)
FULL_REQUEUE = Cause(requeues_beyond_limit, is_content)
COMMIT_ORDER = Cause(settles_first, is_content)
SUCCESSOR = Cause(
    commits_to_successor,
    lambda *both: is_content(*both) or is_outcome(*both) or is_cancelled_alone(both[0]),
    lambda flow: accepted_and_dropped(flow) + all_at_a_limit(flow),
)
HIGHEST_PREFETCH = Cause(holds_highest_prefetch, is_waiting_or_refused, newest_if_missing)
LATE_OVERFLOW = Cause(overrides_overflow, is_content_or_outcome, newest_messages)
OLD_DELIVERY = Cause(ignores_old_delivery, is_content, queues_in=lambda scene: scene.alone.settled_orphans)
CRASH_ALONE = Cause(crashes_at_old_delivery, is_effect_of_crash)
OLD_LIMIT = Cause(meets_old_limit, is_content, all_messages)
LATE_LIMIT = Cause(keeps_messages_at_late_limit, is_content)
OVERSHOOT = Cause(overshoots, is_content_or_outcome, lambda flow: accepted_and_dropped(flow) + delayed_messages(flow))
PAUSE = Cause(pauses, is_content_or_outcome, newest_messages)
LATE_REJECT_DLX = Cause(dead_letters_oldest, is_content_or_outcome, all_messages)
BYTES = Cause(counts_properties, is_any_effect, all_messages)
COUNTED_EXPIRED = Cause(counts_expired, is_higher_count)
EITHER_REASON = Cause(expires_at_limit, is_other_reason)
ZERO_TTL = Cause(keeps_zero_ttl, is_any_effect, all_at_a_limit)
DELIVERY_TIME = Cause(holds_back, is_content, lambda flow: delayed_messages(flow) + all_at_a_limit(flow))
QUORUM_POLICY = Cause(follows_quorum_policy, is_content_or_outcome, all_messages)
