"""Makes a move need consent if its member has transient messages, which are in no file that could be copied. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.deploy.rollout.model import Consent, RolloutPlan


def with_losses(plan: RolloutPlan, member: str, queues: Sequence[Mapping[str, Any]] | None) -> RolloutPlan:
    """Add to the plan what this member loses by stopping. `queues` is None if they could not be counted."""
    if queues is None:
        lines = ["its transient messages could not be counted, and any that it has are lost"]
    else:
        lines = [_in_words(queue) for queue in sorted(queues, key=lambda queue: -queue["messages"])]
    if not lines:
        return plan
    steps = tuple(
        replace(step, consent=step.consent or Consent.DISCARD) if member in step.names else step for step in plan.steps
    )
    return replace(plan, differences=(*(f"{member}: {line}" for line in lines), *plan.differences), steps=steps)


def _in_words(queue: Mapping[str, Any]) -> str:
    return f"{queue['vhost']} {queue['queue']} loses its transient messages, as in any restart: {queue['messages']:,}"
