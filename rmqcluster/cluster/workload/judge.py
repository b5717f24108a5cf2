"""The next report and the next series, from the last ones and a new sample."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.hosts import ClusterKind
from rmqcluster.cluster.core.workload import intended
from rmqcluster.cluster.core.workload.report import Subject, SubjectType, WarningKind, WorkloadReport, WorkloadWarning
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.cluster.workload import (
    alarm,
    backlog,
    connections,
    dropped,
    figures,
    gaps,
    links,
    redelivery,
    refused,
    remedies,
    resources,
    unacknowledged,
)
from rmqcluster.cluster.workload.check import Check, Over
from rmqcluster.cluster.workload.forecast import forecasts
from rmqcluster.cluster.workload.series import GAP_SECONDS, Key, Series

WARNINGS_OF_A_KIND = 10
STREAKS_MAX = 5000  # they outlast their subjects, of which clients can make any number
_LAG_SECONDS = 10.0  # queues and channels report their counts every 5 s, whatever the patience
_RULES = (resources, dropped, unacknowledged, redelivery, backlog, connections, links, refused)
_Topic = tuple[WarningKind, Subject]  # there is one warning for each at most


@dataclass(frozen=True, slots=True)
class Moment:
    monotonic: float
    unix: float  # only shown


@dataclass(frozen=True, slots=True)
class Author:
    """The member that judges."""

    node: str
    cluster: ClusterKind = ClusterKind.SWARM
    patience: float = 1.0


def judge(
    last: WorkloadReport | None, series: Series, sample: Sample, now: Moment, author: Author
) -> tuple[WorkloadReport, Series]:
    """`last` may be another member's, with an empty series."""
    last = last or WorkloadReport(0, now.unix, author.node)
    if series.at is not None and now.monotonic - series.at > GAP_SECONDS:
        series = Series()
    check = Check(sample, series, last.warnings, now.monotonic, author.patience)
    alarms = forecasts(check)
    findings = [*alarm.findings(check, alarms), *(finding for rule in _RULES for finding in rule.findings(check))]
    shown = _by_topic(sample, findings, author.cluster)
    over = {finding.warning.id for finding in findings if isinstance(finding, Over)}
    warnings, quiet_seconds = _follow_up(check, last.warnings, shown, over, now)
    begun, omitted = _begin(shown.values(), warnings, now)
    warnings = sorted([*warnings, *begun], key=lambda warning: list(WarningKind).index(warning.kind))
    report = WorkloadReport(
        last.serial + 1,
        now.unix,
        author.node,
        tuple(_with_backlog(check, warning, now) for warning in warnings),
        omitted,
        gaps.unchecked(check),
        figures.rooms(sample, alarms, last.members, now.unix),
        figures.busiest_queues(sample),
        figures.busiest_accounts(sample),
    )
    ended = set(map(_topic, last.warnings)) - set(map(_topic, warnings))
    return report, replace(_next_series(check, ended), quiet_seconds=quiet_seconds, weigh_queues=bool(alarms))


def unobserved(last: WorkloadReport | None, reason: str, now: Moment, author: str) -> WorkloadReport:
    """The report when there is no sample."""
    last = last or WorkloadReport(0, now.unix, author)
    return replace(last.outdated(reason), serial=last.serial + 1, at=now.unix, author=author)


def _topic(warning: WorkloadWarning) -> _Topic:
    return warning.kind, warning.subject


def _by_topic(
    sample: Sample, findings: Iterable[WorkloadWarning | Over], cluster: ClusterKind
) -> dict[_Topic, WorkloadWarning]:
    shown: dict[_Topic, WorkloadWarning] = {}
    for finding in findings:
        if isinstance(finding, WorkloadWarning) and not intended.is_intended(sample.intended, finding):
            is_passed_on = bool(finding.id)
            warning = finding if is_passed_on else remedies.completed(finding, cluster)
            shown.setdefault(_topic(warning), replace(warning, basis=warning.follow_up.as_basis()))
    return shown


def _follow_up(
    check: Check, raised: Sequence[WorkloadWarning], shown: dict[_Topic, WorkloadWarning], over: set[str], now: Moment
) -> tuple[list[WorkloadWarning], dict[str, float]]:
    """The warnings that go on, and for how long the cause of each has been seen to be absent."""
    elapsed = 0.0 if check.before.at is None else check.now - check.before.at
    warnings, quiet_seconds = [], {}
    for warning in raised:
        quiet = check.before.quiet_seconds.get(warning.id, 0.0)
        if intended.is_intended(check.sample.intended, warning):
            continue
        if fresh := shown.get(_topic(warning)):
            points = warning.backlog if fresh.queues[:1] == warning.queues[:1] else ()
            warnings.append(
                replace(fresh, id=warning.id, since=warning.since, backlog=points, confirmed=True, ends_at=None)
            )
        elif not gaps.is_observed(check, warning):
            warnings.append(replace(warning, confirmed=False, ends_at=None))
            quiet_seconds[warning.id] = quiet
        # One sample is never enough: a queue that restarts may count no message for a moment.
        elif not quiet or (
            warning.id not in over and (quiet + elapsed <= warning.pause_seconds or _regrows(check, warning))
        ):
            has_stopped = quiet > 0 and _has_stopped(check, warning, quiet + elapsed)
            ends_at = now.unix + max(0.0, warning.pause_seconds - quiet) if has_stopped else None
            warnings.append(replace(warning, confirmed=True, ends_at=ends_at))
            quiet_seconds[warning.id] = quiet + elapsed
    return warnings, quiet_seconds


def _regrows(check: Check, warning: WorkloadWarning) -> bool:
    return backlog.regrows(check, warning) or connections.regrows(check, warning)


def _has_stopped(check: Check, warning: WorkloadWarning, quiet_seconds: float) -> bool:
    """Causes come in bursts, so a short silence says nothing."""
    if warning.kind not in (WarningKind.BACKLOG, WarningKind.CONNECTIONS):
        return quiet_seconds > max(_LAG_SECONDS, warning.pause_seconds / 2)
    # After a purge or a restart, a backlog or a leak can grow again without reaching its peak.
    since_rises = [check.now - trend.rose_at for key, trend in check.trends.items() if key[:2] == _topic(warning)]
    slice_seconds = warning.pause_seconds / backlog.PAUSE_SLICES
    return min([quiet_seconds, *since_rises]) > max(_LAG_SECONDS, slice_seconds)


def _begin(
    shown: Iterable[WorkloadWarning], going_on: Sequence[WorkloadWarning], now: Moment
) -> tuple[list[WorkloadWarning], int]:
    """The new warnings, and how many more there is no room for. None displaces another, which would seem to end."""
    known, counts = set(map(_topic, going_on)), Counter(warning.kind for warning in going_on)
    new = [warning for warning in shown if _topic(warning) not in known]
    begun = []
    for warning in new:
        counts[warning.kind] += 1
        if counts[warning.kind] <= WARNINGS_OF_A_KIND:
            identifier = f"{warning.kind}-{now.unix:.0f}-{counts[warning.kind]}"
            begun.append(replace(warning, id=identifier, since=now.unix))
    return begun, len(new) - len(begun)


def _with_backlog(check: Check, warning: WorkloadWarning, now: Moment) -> WorkloadWarning:
    subject = warning.queues[0] if warning.queues else warning.subject
    if subject.type is not SubjectType.QUEUE or gaps.hides(check, subject):
        return warning
    points, trend = warning.backlog, check.trends.get((WarningKind.BACKLOG, subject, ""))
    if not points and trend:
        points = tuple(
            (int(now.unix - now.monotonic + floor.at), int(floor.value)) for floor in trend.windows[0].floors
        )
    messages = check.queues[subject].messages if subject in check.queues else 0
    return replace(warning, backlog=figures.extended(points, now.unix, messages))


def _next_series(check: Check, ended: set[_Topic]) -> Series:
    """What was not seen again is forgotten, unless it could not be seen. What has ended starts from scratch."""
    blind = gaps.blind_kinds(check)

    def is_kept(key: Key, seen_at: float, pause_seconds: float = 0.0) -> bool:
        kind, subject, _ = key
        age = check.now - seen_at
        if (kind, subject) in ended:
            return False
        return age <= pause_seconds or (age <= GAP_SECONDS and (kind in blind or gaps.hides(check, subject)))

    trends, streaks = {**check.before.trends, **check.trends}, {**check.before.streaks, **check.streaks}
    lasting = [(key, streak) for key, streak in streaks.items() if is_kept(key, streak.at, streak.pause_seconds)]
    return Series(
        check.now,
        {key: trend for key, trend in trends.items() if is_kept(key, trend.at)},
        dict(sorted(lasting, key=lambda pair: pair[1].at)[-STREAKS_MAX:]),
        check.queues,
    )
