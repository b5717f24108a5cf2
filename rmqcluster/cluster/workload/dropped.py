"""Warns that messages are dropped: as unroutable, or at a delivery limit without a dead-letter exchange."""

import json

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.workload.report import RemedyStep, Subject, SubjectType, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import DeadEndCause, DroppingExchange, MemberSample, QueueSample
from rmqcluster.cluster.workload import remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings

KIND = WarningKind.DROPPED
UNROUTABLE_MESSAGES = 10  # fewer raise no warning: a few late replies to callers that have left are normal
PAUSE_SECONDS = 5 * MINUTE  # a warning ends after this long without a drop
_UNKNOWN_QUEUE = Subject(SubjectType.RESOURCE, "", "delivery limit")  # the subject if no queue can be blamed


def findings(check: Check) -> Findings:
    """Yield warnings for exchanges that keep dropping messages, and for members that drop at a delivery limit.

    An exchange counts only if another exchange, or a queue that is neither exclusive nor auto-delete, is or was bound
    to it. Subscribers with temporary queues come and go by design, so drops in their absence are no fault. The default
    exchange always counts.
    """
    raised = check.raised(KIND)
    pause = check.scaled(PAUSE_SECONDS)
    for exchange in check.sample.exchanges:
        subject = Subject(SubjectType.EXCHANGE, exchange.vhost, exchange.name)
        if exchange.had_subscriber or subject in raised:
            streak = check.streak((KIND, subject, ""), pause, exchange.drop_rate * check.sample_seconds)
            if round(streak.total) >= UNROUTABLE_MESSAGES or subject in raised:
                yield _unroutable(subject, exchange, streak.total, pause)
    for member in check.sample.members:
        if member.dropped_at_limit and (warning := _at_limit(check, member, pause)):
            yield warning


def _unroutable(subject: Subject, exchange: DroppingExchange, total: float, pause: float) -> WorkloadWarning:
    """Build the warning about an exchange that has dropped `total` messages so far."""
    why = "no binding matches" if exchange.name else "name a queue that does not exist"
    remedy = [
        RemedyStep("Correct the publisher's routing key. If it publishes as mandatory, it gets such messages back")
    ]
    if exchange.name:
        row = {"vhost": exchange.vhost, "source": exchange.name, "destination": "QUEUE", "destination_type": "queue"}
        text = (
            'If a binding is missing, add this row to "bindings" in definitions.json, with your QUEUE and KEY. '
            "The file has to define that queue and the exchange"
        )
        remedy.append(RemedyStep(text, row=json.dumps({**row, "routing_key": "KEY", "arguments": {}})))
    else:
        remedy.append(RemedyStep("See which queues exist", "queues"))
    return WorkloadWarning(
        KIND,
        subject,
        f"The {words.subject(subject)} drops messages that {why}: at least {total:,.0f} so far. They are lost.",
        words.with_rates("Published by", exchange.publishers),
        tuple(share.client for share in exchange.publishers),
        tuple(remedy),
        pause_seconds=pause,
    )


def _at_limit(check: Check, member: MemberSample, pause: float) -> WorkloadWarning | None:
    """Build the warning about a member's drops at a delivery limit, and blame the likeliest queue.

    RabbitMQ counts these drops only for a whole member. The queue is guessed among those whose messages have been
    returned, preferring one that this member leads. If there is none, the warning names no queue.

    The count includes the drops of queues whose dead-letter exchange does not exist. If such a queue is the likeliest,
    this returns None, and `dead_letters` warns of it.
    """
    queues = (*check.queues.values(), *check.before.queues.values())
    suspects = [queue for queue in queues if _suspicion(check, queue)]
    # The leader may be unknown, because a new one needs a few seconds to report.
    suspects = [queue for queue in suspects if queue.leader in (member.node, "")] or suspects
    suspects = [queue for queue in suspects if _is_likely(check, queue)] or suspects
    queue = max(suspects, key=lambda queue: _suspicion(check, queue), default=None)
    if queue and queue.dead_letters:
        return None
    subject = queue.subject if queue else _UNKNOWN_QUEUE
    lost = quantity(check.streak((KIND, subject, ""), pause, member.dropped_at_limit).total, "message")
    if queue is None:
        text = f"A quorum queue led by {member.node} has dropped {lost} at its delivery limit. They are lost."
        remedy = (
            RemedyStep(
                "Give a dead-letter exchange to each queue that has a delivery limit. These are named by", "doctor"
            ),
        )
        return WorkloadWarning(KIND, subject, text, remedy=remedy, pause_seconds=pause)
    text = (
        f"The {words.subject(subject)} has dropped {lost} at its delivery limit of {queue.delivery_limit}. "
        "They are lost, because it has no dead-letter exchange."
    )
    if others := sorted({suspect.subject for suspect in suspects} - {subject}):
        text += f" Some or all may have been those of the {words.subject(others[0])}."
    declaration, policy_keys = remedies.dead_letter_queue(queue, is_capped=True)
    policy = RemedyStep(
        'To send them there, add this row to "policies"', row=remedies.policy_row(check.sample, queue, policy_keys)
    )
    return WorkloadWarning(
        KIND,
        subject,
        text,
        words.with_rates("Returned by", queue.redelivered_to),
        tuple(share.client for share in queue.redelivered_to),
        (declaration, policy),
        pause_seconds=pause,
    )


def _is_likely(check: Check, queue: QueueSample) -> bool:
    """Tell whether there is direct evidence that this queue has dropped a message.

    Either a message was seen close to the limit, or one has vanished unacknowledged after enough returns.
    """
    # The messages that were delivered for the first time during this sample, less those that were acknowledged.
    unsettled = (queue.deliver_rate - queue.redeliver_rate - queue.ack_rate) * check.sample_seconds
    # `deliveries` is the most redeliveries of any one message. More than half of the limit counts as close.
    is_close = 2 * queue.deliveries > (queue.delivery_limit or 0)
    # An unsettled message that no consumer holds any more has vanished. Both thresholds stand for "at least one
    # message", with some slack because the numbers are estimated from rates.
    return is_close or (unsettled - queue.unacknowledged > 0.5 and _suspicion(check, queue) > 0.9)


def _suspicion(check: Check, queue: QueueSample) -> float:
    """Estimate how many dropped messages the queue's returns could explain; 0 if it cannot drop any."""
    limit = queue.delivery_limit
    # DELIVERY_LIMIT means "unlimited". A queue with a dead-letter exchange passes messages on, and drops none.
    lacks_exchange = queue.lost_at is not None and queue.lost_at.cause is DeadEndCause.NO_EXCHANGE
    if limit is None or limit >= DELIVERY_LIMIT or (queue.dead_letters and not lacks_exchange):
        return 0.0
    if limit == 0:  # the first return drops a message, so any unacknowledged delivery may have been dropped
        return max(0.0, queue.deliver_rate - queue.ack_rate) * check.sample_seconds + queue.unacknowledged
    # Each dropped message has been redelivered `limit` times.
    return (queue.redeliver_rate * check.sample_seconds + queue.deliveries) / limit
