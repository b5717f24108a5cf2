"""Recognizes the allowed differences that change which messages a queue has, and so show in many places at once.

Each has a test of whether it is at work in a quorum queue. It then explains what that queue and the receivers of its
dead letters count and deliver, and, if the queue refuses messages, what its publishers are told.
"""

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from math import inf
from operator import gt, lt, ne

from tests.equivalence.observations import ABSENT, Aspect
from tests.equivalence.scene import LIMITS, Scene
from tests.equivalence.side import COMMON_KEYS
from tests.equivalence.steps import (
    DELAY_MESSAGES,
    SHORT_TTL_MS,
    Call,
    Consume,
    Crowd,
    Declare,
    Delay,
    Get,
    Policy,
    Publish,
    Retry,
    Settle,
)
from tests.equivalence.symptoms import PRECONDITION_FAILED, codes_in

HIGHEST_PREFETCH_COUNT = 2000  # UNLIMITED_PREFETCH_COUNT in rabbit_fifo_client.erl
DEFAULT_PRIORITY = 4
RESUMING_SHARE = 0.8  # LOW_LIMIT in rabbit_fifo.hrl
NAME_BYTES, PROPERTY_BYTES = 10, 400  # No generated message has more. A dead letter's history is among its properties.
QUORUM_KEYS = {
    *("delivery-limit", "dead-letter-strategy", "max-in-memory-length", "max-in-memory-bytes", "target-group-size"),
    "delayed-retry-type",
}
REASONS = ("header x-death", "header x-first-death-reason", "header x-last-death-reason")


@dataclass(frozen=True)
class Flow:
    """What has gone through one quorum queue. Each pair is of RabbitMQ alone and of our cluster."""

    name: str
    scene: Scene

    @property
    def settings(self):
        return self.scene.queues[self.name].ours

    @property
    def length(self):
        return self.settings.get("max-length", inf)

    @property
    def bytes(self):
        return self.settings.get("max-length-bytes", inf)

    @property
    def is_limited(self):
        return any(key in self.settings for key in LIMITS)

    @property
    def refuses(self):
        return self.is_limited and self.settings.get("overflow") == "reject-publish"

    @property
    def drops(self):
        return (self.is_limited and not self.refuses) or self.shortest_ttl <= SHORT_TTL_MS

    @property
    def earlier_counts(self):
        return self.scene.earlier_counts.get(self.name) or [0]

    @cached_property
    def publications(self):
        return self.scene.publications_for(self.name)

    @property
    def published(self):
        return sum(map(_count_of, self.publications))

    @property
    def largest_body(self):
        return max([NAME_BYTES, *(step.size for step in self.publications if isinstance(step, Publish))])

    @property
    def shortest_ttl(self):
        own = [int(one["expiration"]) for one in map(_properties_of, self.publications) if "expiration" in one]
        sources = [self.settings, *self.scene.policies_of(self.name)]
        return min([inf, *own, *(one.get("message-ttl", inf) for one in sources)])

    @property
    def ready(self):
        return self._of_both(lambda seen: _ready(seen, self.name))

    @property
    def deliveries(self):
        return self._of_both(lambda seen: _deliveries(seen, self.name))

    @property
    def surplus(self):
        """How many more messages ours has kept or has just delivered."""
        return self._surplus_in({self.name})

    @property
    def surplus_downstream(self):
        return self._surplus_in(self.scene.downstream(self.name))

    @property
    def more_refusals(self):
        alone, ours = self._of_both(_refusals)
        return ours - alone

    def exceeds(self, count):
        """Tells whether so many messages can be over a limit of a classic queue."""
        return count > self.length or count * self.largest_body > self.bytes

    def _surplus_in(self, queues):
        alone, ours = self._of_both(lambda seen: sum(_ready(seen, one) + len(_deliveries(seen, one)) for one in queues))
        return ours - alone

    def _of_both(self, read):
        return read(self.scene.alone), read(self.scene.ours)


def _properties_of(step):
    return step.properties if isinstance(step, Publish) else {}


def _count_of(step):
    return DELAY_MESSAGES if isinstance(step, Delay) else step.count * (step.clients if isinstance(step, Crowd) else 1)


def _ready(seen, queue):
    return count if isinstance(count := seen.values.get((Aspect.READY, queue)), int) else 0


def _deliveries(seen, queue):
    return [one for _, got in sorted(seen.deliveries.get(queue, {}).items()) for one in got]


def _refusals(seen):
    """Counts the nacks and the failed commits."""
    outcomes = [
        Counter(value) for (aspect, _), value in seen.values.items() if aspect in (Aspect.PUBLISHED, Aspect.CLOSED)
    ]
    return sum(one["nack"] + one[PRECONDITION_FAILED] for one in outcomes)


def _answers(difference, pattern):
    """Returns both lists of answers, without what matches the pattern."""
    both = (() if side == ABSENT else side for side in (difference.alone, difference.ours))
    return [[rest for answer in side if (rest := re.sub(pattern, "", answer))] for side in both]


def is_count(difference, flow):
    """It is a number of messages in this queue, or in one that gets its dead letters."""
    queues, step = flow.scene.downstream(flow.name), flow.scene.step
    if difference.aspect == Aspect.READY:
        return difference.subject in queues and {type(difference.alone), type(difference.ours)} == {int}
    if difference.aspect != Aspect.ANSWERS:
        return False
    queue = step.values.get("queue") if isinstance(step, Call) else getattr(step, "queue", None)
    alone, ours = _answers(difference, r"\(\d+\)")
    return alone == ours and (flow.scene.last_declared(step.channel) if queue == "" else queue) in queues


def is_content(difference, flow):
    """It is a count, or what one of these queues delivers."""
    queues, step = flow.scene.downstream(flow.name), flow.scene.step
    if difference.aspect == Aspect.ANSWERS and isinstance(step, Get | Retry):
        alone, ours = _answers(difference, r"Basic\.Get.*")
        return alone == ours and (step.queue or flow.scene.last_declared(step.channel)) in queues
    return is_count(difference, flow) or (difference.aspect == Aspect.DELIVERED and difference.subject in queues)


def is_outcome(difference, flow):
    """It is an ack in place of a nack, or a commit that succeeds in place of one that fails, or the reverse."""
    step = flow.scene.step
    if difference.aspect == Aspect.PUBLISHED:
        alone, ours = (Counter(() if side == ABSENT else side) for side in (difference.alone, difference.ours))
        is_of_queue = step_name(difference.subject) in {one.name for one in flow.publications}
        return is_of_queue and alone.total() == ours.total() and {*(alone - ours), *(ours - alone)} == {"ack", "nack"}
    if not _commits(flow.scene):
        return False
    if difference.subject != step.channel:
        return _follows_from_closing(difference, flow.scene)
    if difference.aspect == Aspect.ANSWERS:
        return _answers(difference, r"Tx\.CommitOk") == [[], []]
    codes = {code for side in (difference.alone, difference.ours) if side != ABSENT for code in side}
    return difference.aspect == Aspect.CLOSED and codes == {PRECONDITION_FAILED}


def _follows_from_closing(difference, scene):
    """The commit has closed the channel on one broker, which ends its consumers and gives back what they hold."""
    steps = [one for one in scene.earlier_steps if isinstance(one, Consume | Get) and one.channel == scene.step.channel]
    sources = {one.queue or scene.last_declared(one.channel) for one in steps}
    return (
        difference.aspect in (Aspect.CONSUMERS, Aspect.READY, Aspect.DELIVERED)
        and any(difference.subject in scene.downstream(queue) for queue in sources)
        and codes_in(scene.alone) ^ codes_in(scene.ours) == {PRECONDITION_FAILED}
    )


def _commits(scene):
    is_last = isinstance(scene.step, Publish) or (isinstance(scene.step, Call) and scene.step.method == "Tx.Commit")
    return is_last and Call(scene.step.channel, "Tx.Select") in scene.earlier_steps


def is_content_or_outcome(difference, flow):
    overflows = {side.get("overflow", "drop-head") for side in vars(flow.scene.queues[flow.name]).values()}
    return is_content(difference, flow) or (overflows != {"drop-head"} and is_outcome(difference, flow))


def is_any_effect(difference, flow):
    """A message may also have died for another reason in this queue."""
    if difference.aspect != Aspect.TRAIT:
        return is_content_or_outcome(difference, flow)
    deaths = difference.delivery.traits.get("header x-death", ())
    reasons = r"expired|maxlen"
    return (
        difference.subject in REASONS
        and any(death["queue"] == flow.name for death in deaths)
        and re.sub(reasons, "", str(difference.alone)) == re.sub(reasons, "", str(difference.ours))
    )


def step_name(message):
    return message.partition(".")[0]


@dataclass(frozen=True)
class Cause:
    is_at_work: Callable  # in a flow
    shows_as: Callable  # takes a difference and a flow
    may_lose: Callable | None = None  # returns those of a flow's publications that it may lose

    def _flows(self, scene):
        return filter(self.is_at_work, (Flow(name, scene) for name in scene.queues))

    def explains(self, difference, scene):
        return any(self.shows_as(difference, flow) for flow in self._flows(scene))

    def endangered(self, scene):
        return {step.name for flow in self._flows(scene) for step in self.may_lose(flow)}


def all_messages(flow):
    return flow.publications


def all_if_dropping(flow):
    return flow.publications if flow.drops else []


def all_at_a_limit(flow):
    return flow.publications if flow.is_limited else []


def newest_messages(flow):
    """Returns those of the current step, or of the transaction that it commits."""
    return [one for one in flow.publications if one in (flow.scene.step, *_transaction(flow.scene))]


def accepted_and_dropped(flow):
    """RabbitMQ alone has refused them. Ours has accepted them for a queue that drops messages on either broker."""
    flows = [Flow(name, flow.scene) for name in flow.scene.queues]
    return [step for one in flows if one.drops for step in newest_messages(one)]


def expiring_messages(flow):
    """A classic queue may overlook that their time is up, and deliver one of them late."""
    sources = [flow.settings, *flow.scene.policies_of(flow.name)]
    ttl = min(one.get("message-ttl", inf) for one in sources)
    return [
        one for one in flow.publications if min(ttl, float(_properties_of(one).get("expiration", inf))) <= SHORT_TTL_MS
    ]


def delayed_messages(flow):
    return [one for one in flow.publications if "x-opt-delivery-time" in _properties_of(one).get("headers", {})]


def messages_of_dropping_queues(queues, scene):
    flows = [Flow(name, scene) for name in scene.queues if name in queues]
    return {step.name for flow in flows if flow.drops for step in flow.publications}


def _transaction(scene):
    """Returns the steps since the last commit or rollback of the channel that commits now."""
    steps = []
    for step in reversed(scene.earlier_steps if _commits(scene) else []):
        if getattr(step, "channel", None) == scene.step.channel:
            if step.title in ("Tx.Commit", "Tx.Rollback", "Tx.Select") or (isinstance(step, Publish) and step.commits):
                return [*reversed(steps), scene.step]
            steps.append(step)
    return []


def settles_first(flow):
    """Messages go to a quorum queue with a low priority, so that an acknowledgement overtakes them."""
    steps = _transaction(flow.scene)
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
    return is_full and len(ours) > len(alone) and flow.surplus > 0


def _first_swap(flow):
    """Returns the first pair of deliveries that differ, if both brokers have made as many."""
    alone, ours = flow.deliveries
    pairs = zip(alone, ours, strict=True) if len(alone) == len(ours) else ()
    return next((pair for pair in pairs if pair[0].message != pair[1].message), None)


def _priorities(deliveries, default=0, highest=inf):
    return [min(highest, one.traits.get("priority", default)) for one in deliveries]


def puts_requeued_first(flow):
    swap, highest = _first_swap(flow), flow.scene.queues[flow.name].alone.get("max-priority", 0)
    return bool(swap) and swap[1].traits["redelivered"] and gt(*_priorities(swap, highest=highest))


def shares_priorities(flow):
    """The hook gives a message one rank for all its queues, or leaves it its own priority, where none counts as 4."""
    scene, swap = flow.scene, _first_swap(flow)
    declarations = [one for one in scene.earlier_steps if isinstance(one, Declare | Crowd) and one.queue != flow.name]
    shared = [
        step for one in declarations if "x-max-priority" in one.arguments for step in scene.publications_for(one.queue)
    ]
    if not any("priority" in _properties_of(step) and step in shared for step in flow.publications):
        return False
    return bool(swap) and (flow.drops or any(lt(*_priorities(swap, default)) for default in (0, DEFAULT_PRIORITY)))


def mixes_dead_letters(flow):
    """The messages from each source keep their order, and two sources can have been set off by one step."""
    swap = _first_swap(flow)
    if not swap or _source_of(swap[0]) == _source_of(swap[1]):
        return False
    for source in {_source_of(one) for side in flow.deliveries for one in side}:
        alone, ours = ([one.message for one in side if _source_of(one) == source] for side in flow.deliveries)
        if any(map(ne, alone, ours)):
            return False
    return all(map(_source_of, swap)) or any(len(flow.scene.targets(step)) > 1 for step in flow.publications)


def _source_of(delivery):
    return delivery.traits.get("header x-last-death-queue")


def is_own_delivery(difference, flow):
    return (difference.aspect, difference.subject) == (Aspect.DELIVERED, flow.name)


def commits_to_successor(flow):
    """A classic queue is addressed by its process, and a quorum queue by its name."""
    steps = flow.scene.earlier_steps
    first = next(
        (at for at, one in enumerate(steps) if one in flow.publications and one in _transaction(flow.scene)), None
    )
    later = [] if first is None else steps[first:]
    is_deleted = any(one.title == "Queue.Delete" and one.values["queue"] == flow.name for one in later)
    return is_deleted and flow.more_refusals < 0 and flow.surplus >= 0


def holds_highest_prefetch(flow):
    alone, ours = flow.scene.alone.held, flow.scene.ours.held
    is_capped = [
        ours[one] == HIGHEST_PREFETCH_COUNT < alone[one] for one in ours if one.queue == flow.name and not one.prefetch
    ]
    return any(is_capped) and flow.surplus == 0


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
    return flow.surplus > 0 and flow.exceeds(alone + 1)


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
    is_passed = "max-priority" in flow.scene.queues[flow.name].alone or any(map(_may_requeue, flow.scene.steps))
    expiring = sum(map(_count_of, expiring_messages(flow)))
    return is_passed and flow.ready[1] > 0 and 0 < -flow.surplus <= expiring


def _may_requeue(step):
    if isinstance(step, Settle):
        return step.requeue
    return step is not None and step.title in ("Close", "Retry", "Basic.Recover", "Basic.RecoverAsync")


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


def holds_back(flow):
    delayed = delayed_messages(flow)
    alone, ours = ([one for one in side if "header x-opt-delivery-time" in one.traits] for side in flow.deliveries)
    return not ours and bool(alone or 0 < -flow.surplus <= sum(map(_count_of, delayed)))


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


REQUEUED_FIRST = Cause(puts_requeued_first, is_own_delivery)
SHARED_PRIORITY = Cause(shares_priorities, is_own_delivery, all_if_dropping)
EARLY_EXPIRY = Cause(expires_behind_others, is_early_dead_letter, expiring_messages)
MIXED_DEAD_LETTERS = Cause(mixes_dead_letters, is_own_delivery, all_at_a_limit)
FULL_REQUEUE = Cause(requeues_beyond_limit, is_content)
COMMIT_ORDER = Cause(settles_first, is_content)
SUCCESSOR = Cause(commits_to_successor, lambda *both: is_content(*both) or is_outcome(*both), accepted_and_dropped)
HIGHEST_PREFETCH = Cause(holds_highest_prefetch, is_content)
LATE_LIMIT = Cause(keeps_messages_at_late_limit, is_content)
OVERSHOOT = Cause(overshoots, is_content_or_outcome, accepted_and_dropped)
PAUSE = Cause(pauses, is_content_or_outcome, newest_messages)
LATE_REJECT_DLX = Cause(dead_letters_oldest, is_content_or_outcome, all_messages)
BYTES = Cause(counts_properties, is_any_effect, all_messages)
COUNTED_EXPIRED = Cause(counts_expired, is_higher_count)
ZERO_TTL = Cause(keeps_zero_ttl, is_any_effect, all_at_a_limit)
DELIVERY_TIME = Cause(holds_back, is_content, delayed_messages)
QUORUM_POLICY = Cause(follows_quorum_policy, is_content_or_outcome, all_messages)
