"""Warns that a member's disk or memory has reached its alarm or soon will, which blocks every publisher.

The module `forecast` predicts when. This one names the queues and clients that use the room, and `alarm_remedies`
says what to do.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from rmqcluster.base.amounts import quantity, size_in_words
from rmqcluster.cluster.core.workload.report import (
    Client,
    FollowUp,
    RemedyStep,
    Subject,
    SubjectType,
    WarningKind,
    WorkloadWarning,
)
from rmqcluster.cluster.core.workload.sample import MessageHolder, QueueSample, Segments
from rmqcluster.cluster.workload import alarm_remedies, dead_ends, remedies, words
from rmqcluster.cluster.workload.check import MINUTE, Check, Findings
from rmqcluster.cluster.workload.forecast import DISK, MEMORY, WINDOWS, Forecast
from rmqcluster.cluster.workload.series import SLICES

KIND = WarningKind.ALARM
CAUSES_SHOWN = 3
# A queue is blamed only if it has this share of the member's growth, or of the largest queue's size.
_LEAST_SHARE = 0.1
_LEAST_BYTES = 8 * 1024**2  # a smaller queue is never blamed for its size


@dataclass(frozen=True, slots=True)
class _Cause:
    """A queue, with the bytes of disk or memory that it takes on the member, and their growth per second."""

    queue: QueueSample
    size: int
    rate: float
    segments: Segments | None = None  # of a stream


def findings(check: Check, forecasts: Sequence[Forecast]) -> Findings:
    """Yield at most one warning for disk and one for memory, about the member whose alarm comes first.

    One is enough, because replicas fill all members alike. It needs the sizes of the member's queues, which are
    measured only once an alarm is in sight. Without them no warning begins, and an active one is repeated as it is.
    """
    for resource in (DISK, MEMORY):
        of_resource = [forecast for forecast in forecasts if forecast.resource == resource]
        is_new = resource not in check.raised(KIND)
        # A conversion takes room, but stops by itself before the alarm.
        if not of_resource or (is_new and check.sample.is_converting and of_resource[0].room > 0):
            continue
        if of_resource[0].member.footprints is not None:
            yield _warning(check, of_resource[0], [forecast.member.node for forecast in of_resource[1:]])
        elif not is_new:
            yield check.raised(KIND)[resource]


def _warning(check: Check, forecast: Forecast, others: list[str]) -> WorkloadWarning:
    """Build the warning for a forecast. `others` are the other members that are running out of that resource."""
    resource = forecast.resource.name
    node = forecast.member.node
    if forecast.room > 0:
        text = (
            f"The {resource} of {node} reaches its alarm in about {words.time(forecast.seconds)}, which blocks every "
            f"publisher: {size_in_words(forecast.room)} are left, "
            f"and {size_in_words(60 * forecast.rate)} go each minute."
        )
        earliest = words.time(forecast.earliest_seconds)
        latest = words.time(forecast.latest_seconds)
        if earliest != latest:
            text += f" A flush of the broker's log may raise it for a moment in {earliest}; in {latest} it stays."
    else:
        text = f"The {resource} of {node} has reached its alarm, which blocks every publisher."
    if others:
        text += f" Also affected: {', '.join(sorted(others))}."
    if node in check.sample.receiving:
        return _during_copy(check, forecast, text)
    explanation, causes = _causes(check, forecast)
    main_cause = causes[0] if causes else None
    culprit, clients = _culprit(check, forecast, main_cause)
    return WorkloadWarning(
        KIND,
        forecast.resource,
        f"{text} {explanation}",
        culprit,
        clients,
        tuple(_remedy(check, forecast, main_cause)),
        member=node,
        queues=tuple(cause.queue.subject for cause in causes),
        follow_up=FollowUp(scale=forecast.scale),
        pause_seconds=check.scaled(max(MINUTE, WINDOWS[forecast.scale] / SLICES)),
    )


def _during_copy(check: Check, forecast: Forecast, text: str) -> WorkloadWarning:
    """Build the warning for a member that receives replicas. Its queues grow by the copy, so no client is blamed."""
    if forecast.resource == DISK:
        remedy = RemedyStep("Give that member more disk space. To see how much is left to copy", "status")
    else:
        remedy = RemedyStep("If the alarm lasts or returns, give that member more memory. To follow the copy", "status")
    return WorkloadWarning(
        KIND,
        forecast.resource,
        f"{text} The cluster is copying replicas to {forecast.member.node}.",
        remedy=(remedy,),
        member=forecast.member.node,
        follow_up=FollowUp(scale=forecast.scale),
        pause_seconds=check.scaled(MINUTE),
    )


def _causes(check: Check, forecast: Forecast) -> tuple[str, list[_Cause]]:
    """Return a sentence about what takes the room, and the queues to blame.

    These are the fastest growing queues. If none grows fast enough, the sentence names the largest ones, which are
    blamed only once the alarm is raised.
    """
    candidates = []
    for footprint in forecast.member.footprints or ():
        subject = Subject(SubjectType.QUEUE, footprint.vhost, footprint.name)
        queue = check.queues.get(subject) or QueueSample(footprint.vhost, footprint.name)
        if forecast.resource == DISK:
            candidates.append(_Cause(queue, footprint.disk_bytes, footprint.disk_rate, footprint.segments))
        else:
            candidates.append(_Cause(queue, footprint.memory_bytes, footprint.memory_rate))
    growing = [cause for cause in candidates if cause.rate > _LEAST_SHARE * forecast.rate > 0]
    if growing:
        causes = sorted(growing, key=lambda cause: -cause.rate)[:CAUSES_SHOWN]
        return f"It goes to {_listed(causes)}.", causes
    least_size = max(_LEAST_BYTES, _LEAST_SHARE * max((cause.size for cause in candidates), default=0))
    causes = sorted((cause for cause in candidates if cause.size >= least_size), key=lambda cause: -cause.size)[
        :CAUSES_SHOWN
    ]
    if not causes:
        return "No single queue is the cause.", []
    if forecast.room > 0:
        return f"No single queue is seen to grow that fast. The largest: {_listed(causes)}.", []
    return f"The largest: {_listed(causes)}.", causes


def _listed(causes: Sequence[_Cause]) -> str:
    """Name the queues, each with its size and its number of messages."""
    return "; ".join(
        f"the {words.subject(cause.queue.subject)}, {size_in_words(cause.size)} with "
        f"{quantity(cause.queue.messages, 'message')}"
        for cause in causes
    )


def _pinning_holder(check: Check, forecast: Forecast, queue: QueueSample) -> MessageHolder | None:
    """Return the consumer whose old unacknowledged message makes a quorum queue grow, or None.

    Such a queue grows although its messages are being consumed, because it cannot truncate its log past that message.
    From RabbitMQ 4.3 on, the log is compacted instead.
    """
    if remedies.is_from_4_3(forecast.member):
        return None
    is_worked_off = queue.type == "quorum" and (queue.ack_rate > 0.9 * queue.publish_rate or not queue.ready)
    old_holders = [holder for holder in queue.holders if holder.held_seconds >= check.scaled(MINUTE)]
    return max(old_holders, key=lambda holder: holder.held_seconds) if old_holders and is_worked_off else None


def _culprit(check: Check, forecast: Forecast, main_cause: _Cause | None) -> tuple[str, tuple[Client, ...]]:
    """Return a sentence that names the clients to blame, and those clients. Both are empty if none is known."""
    if main_cause is None:
        for share in forecast.member.most_channels if forecast.resource == MEMORY else ():
            return f"Most channels there, {share.amount:,.0f}, are of {words.client(share.client)}.", (share.client,)
        return "", ()
    holder = _pinning_holder(check, forecast, main_cause.queue)
    if holder and holder.client:
        held = f"has not acknowledged for {words.time(holder.held_seconds)}"
        return f"The queue keeps its log for a message that {words.client(holder.client)} {held}.", (holder.client,)
    publishers = main_cause.queue.publishers
    return words.with_rates("Published by", publishers), tuple(share.client for share in publishers)


def _remedy(check: Check, forecast: Forecast, main_cause: _Cause | None) -> Iterator[RemedyStep]:
    """Yield the steps that help against the main cause, or against an unknown one.

    A queue that the sample leaves out counts as unknown: a policy for it would replace one that we do not know.
    """
    if main_cause is None or main_cause.queue.subject not in check.queues:
        yield alarm_remedies.for_unknown_cause(forecast)
        return
    queue = main_cause.queue
    if _pinning_holder(check, forecast, queue):
        yield from alarm_remedies.for_pinned_log(check.sample, forecast, queue)
    elif queue.held_at and queue.held_dead_letters > queue.messages:
        yield RemedyStep(f"That queue holds dead letters, because {dead_ends.reason(queue.held_at)}")
        yield from dead_ends.remedy(check.sample, queue, queue.held_at)
    elif queue.type != "stream":
        yield from alarm_remedies.for_backlog(check.sample, forecast, queue, main_cause.size)
    elif main_cause.segments:
        yield from alarm_remedies.for_stream(check.sample, forecast, queue, main_cause.size, main_cause.segments)
    else:
        yield alarm_remedies.for_unknown_cause(forecast)
