"""Adds to the plan of a drain what the member's stop would drop, since a drain is mostly followed by one."""

from dataclasses import replace

from rmqcluster.access.session import Session
from rmqcluster.cluster.control.plans import Plan
from rmqcluster.cluster.status.format import in_full, name
from rmqcluster.deploy.rollout import transient
from rmqcluster.errors import CommandFailed, ConfigurationError
from rmqcluster.operate.survey_probes import transient_messages

COUNT_SECONDS = 15.0  # less than in a rollout, because a member may be drained for the very reason that it hangs


def with_transient_losses(session: Session, plan: Plan) -> Plan:
    """Count the transient messages of the member to drain, and name their queues among the plan's consequences.

    If they cannot be counted, the plan says so, and the drain stays possible.
    """
    node = plan.request.subject
    try:
        queues = transient_messages(session, [node], COUNT_SECONDS).get(node)
    except (CommandFailed, ConfigurationError):
        queues = None
    lines = [in_full(line) for line in transient.lines(transient.losses_of(name(node), queues))]
    is_set_aside = plan.request.consent  # Its plan has said already that the broker stops.
    if lines and not is_set_aside:
        lines.insert(0, "If you then stop or restart it:")
    return replace(plan, follows=(*plan.follows, *lines))
