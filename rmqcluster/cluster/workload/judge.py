"""Runs the rules for warnings on a new sample, and returns the next report and the next series.

The *series* is what the rules remember of earlier samples. A rule only says which warnings a sample shows; this module
decides which of them begin, go on or end. A warning's *quiet* time is how long its cause has been seen to be absent. It
normally ends once that exceeds its `pause_seconds`.
"""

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
    dead_letters,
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

WARNINGS_OF_A_KIND = 10  # further ones are only counted
STREAKS_MAX = 5000  # streaks outlast their subjects, of which clients can create any number
_LAG_SECONDS = 10.0  # queues and channels report their counts only every 5 s, so this is not scaled
_RULES = (resources, dropped, unacknowledged, redelivery, backlog, connections, links, refused, dead_letters)
_Topic = tuple[WarningKind, Subject]  # each topic has at most one warning


@dataclass(frozen=True, slots=True)
class Moment:
    """The time of a sample, on both clocks."""

    monotonic: float
    unix: float  # only for display, never for a decision


@dataclass(frozen=True, slots=True)
class Author:
    """The member that makes the report.

    `cluster` chooses the commands in remedies, and `patience` is the factor for the rules' windows and waiting times.
    """

    node: str
    cluster: ClusterKind = ClusterKind.SWARM
    patience: float = 1.0


def judge(
    last: WorkloadReport | None, series: Series, sample: Sample, now: Moment, author: Author
) -> tuple[WorkloadReport, Series]:
    """Evaluate a sample, and return the new report and the series for the next call.

    `last` is the previous report. After a change of lease holder it is another member's, and `series` is empty.
    """
    last = last or WorkloadReport(0, now.unix, author.node)
    if series.at is not None and now.monotonic - series.at > GAP_SECONDS:
        series = Series()
    check = Check(sample, series, last.warnings, now.monotonic, author.patience)
    alarms = forecasts(check)
    findings = [*alarm.findings(check, alarms), *(finding for rule in _RULES for finding in rule.findings(check))]
    shown = _by_topic(sample, findings, author.cluster)
    over_ids = {finding.warning.id for finding in findings if isinstance(finding, Over)}
    warnings, quiet_seconds = _follow_up(check, last.warnings, shown, over_ids, now)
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
    """Return the report for when no sample could be taken: the last warnings, unconfirmed, and the `reason`."""
    last = last or WorkloadReport(0, now.unix, author)
    return replace(last.outdated(reason), serial=last.serial + 1, at=now.unix, author=author)


def _topic(warning: WorkloadWarning) -> _Topic:
    return warning.kind, warning.subject


def _by_topic(
    sample: Sample, findings: Iterable[WorkloadWarning | Over], cluster: ClusterKind
) -> dict[_Topic, WorkloadWarning]:
    """Return the first warning for each topic, with its remedy completed. Those marked as intended are left out."""
    shown: dict[_Topic, WorkloadWarning] = {}
    for finding in findings:
        if isinstance(finding, WorkloadWarning) and not intended.is_intended(sample.intended, finding):
            is_passed_on = bool(finding.id)  # an active warning that a rule repeats, whose remedy is complete
            warning = finding if is_passed_on else remedies.completed(finding, cluster)
            shown.setdefault(_topic(warning), warning)
    return shown


def _follow_up(
    check: Check, active: Sequence[WorkloadWarning], shown: dict[_Topic, WorkloadWarning], over: set[str], now: Moment
) -> tuple[list[WorkloadWarning], dict[str, float]]:
    """Return the active warnings that go on, and their quiet times by id.

    `shown` has the warnings that this sample shows, and `over` the ids of those whose cause a rule has seen to be gone.
    """
    elapsed = 0.0 if check.before.at is None else check.now - check.before.at
    warnings = []
    quiet_seconds = {}
    for warning in active:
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
        # One quiet sample never ends a warning: a queue that restarts may count no messages for a moment.
        elif not quiet or (
            warning.id not in over and (quiet + elapsed <= warning.pause_seconds or _regrows(check, warning))
        ):
            has_stopped = quiet > 0 and _has_stopped(check, warning, quiet + elapsed)
            ends_at = now.unix + max(0.0, warning.pause_seconds - quiet) if has_stopped else None
            warnings.append(replace(warning, confirmed=True, ends_at=ends_at))
            quiet_seconds[warning.id] = quiet + elapsed
    return warnings, quiet_seconds


def _regrows(check: Check, warning: WorkloadWarning) -> bool:
    """Tell whether the warning's backlog or leak is growing again below its peak."""
    return backlog.regrows(check, warning) or connections.regrows(check, warning)


def _has_stopped(check: Check, warning: WorkloadWarning, quiet_seconds: float) -> bool:
    """Tell whether the cause has been absent for long enough to announce when the warning will end.

    Causes come in bursts, so a short silence means nothing.
    """
    if warning.kind not in (WarningKind.BACKLOG, WarningKind.CONNECTIONS):
        return quiet_seconds > max(_LAG_SECONDS, warning.pause_seconds / 2)
    # After a purge or a restart, a backlog or a leak can grow again without reaching its peak.
    since_rises = [check.now - trend.rose_at for key, trend in check.trends.items() if key[:2] == _topic(warning)]
    slice_seconds = warning.pause_seconds / backlog.PAUSE_SLICES
    return min([quiet_seconds, *since_rises]) > max(_LAG_SECONDS, slice_seconds)


def _begin(
    shown: Iterable[WorkloadWarning], going_on: Sequence[WorkloadWarning], now: Moment
) -> tuple[list[WorkloadWarning], int]:
    """Give the new warnings their ids, and return them with the number of those that there is no room for.

    A new warning never displaces an active one, which would then seem to have ended.
    """
    active_topics = set(map(_topic, going_on))
    counts = Counter(warning.kind for warning in going_on)
    new = [warning for warning in shown if _topic(warning) not in active_topics]
    begun = []
    for warning in new:
        counts[warning.kind] += 1
        if counts[warning.kind] <= WARNINGS_OF_A_KIND:
            identifier = f"{warning.kind}-{now.unix:.0f}-{counts[warning.kind]}"
            begun.append(replace(warning, id=identifier, since=now.unix))
    return begun, len(new) - len(begun)


def _with_backlog(check: Check, warning: WorkloadWarning, now: Moment) -> WorkloadWarning:
    """Add the present length of the warning's queue to its chart, if it is about a queue.

    A new chart begins with the earlier lengths that the series has.
    """
    subject = warning.queues[0] if warning.queues else warning.subject
    if subject.type is not SubjectType.QUEUE or gaps.hides(check, subject):
        return warning
    points = warning.backlog
    trend = check.trends.get((WarningKind.BACKLOG, subject, ""))
    if not points and trend:
        points = tuple(
            (int(now.unix - now.monotonic + floor.at), int(floor.value)) for floor in trend.windows[0].floors
        )
    queue = check.queues.get(subject)
    messages = queue.messages + queue.held_dead_letters if queue else 0
    return replace(warning, backlog=figures.extended(points, now.unix, messages))


def _next_series(check: Check, ended: set[_Topic]) -> Series:
    """Build the series for the next sample.

    A trend or streak that this sample did not continue is dropped, unless it may still pause or could not be observed.
    Those of the warnings that have `ended` start from scratch.
    """
    blind = gaps.blind_kinds(check)

    def is_kept(key: Key, seen_at: float, pause_seconds: float = 0.0) -> bool:
        kind, subject, _ = key
        age = check.now - seen_at
        if (kind, subject) in ended:
            return False
        return age <= pause_seconds or (age <= GAP_SECONDS and (kind in blind or gaps.hides(check, subject)))

    trends = {**check.before.trends, **check.trends}
    streaks = {**check.before.streaks, **check.streaks}
    kept_streaks = [(key, streak) for key, streak in streaks.items() if is_kept(key, streak.at, streak.pause_seconds)]
    return Series(
        check.now,
        {key: trend for key, trend in trends.items() if is_kept(key, trend.at)},
        dict(sorted(kept_streaks, key=lambda pair: pair[1].at)[-STREAKS_MAX:]),
        check.queues,
    )
