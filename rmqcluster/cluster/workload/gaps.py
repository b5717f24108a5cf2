"""Works out what a sample does not show, such as the queues of a member that did not answer.

The report lists these gaps as not checked. No warning ends only because its cause could not be observed.
"""

from collections.abc import Iterator

from rmqcluster.base.amounts import quantity
from rmqcluster.cluster.core.workload.report import Subject, SubjectType, Unchecked, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import MemberSample, QueueSample
from rmqcluster.cluster.workload import refused, words
from rmqcluster.cluster.workload.check import Check

# The kinds of warning that depend on the state of queues, on rates, and on a member's own figures.
_OF_QUEUES = (WarningKind.UNACKNOWLEDGED, WarningKind.REDELIVERY, WarningKind.BACKLOG, WarningKind.DEAD_LETTERS)
_OF_RATES = (WarningKind.DROPPED, WarningKind.REDELIVERY, WarningKind.CONNECTIONS)
_OF_MEMBERS = (WarningKind.ALARM, WarningKind.RESOURCES)
# The kinds that need each part of a member's sample.
_NEEDED_BY = {
    "clients": _OF_RATES,
    "room": _OF_MEMBERS,
    "queues": (WarningKind.DROPPED, *_OF_QUEUES),
    "links": (WarningKind.LINK,),
}


def unchecked(check: Check) -> tuple[Unchecked, ...]:
    """Return each reason why warnings may be missing from the report, with the kinds that it affects."""
    sample = check.sample
    gaps = list(_of_whole_kinds(check))
    if sample.down:
        gaps.append(Unchecked(_OF_MEMBERS, f"{', '.join(sorted(sample.down))} did not serve at the last check"))
    if sample.receiving:
        reason = f"replicas are being copied to {', '.join(sorted(sample.receiving))}"
        gaps.append(Unchecked((WarningKind.ALARM,), reason))
    if sample.is_converting:
        gaps.append(Unchecked((WarningKind.ALARM, WarningKind.LINK), "queues are being converted"))
    for vhost in sorted(check.converting):
        gaps.append(Unchecked((WarningKind.BACKLOG,), f"queues in vhost {words.name(vhost)} are being converted"))
    # A new queue has no count for a moment, so only queues that were unknown in the previous sample too are
    # reported.
    silent_queues = [
        subject
        for subject, queue in check.queues.items()
        if _is_unknown(queue) and _is_unknown(check.before.queues.get(subject))
    ]
    if silent_queues:
        reason = (
            f"no answer from {quantity(len(silent_queues), 'queue')}, such as the {words.subject(min(silent_queues))}"
        )
        gaps.append(Unchecked(_OF_QUEUES, reason))
    if sample.omitted_queues:
        gaps.append(Unchecked(_OF_QUEUES, f"the {sample.omitted_queues:,} least busy queues are left out"))
    gaps += [Unchecked((WarningKind.REFUSED,), excuse) for excuse in refused.excuses(sample)]
    return tuple(dict.fromkeys(gaps))


def blind_kinds(check: Check) -> frozenset[WarningKind]:
    """Return the kinds of warning that this sample cannot rule out for any subject."""
    return frozenset(kind for gap in _of_whole_kinds(check) for kind in gap.kinds)


def hides(check: Check, subject: Subject) -> bool:
    """Tell whether the subject is a queue that did not answer, or that may have been left out of the sample."""
    if subject.type is not SubjectType.QUEUE:
        return False
    return _is_unknown(check.queues[subject]) if subject in check.queues else check.sample.omitted_queues > 0


def is_observed(check: Check, warning: WorkloadWarning) -> bool:
    """Tell whether this sample would show the warning's cause if it were still there."""
    is_hidden = warning.member in check.sample.down or hides(check, warning.subject)
    return not is_hidden and warning.kind not in blind_kinds(check)


def _is_unknown(queue: QueueSample | None) -> bool:
    return queue is not None and (queue.is_uncounted or queue.is_unprobed)


def _of_whole_kinds(check: Check) -> Iterator[Unchecked]:
    """Yield the gaps that affect every warning of a kind, not only those about some queues or members."""
    if silent := check.sample.silent:
        yield Unchecked(tuple(WarningKind), f"no answer from {', '.join(sorted(silent))}")
    if not check.sample.has_routes:
        yield Unchecked((WarningKind.DROPPED,), "the routes of dead letters could not be followed")
    for member in check.sample.members:
        yield from _of_member(member)


def _of_member(member: MemberSample) -> Iterator[Unchecked]:
    """Yield the gaps that result from what one member could not read or count."""
    for part in sorted(member.unread):
        yield Unchecked(_NEEDED_BY[part], f"the {part} of {member.node} could not be read")
    if member.seconds is None:
        yield Unchecked(_OF_RATES, f"{member.node} has only begun to count")
    if not member.counts_messages:
        yield Unchecked(
            (WarningKind.DROPPED, WarningKind.REDELIVERY),
            "the brokers count no messages; set collect_statistics = fine",
        )
    if member.refusals is None:
        yield Unchecked((WarningKind.REFUSED,), f"{member.node} logs no errors; set log.console.level = error, or info")
    if "room" not in member.unread:
        if None in (member.disk_free, member.disk_limit, member.memory_used, member.memory_limit, member.log_bytes):
            yield Unchecked((WarningKind.ALARM,), f"{member.node} cannot measure its disk or its memory")
        if member.descriptors is None:
            yield Unchecked((WarningKind.RESOURCES,), f"{member.node} cannot count its file descriptors")
