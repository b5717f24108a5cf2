"""Warns that a queue's backlog keeps growing.

A warning begins when the queue's length has risen in every slice of a time window (see `series`), and by enough in all.
It is renewed whenever the queue exceeds its *peak*, the length that the warning last reported. After a long pause,
steady growth below the peak renews it too.
"""

from dataclasses import replace

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.workload.report import FollowUp, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import ClientShare, QueueSample
from rmqcluster.cluster.workload import remedies, words
from rmqcluster.cluster.workload.check import HOUR, MINUTE, Check, Findings, Over, is_ours
from rmqcluster.cluster.workload.series import Trend, Window

KIND = WarningKind.BACKLOG
LEAST_MESSAGES = 100  # a shorter queue, or a smaller growth, is no backlog
WINDOWS = (15 * MINUTE, HOUR, 6 * HOUR)  # the longer ones are for publishers that come in bursts
_UNEVEN_GROWTH = 1000  # the least growth in messages, if the queue also shrinks at times
_CONSUMED_SECONDS = 2 * HOUR  # how long it is remembered that a queue was consumed
# A warning outlasts a pause in the growth of this many slices. Bursts that are further apart cannot make every
# slice grow.
PAUSE_SLICES = 4 / 3


def findings(check: Check) -> Findings:
    """Yield a warning for each growing backlog, and `Over` for each active warning whose backlog is gone."""
    raised = check.raised(KIND)
    backlogs = {
        subject: queue for subject, queue in check.queues.items() if _is_backlog(check, queue, subject in raised)
    }
    yield from (Over(warning) for subject, warning in raised.items() if subject not in backlogs)
    for subject, queue in backlogs.items():
        trend = check.trend((KIND, subject, ""), queue.messages, WINDOWS)
        if subject in raised:
            peak = raised[subject].follow_up.peak
            is_peak_old = check.before.quiet_seconds.get(raised[subject].id, 0.0) > raised[subject].pause_seconds
            if peak is None or queue.messages > peak or (is_peak_old and _growing(trend)):
                yield _followed(check, queue, trend, raised[subject])
        elif not _is_expected(check, queue) and (window := _growing(trend)):
            yield _warning(check, queue, window.rate, PAUSE_SLICES * window.slice_seconds)


def regrows(check: Check, warning: WorkloadWarning) -> bool:
    """Tell whether the warning is about a backlog that is growing again below its peak, as after a purge."""
    trend = check.trends.get((KIND, warning.subject, ""))
    return trend is not None and warning.kind is KIND and is_rising(check, trend, warning)


def is_rising(check: Check, trend: Trend, warning: WorkloadWarning) -> bool:
    """Tell whether the value rose within the last slice, and has not fallen since or is still up on balance."""
    rose_lately = check.now - trend.rose_at <= warning.pause_seconds / PAUSE_SLICES
    return rose_lately and (trend.rose_at > trend.fell_at or trend.recent_rate() > 0)


def _is_backlog(check: Check, queue: QueueSample, is_raised: bool) -> bool:
    """Tell whether the queue holds enough messages that consumers are expected to take.

    That is never so for a stream, or for a queue that did not answer. A queue that is meant to hold messages counts
    only if it already has a warning (`is_raised`).
    """
    if queue.type == "stream" or queue.is_unprobed or (_is_store(check, queue) and not is_raised):
        return False
    return queue.messages >= LEAST_MESSAGES


def _is_store(check: Check, queue: QueueSample) -> bool:
    """Tell whether the queue is meant to hold messages: a delay queue, or one that keeps only its newest.

    If it has a consumer, or was recently consumed for a minute, it is a work queue instead. To know that later, this
    also records in `check` that the queue is being consumed.
    """
    if not (queue.drops_head or (queue.dead_letters and (queue.has_ttl or queue.head_expires))):
        return False
    key = (KIND, queue.subject, "consumed")
    if queue.consumers and queue.ack_rate:
        check.streak(key, check.scaled(_CONSUMED_SECONDS))
    consumed = check.before.streaks.get(key)
    return not queue.consumers and (consumed is None or consumed.seconds < check.scaled(MINUTE))


def _is_expected(check: Check, queue: QueueSample) -> bool:
    """Tell whether rmqcluster itself fills the queue, by a conversion or as its main publisher."""
    return queue.vhost in check.converting or any(is_ours(share.client) for share in _publishers(check, queue)[:1])


def _publishers(check: Check, queue: QueueSample) -> tuple[ClientShare, ...]:
    """Return the queue's publishers in this sample, or else in the previous one.

    A queue's count lags a few seconds behind the counters of its publishers, so it may grow after they have stopped.
    """
    return queue.publishers or check.before.queues.get(queue.subject, queue).publishers


def _growing(trend: Trend) -> Window | None:
    """Return the shortest window over which the backlog has grown steadily, or None.

    If it has also shrunk at some time in a window, it has to grow by more there, and more evenly.
    """
    if trend.change <= 0 or trend.recent_rate() <= 0:
        return None
    for window in trend.windows:
        if trend.fell_at <= window.floors[0].at:
            if window.rises() and window.growth >= LEAST_MESSAGES:
                return window
        elif window.rises(0.02) and window.growth >= max(_UNEVEN_GROWTH, trend.value / 20):
            return window
    return None


def _followed(check: Check, queue: QueueSample, trend: Trend, raised: WorkloadWarning) -> WorkloadWarning:
    """Return the active warning with the queue's present length and rates."""
    rate = next((window.rate for window in trend.windows if window.rises()), trend.recent_rate())
    if rate <= 0:  # no rate is known in the first sample of a new series
        return replace(raised, follow_up=FollowUp(peak=queue.messages))
    return _warning(check, queue, rate, raised.pause_seconds)


def _warning(check: Check, queue: QueueSample, growth_rate: float, pause_seconds: float) -> WorkloadWarning:
    if queue.ack_rate or not queue.consumers:
        rates = f"{words.rate(queue.ack_rate + growth_rate)} in, {words.rate(queue.ack_rate)} out"
    else:
        rates = f"{words.rate(growth_rate)} more in than out, no acknowledgement counted"
    consumers = quantity(queue.consumers, "consumer") if queue.consumers else "no consumer"
    text = (
        f"The backlog of the {words.subject(queue.subject)} keeps growing: {quantity(queue.messages, 'message')}, "
        f"{rates}, {consumers}."
    )
    remedy = [remedies.faster_consumption(queue)]
    if not remedies.is_all_delivered(queue):
        remedy.append(remedies.length_limit(check.sample, queue, 2 * queue.messages))
    publishers = _publishers(check, queue)
    return WorkloadWarning(
        KIND,
        queue.subject,
        text,
        words.with_rates("Published by", publishers),
        tuple(share.client for share in publishers),
        tuple(remedy),
        follow_up=FollowUp(peak=queue.messages),
        pause_seconds=pause_seconds,
    )
