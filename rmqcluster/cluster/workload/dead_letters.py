"""Warns that dead letters do not arrive: their queue holds them back, or they are lost on the way.

RabbitMQ counts the held ones for each queue. It does not count the lost ones, so their number is estimated from three
facts: the queue's route ends nowhere, messages have left the queue unacknowledged, and its member has dead-lettered
that many.
"""

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.workload.report import Subject, SubjectType, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import DeadEnd, DeadEndCause, DeadLetterStrategy, QueueSample
from rmqcluster.cluster.workload import dead_ends, dropped, gaps, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings

KIND = WarningKind.DEAD_LETTERS
# RabbitMQ tries again every 3 minutes, and skips a turn for a dead letter that a queue has refused or not confirmed. A
# fault that has passed holds them that long, so these times are longer. Only a missing exchange is seen as it is now.
_HELD_SECONDS = {
    DeadEndCause.NO_EXCHANGE: 2 * MINUTE,
    DeadEndCause.NO_ROUTE: 4 * MINUTE,
    DeadEndCause.CYCLE: 4 * MINUTE,
}
_HELD_BY_TARGET_SECONDS = 7 * MINUTE
_RETRY_SECONDS = 45.0  # a retry that gets a few through hides the cause for a sample, so this is not scaled
_IN_FLIGHT_SECONDS = 1.0  # of traffic, which may have been counted in one place and not yet in another


def findings(check: Check) -> Findings:
    """Yield a `dead_letters` warning for each queue that holds them, and a `dropped` one for each that loses them."""
    raised = check.raised(KIND)
    for subject, queue in check.queues.items():
        # A conversion suspends queues, and replaces their targets.
        if queue.held_at and (subject in raised or queue.vhost not in check.converting):
            streak = check.streak((KIND, subject, queue.held_at.cause), _RETRY_SECONDS)
            wait_seconds = check.scaled(_HELD_SECONDS.get(queue.held_at.cause, _HELD_BY_TARGET_SECONDS))
            if subject in raised or streak.seconds >= wait_seconds:
                yield _held(check, queue, queue.held_at)
    # A queue that has become empty and idle is only in the previous sample.
    for subject, queue in {**check.before.queues, **check.queues}.items():
        is_left_out = subject not in check.queues and gaps.hides(check, subject)
        if queue.lost_at and not is_left_out and not _may_return(check, queue, queue.lost_at):
            count = min(_newly_missing(check, queue, queue.lost_at), _dead_lettered(check, queue, queue.lost_at))
            if count:
                yield _lost(check, queue, queue.lost_at, count)


def _held(check: Check, queue: QueueSample, dead_end: DeadEnd) -> WorkloadWarning:
    text = (
        f"The {words.subject(queue.subject)} holds {quantity(queue.held_dead_letters, 'dead letter')}, and cannot "
        f"pass on the oldest: {dead_ends.reason(dead_end)}. Once a batch is stuck, all others wait behind them. "
        "They count towards its length limit, at which publishers are refused."
    )
    remedy = (*dead_ends.remedy(check.sample, queue, dead_end), dead_ends.KEEP_THE_STRATEGY)
    return WorkloadWarning(
        KIND, queue.subject, text, remedy=remedy, pause_seconds=max(_RETRY_SECONDS, check.scaled(MINUTE))
    )


def _lost(check: Check, queue: QueueSample, dead_end: DeadEnd, count: int) -> WorkloadWarning:
    pause = check.scaled(dropped.PAUSE_SECONDS)
    total = check.streak((WarningKind.DROPPED, queue.subject, "dead letters"), pause, count).total
    text = (
        f"The {words.subject(queue.subject)} has lost {'up to' if dead_end.is_partial else 'about'} "
        f"{quantity(total, 'dead letter')}: {dead_ends.reason(dead_end)}."
    )
    remedy = list(dead_ends.remedy(check.sample, queue, dead_end))
    if dead_end.strategy is DeadLetterStrategy.FALLEN_BACK and dead_end.cause is not DeadEndCause.DROPS_HEAD:
        text += ' Its strategy at-least-once has no effect, because its overflow is not "reject-publish".'
        remedy.append(dead_ends.restore_strategy(check.sample, queue))
    return WorkloadWarning(WarningKind.DROPPED, queue.subject, text, remedy=tuple(remedy), pause_seconds=pause)


def _may_return(check: Check, queue: QueueSample, dead_end: DeadEnd) -> bool:
    """Tell whether missing messages may only be away: in a conversion, or in a retry loop after being rejected."""
    is_loop = dead_end.cause is DeadEndCause.CYCLE and dead_end.target != queue.name
    has_delivered = queue.deliver_rate > 0 or check.before.queues.get(queue.subject, queue).deliver_rate > 0
    return queue.vhost in check.converting or (is_loop and has_delivered)


def _newly_missing(check: Check, queue: QueueSample, dead_end: DeadEnd) -> int:
    """Count the messages that have left the queue unacknowledged, and were not counted by an earlier sample.

    Queues report their lengths seconds late. So a difference is carried over as a *balance*, and counts only if two
    samples in a row show it, or the queue has come to rest.
    """
    subject = queue.subject
    change = _unaccounted(check, subject)
    if dead_end.cause in (DeadEndCause.FULL, DeadEndCause.DROPS_HEAD):  # the target has had room for some
        change += min(0.0, _unaccounted(check, Subject(SubjectType.QUEUE, queue.vhost, dead_end.target)))
    key = (WarningKind.DROPPED, subject, "balance")
    trend = check.before.trends.get(key)
    earlier = trend.value if trend else 0.0
    balance = earlier + change
    if subject not in check.queues:
        return max(0, round(balance))
    slack = abs(_growth(check, subject)) + _IN_FLIGHT_SECONDS * max(queue.publish_rate, queue.ack_rate)
    missing = max(0, round(min(earlier, balance) - slack))
    # Dead letters and other protocols' messages arrive uncounted. They must not make up for later losses.
    uncounted = max(0.0, -max(earlier, balance) - slack)
    check.trend(key, balance - missing + uncounted, ())
    return missing


def _unaccounted(check: Check, subject: Subject) -> float:
    """Return how many more messages were published to a queue during this sample than it has kept or seen settled."""
    queue = check.queues.get(subject)
    inflow = (queue.publish_rate - queue.ack_rate) * check.sample_seconds if queue else 0.0
    return inflow - _growth(check, subject) if check.before.at is not None else 0.0


def _growth(check: Check, subject: Subject) -> int:
    before, now = (queues.get(subject) for queues in (check.before.queues, check.queues))
    return _length(now) - _length(before)


def _length(queue: QueueSample | None) -> int:
    return queue.messages + queue.held_dead_letters if queue else 0


def _dead_lettered(check: Check, queue: QueueSample, dead_end: DeadEnd) -> int:
    """Count the latest dead letters of the queue's member that may have been this queue's, and lost at `dead_end`."""
    if dead_end.cause is DeadEndCause.NO_EXCHANGE:
        strategy = DeadLetterStrategy.DISABLED
    elif dead_end.strategy is DeadLetterStrategy.FALLEN_BACK:
        strategy = DeadLetterStrategy.AT_MOST_ONCE
    else:
        strategy = dead_end.strategy
    reasons = {"expired", "delivery_limit"}
    if dead_end.cause is not DeadEndCause.CYCLE:  # a rejected message may return
        reasons.add("rejected")
    if queue.drops_head or queue.fixed_overflow == "reject-publish-dlx":
        reasons.add("maxlen")
    return sum(
        counted.count
        for member in check.sample.members
        if member.node == queue.leader
        for counted in member.dead_lettered
        if (counted.type, counted.strategy) == (queue.type, strategy) and counted.reason in reasons
    )
