"""Samples the workload on the lease holder, and keeps a copy of its report on every other member.

The copies are why warnings outlast the lease holder and the contents of Redis: whoever has the highest serial puts it
back. It runs on a thread of its own, and nothing that the supervisor decides depends on it.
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
from rmqcluster.cluster.core.versions import is_older
from rmqcluster.cluster.core.workload.report import WorkloadReport
from rmqcluster.cluster.core.workload.sample import Sample
from rmqcluster.cluster.workload.judge import Author, Moment, judge, unobserved
from rmqcluster.cluster.workload.series import Series
from rmqcluster.errors import CommandFailed, StoreUnavailable
from rmqcluster.supervisor.agent.journal import Journal

OLDEST_RABBITMQ = "3.13.0"
SAMPLE_SECONDS = 15.0
COPY_SECONDS = 5.0
# A new lease holder waits so long: another member may have a newer report, and the brokers may be handling a loss.
TAKE_OVER_SECONDS = COPY_SECONDS + 2.0
_FIRST_RATES_SECONDS = 2.0
_EVENTS_KEPT = 200  # while Redis is away


class ReportStore(Protocol):
    def read_workload(self) -> tuple[WorkloadReport, float] | None: ...
    def write_workload(self, report: WorkloadReport, age_seconds: float = 0.0) -> None: ...
    def record_event(self, event: Event) -> None: ...


def _now() -> Moment:
    return Moment(time.monotonic(), datetime.now(UTC).timestamp())


class WorkloadWatch:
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
        """A sample `is_costly` if it has to start an Erlang VM."""
        self._snapshot, self._take_sample, self._store, self._journal = snapshot, take_sample, store, journal
        self._patience, self._now = patience, now
        self._sample_seconds = SAMPLE_SECONDS * min(1.0, patience) * (2 if is_costly else 1)
        self._newest: tuple[WorkloadReport, float] | None = None  # and when it was made
        self._is_plain_container = is_plain_container
        self._series = Series()
        self._sample_at = math.inf  # while another member samples
        self._events: deque[Event] = deque(maxlen=_EVENTS_KEPT)
        self._trouble = ""

    @property
    def report(self) -> WorkloadReport | None:
        """For any thread."""
        newest = self._newest
        return newest[0].aged(self._now().monotonic - newest[1]) if newest else None

    def step(self) -> float:
        snapshot = self._snapshot()
        if snapshot is None:
            return COPY_SECONDS
        o = snapshot.observation
        self._follow_lease(o)
        self._exchange(o)
        if self._now().monotonic >= self._sample_at:
            self._sample_at = self._now().monotonic + self._sample_seconds
            self._sample(o)
            self._exchange(o)
        return min(COPY_SECONDS, self._sample_at - self._now().monotonic)

    def _follow_lease(self, o: Observation) -> None:
        """While nobody is known to hold it, the last holder goes on."""
        is_anothers = o.store is not None and o.store.lease is not None and not upkeep.holds_lease(o)
        if is_anothers or o.stop_asked_at is not None or (o.view is not None and not o.view.sees_majority()):
            self._sample_at, self._series = math.inf, Series()
        elif upkeep.holds_lease(o) and self._sample_at == math.inf:
            self._sample_at = self._now().monotonic + TAKE_OVER_SECONDS

    def _exchange(self, o: Observation) -> None:
        if o.store is None:
            return
        with suppress(StoreUnavailable):  # the store worker reports it
            stored, now = self._store.read_workload(), self._now().monotonic
            if stored and not self._outranks(o, *stored):
                self._newest = (stored[0], now - stored[1])
            elif self._newest:
                self._store.write_workload(self._newest[0], now - self._newest[1])
            while self._events:
                self._store.record_event(self._events[0])
                self._events.popleft()

    def _outranks(self, o: Observation, stored: WorkloadReport, age_seconds: float) -> bool:
        """A member that went on alone, cut off from Redis, must not undo what the new lease holder has reported."""
        holder = o.store.lease.node if o.store and o.store.lease else None
        is_current = stored.author == holder != o.me and age_seconds < 4 * self._sample_seconds
        return self._newest is not None and self._newest[0].serial > stored.serial and not is_current

    def _sample(self, o: Observation) -> None:
        last = self._newest[0] if self._newest else None
        if reason := _why_no_sample(o):
            self._keep(last, unobserved(last, reason, self._now(), o.me))
            return
        try:
            sample = self._take_sample(self._series.weigh_queues)
        except CommandFailed as error:
            if not self._trouble:
                self._journal.say(f"the workload cannot be sampled: {error}", kind="trouble")
            self._trouble = f"the broker of {o.me} gave no sample; its supervisor's log says why"
            self._keep(last, unobserved(last, self._trouble, self._now(), o.me))
            return
        self._trouble = ""
        sample = replace(sample, is_converting=upkeep.is_converting(o), is_changing=_is_changing(o))
        kind = cluster_kind_of((o.me, o.host), is_plain_container=self._is_plain_container)
        author = Author(o.me, kind, self._patience)
        report, self._series = judge(last, self._series, sample, self._now(), author)
        self._keep(last, report)
        if any(member.seconds is None for member in sample.members):
            self._sample_at = self._now().monotonic + _FIRST_RATES_SECONDS

    def _keep(self, last: WorkloadReport | None, report: WorkloadReport) -> None:
        """Anybody in the cluster's network can read the history, so only the log names the client."""
        self._newest = (report, self._now().monotonic)
        before = last.warnings if last else ()
        changes = (
            ("cleared", "has ended. It was:", before, report.warnings),
            ("warning", "began:", report.warnings, before),
        )
        for kind, verb, warnings, others in changes:
            for warning in warnings:
                if all(other.id != warning.id for other in others):
                    text = f"{warning.kind} warning {verb} {warning.text}"
                    self._events.append(Event(report.author, kind, text))
                    self._journal.say(f"{text} {warning.culprit}".rstrip(), kind=kind)


def _is_changing(o: Observation) -> bool:
    lacks_accounts = o.wanted_stamp is not None and not o.broker.stamp
    return lacks_accounts or evidence.operation(o) is not None or (o.store is not None and o.store.change is not None)


def _why_no_sample(o: Observation) -> str:
    if o.disk.adopting:
        return "nothing is loaded into the brokers before the cluster is adopted"
    announced = (said.version for said in o.store.announcements.values()) if o.store else ()
    for version in filter(None, (o.broker.version, *announced)):
        if is_older(version, OLDEST_RABBITMQ):
            return f"warnings need RabbitMQ 3.13 or newer, and a member runs {printable(version, 40)}"
    return "" if o.view is not None else f"the broker of {o.me} does not answer"
