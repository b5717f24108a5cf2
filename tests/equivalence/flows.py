"""What has gone through a quorum queue, and the differences in which a cause that is at work there can show."""

import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property
from math import inf
from operator import attrgetter

from tests.equivalence.observations import ABSENT, Aspect
from tests.equivalence.scene import LIMITS, Scene
from tests.equivalence.steps import (
    DELAY_MESSAGES,
    SHORT_TTL_MS,
    Call,
    Consume,
    Crowd,
    Delay,
    Get,
    Publish,
    Retry,
    Settle,
)
from tests.equivalence.symptoms import PRECONDITION_FAILED, codes_in

NAME_BYTES = 10  # No generated message has a longer name.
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
        return sum(map(count_of, self.publications))

    @property
    def largest_body(self):
        return max([NAME_BYTES, *(step.size for step in self.publications if isinstance(step, Publish))])

    @property
    def shortest_ttl(self):
        own = [int(one["expiration"]) for one in map(properties_of, self.publications) if "expiration" in one]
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
    def surplus_with_held(self):
        """It does not matter to this surplus whether a closed channel has given back its messages."""
        alone, ours = self._of_both(lambda seen: _ready(seen, self.name) + _handed_out(seen, self.name))
        return ours - alone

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


def properties_of(step):
    return step.properties if isinstance(step, Publish) else {}


def count_of(step):
    return DELAY_MESSAGES if isinstance(step, Delay) else step.count * (step.clients if isinstance(step, Crowd) else 1)


def _ready(seen, queue):
    return count if isinstance(count := seen.values.get((Aspect.READY, queue)), int) else 0


def _deliveries(seen, queue):
    return [one for _, got in sorted(seen.deliveries.get(queue, {}).items()) for one in got]


def _handed_out(seen, queue):
    held = sum(count for consumer, count in seen.held.items() if consumer.queue == queue)
    return held + sum(one.consumer.no_ack for one in _deliveries(seen, queue))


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
    if not is_commit(flow.scene):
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


def is_commit(scene):
    is_last = isinstance(scene.step, Publish) or (isinstance(scene.step, Call) and scene.step.method == "Tx.Commit")
    return is_last and Call(scene.step.channel, "Tx.Select") in scene.earlier_steps


def fails_only_alone(scene):
    return is_commit(scene) and codes_in(scene.alone) == {PRECONDITION_FAILED} and not codes_in(scene.ours)


def is_content_or_outcome(difference, flow):
    overflows = {side.get("overflow", "drop-head") for side in vars(flow.scene.queues[flow.name]).values()}
    return is_content(difference, flow) or (overflows != {"drop-head"} and is_outcome(difference, flow))


def is_any_effect(difference, flow):
    return is_content_or_outcome(difference, flow) or is_other_reason(difference, flow)


def is_other_reason(difference, flow):
    """A message has died in this queue, on one broker at its limit, and on the other by its TTL."""
    if difference.aspect != Aspect.TRAIT:
        return False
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
    queues_in: Callable = attrgetter("queues")  # returns the names of a scene's queues in which it can be at work

    def _flows(self, scene):
        return filter(self.is_at_work, (Flow(name, scene) for name in self.queues_in(scene)))

    def explains(self, difference, scene):
        return any(self.shows_as(difference, flow) for flow in self._flows(scene))

    def endangered(self, scene):
        return {step.name for flow in self._flows(scene) for step in self.may_lose(flow)}


def all_messages(flow):
    return flow.publications


def all_if_dropping(flow):
    return flow.publications if flow.drops else []


def all_at_a_limit(flow):
    """Returns those of this queue and of the receivers of its dead letters, where they have a limit."""
    flows = [Flow(name, flow.scene) for name in flow.scene.downstream(flow.name) if name in flow.scene.queues]
    return [step for one in flows if one.is_limited for step in one.publications]


def newest_messages(flow):
    """Returns those of the current step, or of the transaction that it commits."""
    return [one for one in flow.publications if one in (flow.scene.step, *transaction_of(flow.scene))]


def messages_of_dropping_queues(queues, scene):
    flows = [Flow(name, scene) for name in scene.queues if name in queues]
    steps = [step for flow in flows if flow.drops for step in flow.publications]
    for name in set(queues) - scene.queues.keys():  # A classic queue gets back what a closed channel has held, too.
        drops = any(scene.values_of(name, key) for key in (*LIMITS, "message-ttl"))
        steps += [step for step in scene.publications_for(name) if drops or "expiration" in properties_of(step)]
    return {step.name for step in steps}


def transaction_of(scene):
    """Returns the steps since the last commit or rollback of the channel that commits now."""
    steps = []
    for step in reversed(scene.earlier_steps if is_commit(scene) else []):
        if getattr(step, "channel", None) == scene.step.channel:
            if step.title in ("Tx.Commit", "Tx.Rollback", "Tx.Select") or (isinstance(step, Publish) and step.commits):
                return [*reversed(steps), scene.step]
            steps.append(step)
    return []


def commits_of(scene):
    """Yields the steps of each transaction that has been committed so far."""
    scenes = (replace(scene, earlier_steps=scene.steps[:at], step=one) for at, one in enumerate(scene.steps))
    return filter(None, map(transaction_of, scenes))


def may_requeue(step):
    if isinstance(step, Settle):
        return step.requeue
    return step is not None and step.title in ("Close", "Retry", "Basic.Recover", "Basic.RecoverAsync")
