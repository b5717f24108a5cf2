"""Messages are dropped: as unroutable, or by a delivery limit without a dead-letter exchange."""

import json

from rmqcluster.cluster.core.queues.delivery_limit import DELIVERY_LIMIT
from rmqcluster.cluster.core.workload.report import RemedyStep, Subject, SubjectType, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import DroppingExchange, MemberSample, QueueSample
from rmqcluster.cluster.workload import remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings

KIND = WarningKind.DROPPED
UNROUTABLE_MESSAGES = 10  # a few late replies to callers that have left are normal
PAUSE_SECONDS = 5 * MINUTE
_UNKNOWN_QUEUE = Subject(SubjectType.RESOURCE, "", "delivery limit")


def findings(check: Check) -> Findings:
    raised, pause = check.raised(KIND), check.scaled(PAUSE_SECONDS)
    for exchange in check.sample.exchanges:
        subject = Subject(SubjectType.EXCHANGE, exchange.vhost, exchange.name)
        if exchange.had_subscriber or subject in raised:
            streak = check.streak((KIND, subject, ""), pause, exchange.drop_rate * check.sample_seconds)
            if round(streak.total) >= UNROUTABLE_MESSAGES or subject in raised:
                yield _unroutable(subject, exchange, streak.total, pause)
    for member in check.sample.members:
        if member.dropped_at_limit:
            yield _at_limit(check, member, pause)


def _unroutable(subject: Subject, exchange: DroppingExchange, total: float, pause: float) -> WorkloadWarning:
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


def _at_limit(check: Check, member: MemberSample, pause: float) -> WorkloadWarning:
    """RabbitMQ counts these for a whole member. The queue is one that it leads, and whose messages have come back."""
    rows = (*check.queues.values(), *check.before.queues.values())
    suspects = [queue for queue in rows if _suspicion(check, queue)]
    # A new leader needs a few seconds to report.
    suspects = [queue for queue in suspects if queue.leader in (member.node, "")] or suspects
    suspects = [queue for queue in suspects if _is_likely(check, queue)] or suspects
    queue = max(suspects, key=lambda queue: _suspicion(check, queue), default=None)
    subject = queue.subject if queue else _UNKNOWN_QUEUE
    lost = words.many(check.streak((KIND, subject, ""), pause, member.dropped_at_limit).total, "message")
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
    declaration, keys = remedies.dead_letter_queue(queue, is_capped=True)
    policy = RemedyStep(
        'To send them there, add this row to "policies"', row=remedies.policy_row(check.sample, queue, keys)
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
    """A message was seen close to the limit, or one was returned often enough and never acknowledged."""
    unsettled = (queue.deliver_rate - queue.redeliver_rate - queue.ack_rate) * check.sample_seconds
    is_close = 2 * queue.deliveries > (queue.delivery_limit or 0)
    return is_close or (unsettled - queue.unacknowledged > 0.5 and _suspicion(check, queue) > 0.9)


def _suspicion(check: Check, queue: QueueSample) -> float:
    """How many drops its returns could explain."""
    limit = queue.delivery_limit
    if limit is None or limit >= DELIVERY_LIMIT or queue.dead_letters:
        return 0.0
    if limit == 0:
        return max(0.0, queue.deliver_rate - queue.ack_rate) * check.sample_seconds + queue.unacknowledged
    return (queue.redeliver_rate * check.sample_seconds + queue.deliveries) / limit
