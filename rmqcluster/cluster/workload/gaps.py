"""What a sample does not show. No warning ends for lack of evidence that could not be had."""

from collections.abc import Iterator

from rmqcluster.cluster.core.workload.report import Subject, SubjectType, Unchecked, WarningKind, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import MemberSample, QueueSample
from rmqcluster.cluster.workload import refused, words
from rmqcluster.cluster.workload.check import Check

K = WarningKind
_OF_QUEUES = (K.UNACKNOWLEDGED, K.REDELIVERY, K.BACKLOG)
_OF_RATES = (K.DROPPED, K.REDELIVERY, K.CONNECTIONS)
_OF_MEMBERS = (K.ALARM, K.RESOURCES)
_NEEDED_BY = {"clients": _OF_RATES, "room": _OF_MEMBERS, "queues": (K.DROPPED, *_OF_QUEUES), "links": (K.LINK,)}


def unchecked(check: Check) -> tuple[Unchecked, ...]:
    sample = check.sample
    gaps = list(_of_whole_kinds(check))
    if sample.down:
        gaps.append(Unchecked(_OF_MEMBERS, f"{', '.join(sorted(sample.down))} did not serve at the last check"))
    if sample.is_converting:
        gaps.append(Unchecked((K.ALARM, K.LINK), "queues are being converted"))
    for vhost in sorted(check.converting):
        gaps.append(Unchecked((K.BACKLOG,), f"queues in vhost {words.name(vhost)} are being converted"))
    # A new queue has no count for a moment.
    lasting = [
        key for key, queue in check.queues.items() if _is_unknown(queue) and _is_unknown(check.before.queues.get(key))
    ]
    if lasting:
        reason = f"no answer from {words.many(len(lasting), 'queue')}, such as the {words.subject(min(lasting))}"
        gaps.append(Unchecked(_OF_QUEUES, reason))
    if sample.omitted_queues:
        gaps.append(Unchecked(_OF_QUEUES, f"the {sample.omitted_queues:,} least busy queues are left out"))
    gaps += [Unchecked((K.REFUSED,), excuse) for excuse in refused.excuses(sample)]
    return tuple(dict.fromkeys(gaps))


def blind_kinds(check: Check) -> frozenset[WarningKind]:
    return frozenset(kind for gap in _of_whole_kinds(check) for kind in gap.kinds)


def hides(check: Check, subject: Subject) -> bool:
    if subject.type is not SubjectType.QUEUE:
        return False
    return _is_unknown(check.queues[subject]) if subject in check.queues else check.sample.omitted_queues > 0


def is_observed(check: Check, warning: WorkloadWarning) -> bool:
    is_hidden = warning.member in check.sample.down or hides(check, warning.subject)
    return not is_hidden and warning.kind not in blind_kinds(check)


def _is_unknown(queue: QueueSample | None) -> bool:
    return queue is not None and (queue.is_uncounted or queue.is_unprobed)


def _of_whole_kinds(check: Check) -> Iterator[Unchecked]:
    if silent := check.sample.silent:
        yield Unchecked(tuple(K), f"no answer from {', '.join(sorted(silent))}")
    for member in check.sample.members:
        yield from _of_member(member)


def _of_member(member: MemberSample) -> Iterator[Unchecked]:
    for part in sorted(member.unread):
        yield Unchecked(_NEEDED_BY[part], f"the {part} of {member.node} could not be read")
    if member.seconds is None:
        yield Unchecked(_OF_RATES, f"{member.node} has only begun to count")
    if not member.counts_messages:
        yield Unchecked((K.DROPPED, K.REDELIVERY), "the brokers count no messages; set collect_statistics = fine")
    if member.refusals is None:
        yield Unchecked((K.REFUSED,), f"{member.node} logs no errors; set log.console.level = error, or info")
    if "room" not in member.unread:
        if None in (member.disk_free, member.disk_limit, member.memory_used, member.memory_limit, member.log_bytes):
            yield Unchecked((K.ALARM,), f"{member.node} cannot measure its disk or its memory")
        if member.descriptors is None:
            yield Unchecked((K.RESOURCES,), f"{member.node} cannot count its file descriptors")
