"""What a row of `allowed.py` may know about a difference: the program so far, and the settings of its queues."""

import re
from dataclasses import dataclass, field
from itertools import dropwhile

from tests.equivalence.observations import Observation
from tests.equivalence.steps import DELAY_QUEUE, Call, Consume, Crowd, Declare, Delay, Policy, Publish, Step

DEAD_LETTER_ROUTE = "dead-letter-exchange", "dead-letter-routing-key"
LIMITS = "max-length", "max-length-bytes"


def as_settings(arguments):
    return {key.removeprefix("x-"): value for key, value in arguments.items()}


def settings_of(row):
    """Returns what a queue's arguments and policies amount to, from its row in the management API."""
    policy, arguments = dict(row["effective_policy_definition"]), as_settings(dict(row["arguments"]))
    lowest = {
        key: min(policy[key], arguments[key]) for key in (*LIMITS, "message-ttl") if key in policy and key in arguments
    }
    preferred = {"overflow": policy["overflow"]} if row["type"] == "quorum" and "overflow" in policy else {}
    return policy | arguments | lowest | preferred


@dataclass(frozen=True)
class Queue:
    """Its settings on each broker, with the keys of a policy."""

    alone: dict
    ours: dict


@dataclass(frozen=True)
class Scene:
    """The step in which a difference was seen."""

    earlier_steps: list
    step: Step | None  # None at the end of the program
    alone: Observation
    ours: Observation
    queues: dict = field(default_factory=dict)  # a `Queue` by name, for each that is a quorum queue on our cluster
    earlier_counts: dict = field(default_factory=dict)  # by queue: its ready messages after each earlier step

    @property
    def steps(self):
        return [*self.earlier_steps, self.step]

    def policies_of(self, queue, only_late=False):
        """Returns the definition of each policy that has ever matched this queue, or that was set after it was made."""
        steps = self.steps
        if only_late:
            steps = dropwhile(lambda one: not (isinstance(one, Declare | Crowd) and one.queue == queue), steps)
        found = [one.definition for one in steps if isinstance(one, Policy) and re.fullmatch(one.pattern, queue)]
        return [one for one in found if not isinstance(one.get("max-length"), str)]  # RabbitMQ has refused that.

    def values_of(self, queue, key):
        """Returns each value that a declaration or a policy has given to this setting of the queue."""
        declarations = [one for one in self.steps if isinstance(one, Declare | Crowd) and one.queue == queue]
        sources = [as_settings(one.arguments) for one in declarations] + self.policies_of(queue)
        return [one[key] for one in sources if key in one]

    def publications_for(self, queue):
        """Returns the steps whose messages may have come to this queue, directly or as dead letters."""
        steps = [step for step in self.steps if isinstance(step, Publish | Crowd | Delay)]
        return [step for step in steps if any(queue in self.downstream(first) for first in self.targets(step))]

    def downstream(self, queue):
        """Returns this queue, and those that its dead letters may have reached."""
        found, left = set(), {queue}
        while left:
            found |= left
            left = {target for name in left for target in self._dead_letter_targets(name)} - found
        return found

    def is_in_cycle(self, queue):
        """Tells whether its dead letters may come back to it from another queue."""
        return any(queue in self.downstream(other) for other in self.downstream(queue) - {queue})

    def _dead_letter_targets(self, queue):
        declarations = [one for one in self.steps if isinstance(one, Declare | Crowd) and one.queue == queue]
        declarations += [one for one in self.steps if isinstance(one, Delay) and queue == DELAY_QUEUE]
        sources = [as_settings(one.arguments) for one in declarations] + self.policies_of(queue)
        exchanges, keys = ({one[key] for one in sources if key in one} for key in DEAD_LETTER_ROUTE)
        return (keys if "" in exchanges else set()) | (self._bound_queues() if any(exchanges) else set())

    def targets(self, step):
        """Returns the queues to which this step may have published directly."""
        if not isinstance(step, Publish):
            return {step.queue if isinstance(step, Crowd) else DELAY_QUEUE}
        headers = step.properties.get("headers", {})
        return self._bound_queues() if step.exchange else {step.key, *headers.get("CC", ()), *headers.get("BCC", ())}

    def _bound_queues(self):
        return {one.values["queue"] for one in self.steps if isinstance(one, Call) and one.method == "Queue.Bind"}

    def was_declared_with(self, queue, argument):
        declarations = [one for one in self.earlier_steps if isinstance(one, Declare | Crowd) and one.queue == queue]
        creations = [one for one in declarations if not getattr(one, "passive", False)]
        return bool(creations and creations[0].arguments.get(argument))

    def last_declared(self, channel):
        declarations = [one for one in self.earlier_steps if isinstance(one, Declare) and one.channel == channel]
        return declarations[-1].queue if declarations else ""

    def changed_global_prefetch(self, consumer):
        """Returns the last global prefetch of a consumer's channel if it has set one before and after, or None."""
        steps = self.steps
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
