"""Makes the stop of a member need consent if it has transient messages, which RabbitMQ drops at every stop. Pure.

The parameter `o` holds the reports of the platform and of the cluster. A *seat* is the place of one possible member.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from rmqcluster.base.commands import Command
from rmqcluster.deploy.rollout import planner
from rmqcluster.deploy.rollout.model import Consent, Observed, RolloutPlan, Seat, Step, StepKind, TransientLoss

QUEUES_MAX = 10  # how many queues are named


def stopped_by(o: Observed, steps: Iterable[Step]) -> list[Seat]:
    """Return the members that these steps restart, except those that are down and have nothing left to lose."""
    names = {name for step in steps if step.kind in (StepKind.RESTART, StepKind.FULL_STOP) for name in step.names}
    return [seat for seat in o.deployment.seats if seat.name in names and not planner.is_down(o, seat)]


def losses_of(member: str, queues: Sequence[Mapping[str, Any]] | None) -> list[TransientLoss]:
    """Read a member's answer to `survey --transient`. `queues` is None if it gave none."""
    if queues is None:
        return [TransientLoss(member)]
    return [TransientLoss(member, queue["vhost"], queue["queue"], queue["messages"]) for queue in queues]


def needing_consent(o: Observed, losses: Iterable[TransientLoss]) -> list[TransientLoss]:
    """Leave out the losses of members that restart only for new certificates.

    A renewal often runs unattended, and an expired certificate would keep every client out.
    """
    return [loss for loss in losses if not o.deployment.seat(loss.member).only_renews_certificates]


def with_losses(o: Observed, plan: RolloutPlan, losses: Sequence[TransientLoss]) -> RolloutPlan:
    """Add these losses to the plan, and mark the steps that cause them."""
    to_confirm = needing_consent(o, losses)
    members = {loss.member for loss in to_confirm}
    steps = tuple(
        replace(step, consent=step.consent or Consent.DISCARD) if members.intersection(step.names) else step
        for step in plan.steps
    )
    return replace(plan, differences=(*lines(losses), *plan.differences), steps=steps, transient=tuple(to_confirm))


def unforeseen(agreed: Iterable[TransientLoss], losses: Iterable[TransientLoss]) -> list[TransientLoss]:
    """Return the losses in queues that the `agreed` ones do not name. An uncounted member's loss covers its queues."""
    named = {(loss.member, loss.vhost, loss.queue) for loss in agreed}
    return [loss for loss in losses if named.isdisjoint({(loss.member, loss.vhost, loss.queue), (loss.member, "", "")})]


def still_drained(o: Observed, seats: Iterable[Seat]) -> list[str]:
    """Return a line for each of these members that is drained, as an interrupted run may have left it."""
    return [
        f"{seat.name} stays drained, and takes no clients until its restart or `{Command(f'revive {seat.node}')}`"
        for seat in seats
        if o.survey.member(seat.node).drained
    ]


def lines(losses: Iterable[TransientLoss]) -> list[str]:
    """Return a line for each loss, the largest first. Beyond `QUEUES_MAX`, the rest is summed up."""
    ordered = sorted(losses, key=lambda loss: (loss.messages is not None, -(loss.messages or 0)))
    named = [f"{loss.member}: {_in_words(loss)}" for loss in ordered[:QUEUES_MAX]]
    if rest := ordered[QUEUES_MAX:]:
        named.append(f"and {len(rest):,} more queues lose {sum(loss.messages or 0 for loss in rest):,}")
    return named


def _in_words(loss: TransientLoss) -> str:
    if loss.messages is None:
        return "its transient messages could not be counted, and any that it has are lost"
    return f"{loss.vhost} {loss.queue} loses its transient messages, as in any restart: {loss.messages:,}"
