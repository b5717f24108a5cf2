"""Produces the *workload report*: measurements of the brokers, and warnings about the applications that use them.

The lease holder takes a sample at intervals, judges it, and writes the report to Redis. Every other member keeps a
copy. Reports have a rising serial number, and a member whose copy is newer than Redis' writes it back. So warnings
outlast both the lease holder and the contents of Redis.

This runs on a thread of its own, and no decision of the supervisor depends on it.
"""

import math
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Protocol

from rmqcluster.base.text import printable
from rmqcluster.cluster.core import evidence, upkeep
from rmqcluster.cluster.core.hosts import cluster_kind_of
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.versions import WORKLOAD_WARNINGS, is_older
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.cluster.workload.judge import Author, Moment, judge, unobserved
from rmqcluster.cluster.workload.series import Series
from rmqcluster.cluster.workload.settling import Settling, receiving
from rmqcluster.errors import CommandFailed, StoreUnavailable
from rmqcluster.supervisor.agent.journal import Journal

SAMPLE_SECONDS = 15.0
COPY_SECONDS = 5.0  # how often each member compares its copy with the report in Redis
# A new lease holder waits this long before its first sample. Another member may have a newer report to write
# back, and the brokers may still be handling a member's loss.
TAKE_OVER_SECONDS = COPY_SECONDS + 2.0
_FIRST_RATES_SECONDS = 2.0  # rates need two samples, so the second one follows a broker's first this soon
_EVENTS_KEPT = 200  # the most events that wait while Redis is away


class ReportStore(Protocol):
    """The part of `RedisStore` that this module uses."""

    def read_workload(self) -> tuple[WorkloadReport, float] | None: ...
    def write_workload(self, report: WorkloadReport, age_seconds: float = 0.0) -> None: ...
    def record_event(self, event: Event) -> None: ...


def _now() -> Moment:
    return Moment(time.monotonic(), datetime.now(UTC).timestamp())


class WorkloadWatch:
    """Holds this member's copy of the report, and takes the samples while this member holds the lease."""

    def __init__(
        self,
        snapshot: Callable[[], Snapshot | None],
        take_sample: Callable[[bool], Sample],
        store: ReportStore,
        journal: Journal,
        *,
        patience: float = 1.0,
        is_costly: bool = False,
        is_plain_container: bool = False,
        now: Callable[[], Moment] = _now,
    ) -> None:
        """`take_sample` takes whether to measure the files of all queues too.

        A `patience` below 1 makes samples more frequent; it also scales how long the rules wait before they warn.
        Samples are half as frequent if each `is_costly`, which means that it has to start an Erlang VM.
        """
        self._snapshot = snapshot
        self._take_sample = take_sample
        self._store = store
        self._journal = journal
        self._patience = patience
        self._now = now
        self._sample_seconds = SAMPLE_SECONDS * min(1.0, patience) * (2 if is_costly else 1)
        self._newest: tuple[WorkloadReport, float] | None = None  # the report, and when it was made
        self._is_plain_container = is_plain_container
        self._series = Series()  # what the rules remember of earlier samples
        self._settling = Settling(patience)
        self._sample_at = math.inf  # when the next sample is due; never, unless this member is the one that samples
        self._events: deque[Event] = deque(maxlen=_EVENTS_KEPT)
        self._trouble = ""

    @property
    def report(self) -> WorkloadReport | None:
        """The newest report, adjusted for its age, or None. Any thread may read this."""
        newest = self._newest
        return newest[0].aged(self._now().monotonic - newest[1]) if newest else None

    def step(self) -> float:
        """Synchronise the report with Redis, and take a sample if one is due.

        Return the seconds until the next step.
        """
        snapshot = self._snapshot()
        if snapshot is None:
            return COPY_SECONDS
        observation = snapshot.observation
        settling = self._settling.follow(observation)
        self._follow_lease(observation)
        self._sync_with_redis(observation)
        if self._now().monotonic >= self._sample_at:
            self._sample_at = self._now().monotonic + self._sample_seconds
            self._sample(observation, settling)
            self._sync_with_redis(observation)
        return min(COPY_SECONDS, self._sample_at - self._now().monotonic)

    def _follow_lease(self, observation: Observation) -> None:
        """Start sampling when this member gets the lease, and stop when another has it.

        While nobody is known to hold the lease, the last holder goes on. A member that is stopping, or whose broker
        sees no majority, takes no samples in any case.
        """
        another_holds_lease = (
            observation.store is not None
            and observation.store.lease is not None
            and not upkeep.holds_lease(observation)
        )
        if (
            another_holds_lease
            or observation.stop_asked_at is not None
            or (observation.view is not None and not observation.view.sees_majority())
        ):
            self._sample_at = math.inf
            self._series = Series()
        elif upkeep.holds_lease(observation) and self._sample_at == math.inf:
            self._sample_at = self._now().monotonic + TAKE_OVER_SECONDS

    def _sync_with_redis(self, observation: Observation) -> None:
        """Copy the report from Redis, or write ours there if it is the newer one. Then write the waiting events."""
        if observation.store is None:
            return
        with suppress(StoreUnavailable):  # the store worker reports it
            stored = self._store.read_workload()  # the report, and its age
            now = self._now().monotonic
            if stored and not self._own_report_wins(observation, *stored):
                self._newest = (stored[0], now - stored[1])
            elif self._newest:
                self._store.write_workload(self._newest[0], now - self._newest[1])
            while self._events:
                self._store.record_event(self._events[0])
                self._events.popleft()

    def _own_report_wins(self, observation: Observation, stored: WorkloadReport, age_seconds: float) -> bool:
        """Tell whether our report should replace the `stored` one, because its serial number is higher.

        A recent report of the present lease holder is never replaced. Otherwise a member that went on sampling while it
        was cut off from Redis would undo that report.
        """
        holder = observation.store.lease.node if observation.store and observation.store.lease else None
        is_current = stored.author == holder != observation.me and age_seconds < 4 * self._sample_seconds
        return self._newest is not None and self._newest[0].serial > stored.serial and not is_current

    def _sample(self, observation: Observation, settling: frozenset[str]) -> None:
        """Take a sample and derive the next report from it. If none can be taken, the report says why."""
        last_report = self._newest[0] if self._newest else None
        if reason := _why_no_sample(observation):
            self._adopt_report(last_report, unobserved(last_report, reason, self._now(), observation.me))
            return
        try:
            sample = self._take_sample(self._series.weigh_queues)
        except CommandFailed as error:
            if not self._trouble:
                self._journal.say(f"the workload cannot be sampled: {error}", kind="trouble")
            self._trouble = f"the broker of {observation.me} gave no sample; its supervisor's log says why"
            self._adopt_report(last_report, unobserved(last_report, self._trouble, self._now(), observation.me))
            return
        self._trouble = ""
        sample = replace(
            sample,
            is_converting=upkeep.is_converting(observation),
            is_changing=_is_changing(observation),
            receiving=receiving(observation),
            settling=settling,
        )
        kind = cluster_kind_of((observation.me, observation.host), is_plain_container=self._is_plain_container)
        author = Author(observation.me, kind, self._patience)
        report, self._series = judge(last_report, self._series, sample, self._now(), author)
        self._adopt_report(last_report, report)
        if any(member.seconds is None for member in sample.members):
            self._sample_at = self._now().monotonic + _FIRST_RATES_SECONDS

    def _adopt_report(self, last_report: WorkloadReport | None, report: WorkloadReport) -> None:
        """Make `report` the newest one, and record each warning that has begun or ended since `last_report`.

        The log names the client at fault. The history does not, because anybody in the cluster's network can read it.
        """
        self._newest = (report, self._now().monotonic)
        old_warnings = last_report.warnings if last_report else ()
        changes = (
            ("cleared", "has ended. It was:", old_warnings, report.warnings),
            ("warning", "began:", report.warnings, old_warnings),
        )
        for kind, verb, warnings, others in changes:
            for warning in warnings:
                if all(other.id != warning.id for other in others):
                    text = f"{warning.kind} warning {verb} {warning.text}"
                    self._events.append(Event(report.author, kind, text, code=Code.WARNING, values=(warning.kind,)))
                    self._journal.say(f"{text} {warning.culprit}".rstrip(), kind=kind)


def _is_changing(observation: Observation) -> bool:
    """Tell whether the cluster is in a transition: not yet provisioned, in an operation, or in a planned change."""
    lacks_accounts = observation.wanted_stamp is not None and not observation.broker.stamp
    return (
        lacks_accounts
        or evidence.operation(observation) is not None
        or (observation.store is not None and observation.store.change is not None)
    )


def _why_no_sample(observation: Observation) -> str:
    """Return the reason why no sample can be taken now, or "" if one can."""
    if observation.disk.adopting:
        return "nothing is loaded into the brokers before the cluster is adopted"
    announced_versions = (
        (announcement.version for announcement in observation.store.announcements.values()) if observation.store else ()
    )
    for version in filter(None, (observation.broker.version, *announced_versions)):
        if is_older(version, WORKLOAD_WARNINGS.since):
            return f"warnings need RabbitMQ 3.13 or newer, and a member runs {printable(version, 40)}"
    return "" if observation.view is not None else f"the broker of {observation.me} does not answer"
