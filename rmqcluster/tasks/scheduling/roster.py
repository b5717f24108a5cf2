"""The workers that a leader knows, by their last reports. Pure."""

import math
from collections import deque
from dataclasses import dataclass, field

from rmqcluster.tasks.model import Abilities, Task
from rmqcluster.tasks.protocol.messages import IDEMPOTENT, RESERVED_OFFERS, Result, WorkerReport
from rmqcluster.tasks.protocol.pace import AHEAD_MAX, WAIT_SECONDS, ahead
from rmqcluster.tasks.protocol.queues import TIERS
from rmqcluster.tasks.scheduling.capacity import Room
from rmqcluster.tasks.scheduling.rounds import Heard

LEASE_SECONDS = 15.0  # a worker reports every 2
GONE_SECONDS = 7.0  # without a report: it gets no further tasks
LATE_SECONDS = 2.5  # without a report: it has to claim its tasks, which are then easier to take back
CLOSED_SECONDS = 4.0  # after its last report, by when the connection of a killed worker has been found closed
WORKERS_MAX, SLOTS_MAX = 10_000, 1000  # of what anybody with a worker's account may claim to be there


@dataclass(slots=True)
class KnownWorker:
    report: WorkerReport
    account: str
    reply_to: str = ""
    heard_at: float = -math.inf
    abilities: Abilities | None = None
    slots: int = 1  # that it really has; a report counts otherwise while it drains or its disk is full
    ended_at: deque[float] = field(default_factory=deque)
    shared_ended_at: dict[str, deque[float]] = field(default_factory=dict)  # by definition; they free only a seat
    closed_at: float = math.inf  # when the connection of its last report was found closed

    def is_present(self, now: float) -> bool:
        return now - self.heard_at <= GONE_SECONDS and now < self.closed_at

    def takes_reservations(self, now: float) -> bool:
        """Inside its offers."""
        is_able = self.abilities is not None and RESERVED_OFFERS in self.abilities.words
        return is_able and now - self.heard_at <= LATE_SECONDS

    def room(self, now: float) -> Room:
        report, slots = self.report, min(self.report.slots, SLOTS_MAX)
        extra = ahead(self.ended_at, now)  # also forgets the old ends
        tasks = slots + extra if slots and not report.draining else slots
        seats = {name: ahead(ends, now, AHEAD_MAX * slots) for name, ends in self.shared_ended_at.items()}
        return Room(report.tier, tasks, report.worker, slots, self.abilities, report.shared_slots, seats)

    def count_end(self, task: Task | None, result: Result, now: float) -> None:
        if task is None or task.concurrency == 1:
            self.ended_at.append(now)
        elif result.seconds < WAIT_SECONDS:  # longer ones end in bursts, and no seat is free soon after those
            self.shared_ended_at.setdefault(task.name, deque()).append(now)


class WorkerRoster(dict[str, KnownWorker]):
    """By their ids."""

    def believe(self, report: WorkerReport, heard: Heard, scheduler_account: str, now: float) -> KnownWorker | None:
        """None if the report cannot be that worker's."""
        known = self.get(report.worker)
        may_report = known.account == heard.account if known else len(self) < WORKERS_MAX
        if not may_report or report.tier not in TIERS:
            return None
        worker = self[report.worker] = known or KnownWorker(report, heard.account)
        able = Abilities(frozenset(report.functions), frozenset(report.secrets), frozenset(report.abilities))
        worker.report, worker.reply_to, worker.heard_at, worker.closed_at = report, heard.reply_to, now, math.inf
        worker.abilities = able if report.trusts == scheduler_account else None
        if report.slots and not report.draining:
            worker.slots = report.slots
        return worker

    def present(self, now: float) -> list[KnownWorker]:
        """The latest to report first, since the others may be dead."""
        workers = [worker for worker in self.values() if worker.is_present(now)]
        return sorted(workers, key=lambda worker: -worker.heard_at)

    def forget_silent(self, now: float) -> None:
        for name in [name for name, worker in self.items() if now - worker.heard_at > LEASE_SECONDS]:
            del self[name]

    def watchable(self) -> list[KnownWorker]:
        """Those that report at once from a new address, so that the end of the last one means something."""
        return [worker for worker in self.values() if IDEMPOTENT in worker.report.abilities]

    def note_closed(self, address: str, now: float) -> None:
        """Record the end of an address, unless it follows a silence: a worker that is cut off closes it, too."""
        for worker in self.watchable():
            if worker.reply_to == address and now - worker.heard_at <= CLOSED_SECONDS:
                worker.closed_at = min(worker.closed_at, now)

    def has_lost(self, task: Task, at: float) -> bool:
        """Had its worker lost it by then, without waiting for its lease?"""
        return task.is_idempotent and task.worker in self and self[task.worker].closed_at <= at
