"""The stored form of the workload report: the lease holder's warnings about applications, and its measurements.

`read` decodes a report with the validators of `fields.py`. A *gap* is an entry of the report's `unchecked`: it names
the kinds of warnings that could not be checked, and why.

The report is read separately from the cluster's other keys, because it is large and no action depends on it. Its age is
derived from its remaining TTL, so no clocks are compared.
"""

from typing import Any

from rmqcluster.cluster.core.workload import report as reports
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
_KINDS = frozenset(kind.value for kind in reports.WarningKind)


def _name(value: object) -> str:
    """Validate a name from the broker, such as a queue's. It is not escaped, because it has to equal the broker's."""
    if not isinstance(value, str):
        raise Malformed("is not text")
    return value


def _sentence(value: object) -> str:
    """Validate and escape a text without shortening it: a command that was cut short could name another queue."""
    return text(value, BYTES_MAX)


def _amount(value: object) -> int:
    """Validate a count or a number of bytes, which may exceed the limit of `fields.number`."""
    if type(value) is not int or not 0 <= value < 2**64:
        raise Malformed("is not an amount")
    return value


def _point(value: object) -> tuple[int, ...]:
    """Validate one point of a time series: a time and a value."""
    if len(point := each(_amount, 2)(value)) != 2:
        raise Malformed("is not a time with a value")
    return point


def _of_known_kinds(part: Part) -> Part:
    """Return a validator for a list of warnings or of their kinds, which skips the kinds that we do not know.

    A later release may add kinds, and they must not make the whole report unreadable.
    """

    def is_known(entry: Any) -> bool:
        return _name(entry.get("kind") if isinstance(entry, dict) else entry) in _KINDS

    return lambda value: tuple(part(entry) for entry in each(lambda entry: entry)(value) if is_known(entry))


_follow_up = record(
    reports.FollowUp, {maybe(_amount): "scale peak", _name: "measure address", each(_name): "holders", flag: "is_limit"}
)
_subject = record(reports.Subject, {one_of(reports.SubjectType): "type", _name: "vhost name"})
_warning = record(
    reports.WorkloadWarning,
    {
        one_of(reports.WarningKind): "kind",
        _subject: "subject",
        _sentence: "text culprit member",
        each(record(reports.Client, {_name: "account address connection"})): "clients",
        each(record(reports.RemedyStep, {_sentence: "text command row", flag: "names_client"})): "remedy",
        each(_subject): "queues",
        word: "id",
        seconds: "since pause_seconds",
        flag: "confirmed",
        maybe(seconds): "ends_at",
        each(_point): "backlog",
    },
    later={_follow_up: "follow_up"},
)
_gauge = record(reports.Gauge, {_amount: "value limit", each(_point): "history", maybe(seconds): "alarm_seconds"})
_usage = record(reports.LimitUsage, {_amount: "used limit"})
_member = record(
    reports.MemberGauges, {node: "node", maybe(_gauge): "disk memory", maybe(_usage): "descriptors processes"}
)
_queue = record(
    reports.BusyQueue,
    {
        _name: "vhost name type",
        maybe(_amount): "ready unacknowledged consumers held_dead_letters",
        maybe(seconds): "publish_rate deliver_rate ack_rate redeliver_rate",
    },
)
_account = record(
    reports.BusyAccount,
    {
        _name: "account address",
        _amount: "connections channels",
        maybe(seconds): "connect_rate publish_rate deliver_rate",
    },
)
_unchecked = record(reports.Unchecked, {_of_known_kinds(one_of(reports.WarningKind)): "kinds", _sentence: "reason"})
read = record(
    reports.WorkloadReport,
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
)
