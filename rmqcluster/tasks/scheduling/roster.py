"""The workers that the leading scheduler knows from their latest reports. This module does no I/O.

A worker's *address* is the direct reply-to address of its connection, to which the leader sends grants and direct
offers.
"""

import math
from collections import deque
from dataclasses import dataclass, field

from rmqcluster.tasks.model import Abilities, Task
from rmqcluster.tasks.protocol.messages import IDEMPOTENT, RESERVED_OFFERS, Result, WorkerReport
from rmqcluster.tasks.protocol.pace import AHEAD_MAX, WAIT_SECONDS, ahead
from rmqcluster.tasks.protocol.queues import TIERS
from rmqcluster.tasks.scheduling.capacity import Room
from rmqcluster.tasks.scheduling.rounds import Heard

LEASE_SECONDS = 15.0  # after this long without a report a worker is lost; it normally reports every 2 seconds
GONE_SECONDS = 7.0  # after this long without a report it gets no further tasks
LATE_SECONDS = 2.5  # after this long, offers no longer reserve tasks for it, so they are easier to take back
CLOSED_SECONDS = 4.0  # how soon after its last report the connection of a killed worker is found closed
# Anybody with a worker's account can send reports, so these limit how many workers and slots the leader believes in.
WORKERS_MAX = 10_000
SLOTS_MAX = 1000


@dataclass(slots=True)
class KnownWorker:
    """A worker, with its latest report and what the leader has observed of it."""

    report: WorkerReport
    account: str
    reply_to: str = ""
    heard_at: float = -math.inf
    abilities: Abilities | None = None  # None if it takes no direct offers from this scheduler
    slots: int = 1  # its real number of slots; a report gives another while it drains or its disk is full
    ended_at: deque[float] = field(default_factory=deque)  # when its recent tasks ended
    # The same for tasks in shared slots, by definition. Their end frees only a seat, and not the slot.
    shared_ended_at: dict[str, deque[float]] = field(default_factory=dict)
    closed_at: float = math.inf  # when the connection of its last report was found closed

    def is_present(self, now: float) -> bool:
        """Tell whether the worker has reported recently enough to be given tasks, and is still connected."""
        return now - self.heard_at <= GONE_SECONDS and now < self.closed_at

    def takes_reservations(self, now: float) -> bool:
        """Tell whether a direct offer to this worker may also reserve the task, so that no claim is needed.

        The worker must have that among its optional features (`words`), and have reported within `LATE_SECONDS`.
        """
        is_able = self.abilities is not None and RESERVED_OFFERS in self.abilities.words
        return is_able and now - self.heard_at <= LATE_SECONDS

    def room(self, now: float) -> Room:
        """Return how many tasks the worker can take: its slots, and some ahead if its tasks have been ending
        quickly.
        """
        report = self.report
        slots = min(self.report.slots, SLOTS_MAX)
        extra = ahead(self.ended_at, now)  # this also drops the old times from `ended_at`
        tasks = slots + extra if slots and not report.draining else slots
        seats = {name: ahead(ends, now, AHEAD_MAX * slots) for name, ends in self.shared_ended_at.items()}
        return Room(report.tier, tasks, report.worker, slots, self.abilities, report.shared_slots, seats)

    def count_end(self, task: Task | None, result: Result, now: float) -> None:
        """Record that a task has ended on this worker, which decides how many it is given ahead."""
        if task is None or task.concurrency == 1:
            self.ended_at.append(now)
        # In a shared slot, longer tasks do not count: they end in bursts, after which no seat becomes free for a
        # while.
        elif result.seconds < WAIT_SECONDS:
            self.shared_ended_at.setdefault(task.name, deque()).append(now)


class WorkerRoster(dict[str, KnownWorker]):
    """The known workers by their ids."""

    def believe(self, report: WorkerReport, heard: Heard, scheduler_account: str, now: float) -> KnownWorker | None:
        """Record a report and return its worker, or return None if the report is not credible.

        It is refused if the worker is known under another account, if its tier is unknown, or if the roster is full.
        """
        existing = self.get(report.worker)
        may_report = existing.account == heard.account if existing else len(self) < WORKERS_MAX
        if not may_report or report.tier not in TIERS:
            return None
        worker = self[report.worker] = existing or KnownWorker(report, heard.account)
        abilities = Abilities(frozenset(report.functions), frozenset(report.secrets), frozenset(report.abilities))
        worker.report = report
        worker.reply_to = heard.reply_to
        worker.heard_at = now
        worker.closed_at = math.inf
        worker.abilities = abilities if report.trusts == scheduler_account else None
        if report.slots and not report.draining:
            worker.slots = report.slots
        return worker

    def present(self, now: float) -> list[KnownWorker]:
        """Return the workers that may be given tasks. The latest to report is first, since the others may be dead."""
        workers = [worker for worker in self.values() if worker.is_present(now)]
        return sorted(workers, key=lambda worker: -worker.heard_at)

    def forget_silent(self, now: float) -> None:
        for name in [name for name, worker in self.items() if now - worker.heard_at > LEASE_SECONDS]:
            del self[name]

    def watchable(self) -> list[KnownWorker]:
        """Return the workers that report at once after reconnecting, so that the end of their address means
        something.
        """
        return [worker for worker in self.values() if IDEMPOTENT in worker.report.abilities]

    def note_closed(self, address: str, now: float) -> None:
        """Record that the connection with this address has ended.

        That is ignored after a longer silence, because a worker that was only cut off closes its connection too.
        """
        for worker in self.watchable():
            if worker.reply_to == address and now - worker.heard_at <= CLOSED_SECONDS:
                worker.closed_at = min(worker.closed_at, now)

    def has_lost(self, task: Task, at: float) -> bool:
        """Tell whether the task is idempotent and its worker had disconnected by then, so that its lease can end
        early.
        """
        return task.is_idempotent and task.worker in self and self[task.worker].closed_at <= at
