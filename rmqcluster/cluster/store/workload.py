"""The report on the workload in Redis.

It is no part of a reading of the cluster: it is large, and no action depends on it. Its age is read from what is left
of its time to live, so no clocks are compared.
"""

from typing import Any

from rmqcluster.cluster.core.workload import report as r
from rmqcluster.cluster.store.fields import (
    Malformed,
    Part,
    each,
    flag,
    maybe,
    node,
    number,
    one_of,
    record,
    seconds,
    text,
    word,
)

BYTES_MAX = 2 * 1024 * 1024
_KINDS = frozenset(kind.value for kind in r.WarningKind)
_LATER_KINDS = (r.WarningKind.REFUSED,)  # than release 0.14
_OF_EARLIER_RELEASE = (r.Unchecked(_LATER_KINDS, "the member that reports runs an earlier release"),)


def stored_gaps(report: r.WorkloadReport) -> dict[str, object]:
    """Earlier releases would show a gap of later kinds alone as one of no kind, so it has a field of its own."""
    later = [gap for gap in report.unchecked if set(gap.kinds) <= set(_LATER_KINDS)]
    return {"unchecked": [gap for gap in report.unchecked if gap not in later], "later_unchecked": later}


def _with_later_gaps(**fields: Any) -> r.WorkloadReport:
    fields["unchecked"] += fields.pop("later_unchecked", _OF_EARLIER_RELEASE)
    return r.WorkloadReport(**fields)


def _name(value: object) -> str:
    """Unescaped: it has to equal the broker's."""
    if not isinstance(value, str):
        raise Malformed("is not text")
    return value


def _sentence(value: object) -> str:
    return text(value, BYTES_MAX)  # a command that was cut short could mean another queue


def _amount(value: object) -> int:
    if type(value) is not int or not 0 <= value < 2**64:
        raise Malformed("is not an amount")
    return value


def _point(value: object) -> tuple[int, ...]:
    if len(point := each(_amount, 2)(value)) != 2:
        raise Malformed("is not a time with a value")
    return point


def _of_known_kinds(part: Part) -> Part:
    """A later release may know further kinds, which must not hide the others."""

    def is_known(entry: Any) -> bool:
        return _name(entry.get("kind") if isinstance(entry, dict) else entry) in _KINDS

    return lambda value: tuple(part(entry) for entry in each(lambda entry: entry)(value) if is_known(entry))


def _with_follow_up(**fields: Any) -> r.WorkloadWarning:
    """Release 0.12 stores only the `basis`."""
    if "follow_up" not in fields:
        fields["follow_up"] = _from_basis(fields["kind"], fields["basis"])
    return r.WorkloadWarning(**fields)


def _from_basis(kind: r.WarningKind, basis: str) -> r.FollowUp:
    match kind, basis.split(" "):
        case r.WarningKind.ALARM, [scale] if scale.isdecimal():
            return r.FollowUp(scale=int(scale))
        case r.WarningKind.BACKLOG, [peak] if peak.isdecimal():
            return r.FollowUp(peak=int(peak))
        case r.WarningKind.CONNECTIONS, [measure, address, peak] if peak.isdecimal():
            return r.FollowUp(measure=measure, address=address, peak=int(peak))
        case r.WarningKind.UNACKNOWLEDGED, holders if basis:
            return r.FollowUp(holders=tuple(holders))
    return r.FollowUp()


_follow_up = record(
    r.FollowUp, {maybe(_amount): "scale peak", _name: "measure address", each(_name): "holders", flag: "is_limit"}
)
_subject = record(r.Subject, {one_of(r.SubjectType): "type", _name: "vhost name"})
_warning = record(
    _with_follow_up,
    {
        one_of(r.WarningKind): "kind",
        _subject: "subject",
        _sentence: "text culprit member basis",
        each(record(r.Client, {_name: "account address connection"})): "clients",
        each(record(r.RemedyStep, {_sentence: "text command row", flag: "names_client"})): "remedy",
        each(_subject): "queues",
        word: "id",
        seconds: "since pause_seconds",
        flag: "confirmed",
        maybe(seconds): "ends_at",
        each(_point): "backlog",
    },
    later={_follow_up: "follow_up"},
)
_gauge = record(r.Gauge, {_amount: "value limit", each(_point): "history", maybe(seconds): "alarm_seconds"})
_usage = record(r.LimitUsage, {_amount: "used limit"})
_member = record(r.MemberGauges, {node: "node", maybe(_gauge): "disk memory", maybe(_usage): "descriptors processes"})
_queue = record(
    r.BusyQueue,
    {
        _name: "vhost name type",
        maybe(_amount): "ready unacknowledged consumers",
        maybe(seconds): "publish_rate deliver_rate ack_rate redeliver_rate",
    },
)
_account = record(
    r.BusyAccount,
    {
        _name: "account address",
        _amount: "connections channels",
        maybe(seconds): "connect_rate publish_rate deliver_rate",
    },
)
_unchecked = record(r.Unchecked, {_of_known_kinds(one_of(r.WarningKind)): "kinds", _sentence: "reason"})
read = record(
    _with_later_gaps,
    {
        number: "serial omitted",
        seconds: "at",
        node: "author",
        _of_known_kinds(_warning): "warnings",
        each(_unchecked): "unchecked",
        each(_member): "members",
        each(_queue): "queues",
        each(_account): "accounts",
    },
    later={each(_unchecked): "later_unchecked"},
)
