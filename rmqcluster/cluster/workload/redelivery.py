"""Warns that a queue delivers the same messages over and over, because its consumers keep returning them."""

from collections.abc import Iterator

from rmqcluster.base.amounts import quantity
from rmqcluster.base.commands import with_names
from rmqcluster.cluster.core.workload.report import RemedyStep, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import QueueSample
from rmqcluster.cluster.workload import remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings, is_ours

KIND = WarningKind.REDELIVERY
LOOP_SECONDS = 3 * MINUTE  # how long a loop must last, and how long its warning outlasts it
DELIVERIES = 20  # the fewest redeliveries that raise a warning; RabbitMQ 4's default delivery limit
_LEAST_SAMPLES = 8  # more samples with redeliveries than the restarts of a rolling update cause
# Redeliveries for each message that leaves the queue. With fewer, it may be a different message each time.
_FOR_EACH_THAT_LEAVES = 5
_LEAST_MOVES = 3  # how often a classic queue's oldest held message must be seen to be delivered again


def findings(check: Check) -> Findings:
    """Yield a warning for each queue whose loop has lasted long enough, or already has one."""
    raised = check.raised(KIND)
    seconds = check.scaled(LOOP_SECONDS)
    for subject, queue in check.queues.items():
        if not _loops(check, queue):
            continue
        streak = check.streak((KIND, subject, ""), seconds, queue.redeliver_rate * check.sample_seconds)
        has_lasted = streak.seconds >= seconds and streak.samples >= _LEAST_SAMPLES
        if subject in raised or (has_lasted and max(streak.total, queue.deliveries) >= DELIVERIES):
            yield _warning(check, queue)


def _loops(check: Check, queue: QueueSample) -> bool:
    """Tell whether this sample suggests that the queue redelivers the same messages.

    The signs are a message with a high delivery count that still changes, an oldest message that keeps coming back, or
    far more redeliveries than messages that leave the queue.
    """
    if not (queue.deliveries or queue.redeliver_rate) or any(is_ours(share.client) for share in queue.redelivered_to):
        return False
    before = check.before.queues.get(queue.subject, queue)
    limit = queue.delivery_limit
    # A small delivery limit ends the loop by itself, unless the returns are of a kind that it does not count.
    if limit is not None and limit <= 5 * DELIVERIES and queue.deliveries <= limit + 1:
        return False
    if queue.deliveries >= DELIVERIES and queue.deliveries != before.deliveries:
        return True
    if queue.lowest_moves >= _LEAST_MOVES and queue.redeliver_rate:
        return True
    shrink_rate = (before.messages - queue.messages) / max(1.0, check.sample_seconds)
    return queue.redeliver_rate > _FOR_EACH_THAT_LEAVES * max(queue.ack_rate, queue.publish_rate + shrink_rate)


def _warning(check: Check, queue: QueueSample) -> WorkloadWarning:
    text = f"The {words.subject(queue.subject)} delivers the same messages over and over."
    if queue.deliveries:
        text += f" One of them has come back {quantity(queue.deliveries, 'time')}."
    if queue.redeliver_rate:
        text += f" Redelivered: {words.rate(queue.redeliver_rate)}; acknowledged: {words.rate(queue.ack_rate)}."
    consumers = queue.redelivered_to or check.before.queues.get(queue.subject, queue).redelivered_to
    return WorkloadWarning(
        KIND,
        queue.subject,
        text,
        words.with_rates("Returned by", consumers),
        tuple(share.client for share in consumers),
        tuple(_remedy(check, queue)),
        pause_seconds=check.scaled(LOOP_SECONDS),
    )


def _remedy(check: Check, queue: QueueSample) -> Iterator[RemedyStep]:
    """Yield the steps: fix the consumer, and have RabbitMQ limit the deliveries, which needs a quorum queue."""
    yield RemedyStep(
        "Read the consumer's log, and make it reject without requeueing what it can never handle. "
        "That deletes the message, unless a dead-letter exchange routes it to a queue"
    )
    if queue.type == "quorum":
        yield from _delivery_limit(check, queue)
    elif not (queue.is_exclusive or queue.is_auto_delete):  # no quorum queue can be either
        text = "Only a quorum queue can limit deliveries. See what converting this one would change"
        yield RemedyStep(text, with_names("convert --plan", queue.name, vhost=queue.vhost))


def _delivery_limit(check: Check, queue: QueueSample) -> Iterator[RemedyStep]:
    """Yield the steps that have a quorum queue dead-letter a message which keeps coming back. No limit is raised."""
    limit = DELIVERIES if queue.delivery_limit is None else min(DELIVERIES, queue.delivery_limit)
    if limit != queue.delivery_limit or not queue.dead_letters:
        policy_keys: dict[str, object] = {"delivery-limit": limit}
        if not queue.dead_letters:
            declaration, dead_lettering = remedies.dead_letter_queue(queue)
            policy_keys |= dead_lettering
            yield declaration
            # RabbitMQ imports policies before queues, and the loop would drop its messages in between.
            yield remedies.APPLY_FIRST
        yield RemedyStep(
            f'To dead-letter a message after {quantity(limit, "return")}, add this row to "policies". '
            "That also hits good messages while their consumer keeps failing, "
            "and deletes those that the dead-letter exchange cannot route",
            row=remedies.policy_row(check.sample, queue, policy_keys),
        )
    if remedies.is_from_4_3(*check.sample.members):
        yield RemedyStep(
            "A delivery limit ends the loop only if the consumer returns the message with basic.reject, or in AMQP 1.0 "
            "as modified with delivery-failed. From RabbitMQ 4.3 on, basic.nack, STOMP's NACK, released and a "
            "shovel's returns are not counted"
        )
