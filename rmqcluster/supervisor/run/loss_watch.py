"""Keeps the detector of purges and deletions running in this member's broker, and turns its losses into events.

A member reports the losses that were requested through its own broker. It reports another's only if the history still
lacks them after a while, as when that member has died.

One event reports all losses of one kind and account since the last look. An account that causes many is *held*: its
losses are then collected for two minutes, and go to Redis only if they are notified.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from rmqcluster.broker.node import purge_detector
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.queues.purges import LARGE_MESSAGES, QueueLoss
from rmqcluster.cluster.core.records import Event, Snapshot
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.sightings import HAS_POINTS, LOSS_CODES, number_in
from rmqcluster.cluster.core.versions import PURGE_RECORDS
from rmqcluster.cluster.status.incidents.losses import in_words
from rmqcluster.cluster.store.history import EventHistory
from rmqcluster.errors import BrokerUnavailable, CommandFailed
from rmqcluster.supervisor.agent.journal import Journal
from rmqcluster.supervisor.agent.ports import Clock

LOOK_SECONDS = 3.0
FAILURES_LOGGED = 10  # this many failed looks in a row are logged; single ones are normal while a broker stops
HELD_SECONDS = 120.0
OTHERS_SECONDS = 180.0  # after this long, another member has reported even the losses that it has held
OLDEST_SECONDS = 900.0  # an older loss may have been reported and thinned out, so a restarted member ignores it
WINDOW_SECONDS = 3600.0  # the following limits apply within this time
PROMPT_EVENTS_MAX = 20  # for each account, before it is held
NOTICES_MAX = 12  # for each account
QUEUE_NOTICES_MAX = 3  # for each queue and account
LOSSES_NAMED = 5  # in each event


@dataclass(frozen=True, slots=True)
class _Report:
    at: float
    largest: QueueLoss
    is_notified: bool


class LossWatch:
    """A thread of its own calls `step`. `submit` queues an event for Redis, and so for the history too."""

    def __init__(
        self,
        snapshot: Callable[[], Snapshot | None],
        read_json: Callable[..., Any],
        history: EventHistory,
        submit: Callable[[Event], None],
        journal: Journal,
        clock: Clock,
        unix_seconds: Callable[[], float] = time.time,
    ) -> None:
        self._snapshot = snapshot
        self._read_json = read_json
        self._history = history
        self._submit = submit
        self._journal = journal
        self._clock = clock
        self._unix_seconds = unix_seconds
        self._boot: float | None = None  # that of the broker in which the detector was started
        self._serial = 0
        self._failures = 0
        self._own: dict[QueueLoss, float] = {}  # the losses that are not reported yet, and when each was read
        self._others: dict[QueueLoss, float] = {}
        self._reports: list[_Report] = []

    def step(self) -> float:
        """Read the new losses, and report those that are due. Return the seconds until the next step."""
        if (snapshot := self._snapshot()) is None:
            return LOOK_SECONDS
        o = snapshot.observation
        now = self._clock.monotonic()
        is_member = o.broker.phase is BrokerPhase.READY and o.disk.kind is DiskKind.DATA and not o.disk.adopting
        if is_member and PURGE_RECORDS.works_on(o.broker.version):
            self._read(o, now)
        self._reports = [report for report in self._reports if now - report.at < WINDOW_SECONDS]
        for batch in _batches(list(self._own)):
            is_held = sum(report.largest.account == batch[0].account for report in self._reports) >= PROMPT_EVENTS_MAX
            if not is_held or now - min(self._own[loss] for loss in batch) >= HELD_SECONDS:
                self._report(o, batch, is_held=is_held)
                for loss in batch:
                    del self._own[loss]
        if overdue := [loss for loss, read_at in self._others.items() if now - read_at >= OTHERS_SECONDS]:
            for batch in _batches(self._unreported(overdue)):
                self._report(o, batch, is_held=False)
            for loss in overdue:
                del self._others[loss]
        return LOOK_SECONDS if self._boot == o.broker.since else LOOK_SECONDS / 3

    def _read(self, o: Observation, now: float) -> None:
        try:
            if self._boot != o.broker.since:
                purge_detector.start(self._read_json)
                self._boot = o.broker.since
                self._serial = 0
            losses, serial = purge_detector.losses_since(self._read_json, self._serial)
        except (CommandFailed, BrokerUnavailable) as error:
            self._boot = None  # the detector may have been killed
            self._failures += 1
            if self._failures == FAILURES_LOGGED:
                self._journal.say(f"purges and deletions of queues are not recorded: {error}", kind="trouble")
            return
        self._failures = 0
        losses = [loss for loss in losses if self._unix_seconds() - loss.at < OLDEST_SECONDS]
        own = [loss for loss in losses if loss.node == o.me]
        # The first answer of a detector repeats what its peers remember.
        self._own = dict.fromkeys(self._unreported(own) if own and not self._serial else own, now) | self._own
        self._others = {loss: now for loss in losses if loss.node != o.me} | self._others
        self._serial = serial

    def _unreported(self, losses: Sequence[QueueLoss]) -> list[QueueLoss]:
        """Return those losses that no event in the history covers."""
        periods = defaultdict[tuple[str, ...], list[tuple[float, float]]](list)
        for event in self._history.events(LOSS_CODES):
            if event.losses:
                periods[_source(event.losses[0])].append((event.at, number_in(event, 2)))
        return [loss for loss in losses if not any(first <= loss.at <= last for first, last in periods[_source(loss)])]

    def _report(self, o: Observation, batch: Sequence[QueueLoss], *, is_held: bool) -> None:
        event = _event_for(o.me, batch)
        largest = event.losses[0]
        notified = [report.largest for report in self._reports if report.is_notified]
        of_account = [(loss.vhost, loss.queue) for loss in notified if loss.account == largest.account]
        # Many small losses count as a large one only if they come at once, as with a deleted vhost.
        messages = largest.messages or 0 if is_held else number_in(event, 1)
        is_notified = (
            messages >= LARGE_MESSAGES
            and len(of_account) < NOTICES_MAX
            and of_account.count((largest.vhost, largest.queue)) < QUEUE_NOTICES_MAX
        )
        if is_notified:
            values = (*event.values, HAS_POINTS if _has_points(o) else "")
            event = replace(event, code=Code.LARGE_LOSS, values=values, operation=f"loss-{largest.id}")
        self._reports.append(_Report(self._clock.monotonic(), largest, is_notified))
        self._journal.say(in_words([event], names_clients=True), kind=event.kind)
        if is_held and not is_notified:
            self._history.keep(event)
        else:
            self._submit(event)


def _has_points(o: Observation) -> bool:
    """Tell whether the cluster is known to have restore points."""
    announcements = o.store.announcements.values() if o.store is not None else ()
    return any(said.backups and said.backups.points and said.backups.points.last for said in announcements)


def _source(loss: QueueLoss) -> tuple[str, ...]:
    return loss.node, loss.kind, loss.account


def _batches(losses: Sequence[QueueLoss]) -> list[list[QueueLoss]]:
    batches = defaultdict[tuple[str, ...], list[QueueLoss]](list)
    for loss in losses:
        batches[_source(loss)].append(loss)
    return list(batches.values())


def _event_for(node: str, batch: Sequence[QueueLoss]) -> Event:
    """Return the event for losses of one source. Members that both report them give it the same key."""
    first = min(batch, key=lambda loss: (loss.at, loss.id))
    messages = sum(loss.messages or 0 for loss in batch)
    event = Event(
        node,
        first.kind,
        "",
        code=Code.LOSS,
        values=(str(len(batch)), str(messages), f"{max(loss.at for loss in batch):.3f}"),
        key=f"{round(1000 * first.at)}-{int(first.id[:12], 16)}",
        losses=tuple(sorted(batch, key=lambda loss: loss.messages or 0, reverse=True)[:LOSSES_NAMED]),
    )
    return replace(event, text=in_words([event], names_clients=False))
