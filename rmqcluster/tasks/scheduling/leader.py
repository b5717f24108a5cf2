"""The leader of the schedulers: hears the workers, decides by the table, and says what to send once that is recorded.

It remembers only what is offered or running. Whatever fails, it is thrown away, and the next one reads that again: then
offers are sent twice and leases begin again, and neither starts anything twice.
"""

import uuid
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import TypeVar

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol import messages
from rmqcluster.tasks.protocol.messages import (
    BarrierMarker,
    Drop,
    Grant,
    Release,
    Result,
    TaskClaim,
    Ticket,
    WorkerReport,
)
from rmqcluster.tasks.protocol.pace import NO_ROOM, WAIT_SECONDS, gather_seconds
from rmqcluster.tasks.scheduling.barrier import SUSPECT_SECONDS, Barrier
from rmqcluster.tasks.scheduling.capacity import Capacity, Room, Turns, to_preempt
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS as LEASE_SECONDS
from rmqcluster.tasks.scheduling.roster import KnownWorker, WorkerRoster
from rmqcluster.tasks.scheduling.rounds import Change, Decisions, Dispatch, Heard, Reply, TaskStore
from rmqcluster.tasks.scheduling.rules import (
    Cancelled,
    Case,
    Event,
    Held,
    LeaseEnded,
    NoSlot,
    NotClaimed,
    Transition,
    Undelivered,
    decide,
)
from rmqcluster.tasks.scheduling.sharing import Started

T = TypeVar("T")
CLAIM_SECONDS = 60.0
AGAIN_SECONDS = 2.0  # until an offer to one worker is repeated: it is lost with a connection
READ_SECONDS = 0.2  # how often it looks for tasks whose time has come
KEEP_SECONDS = 1.0  # how often it says that it leads, with or without work
PREEMPT_SECONDS, PREEMPTING_MAX = 5.0, 10  # for what is ended for others, before more is; tasks at a time
OFFERED_MAX = 10_000  # tasks at a time
REFUSALS_MAX = 500  # that one account is sent in a round; its next reports ask again


def _random_token() -> str:
    return uuid.uuid4().hex


class Leader:
    """One term of office. Times are seconds of any clock that only goes forward."""

    def __init__(self, store: TaskStore, account: str, now: float, token: Callable[[], str] = _random_token) -> None:
        self._store, self._account, self._token = store, account, token
        self._tasks = {task.id: task for task in store.offered()}
        self._heard_at = dict.fromkeys(self._tasks, now)  # since when nobody has spoken of it
        self._offered_at: dict[str, float] = {}  # last, of those with an addressee
        self._workers, self._has_idempotent = WorkerRoster(), False
        self._turns, self._next_at = Turns(), dict[str, float]()
        self._claimed_at = self._kept_at = self._read_at = now
        self._may_have_more = True  # due tasks that are not offered
        self._barrier: Barrier | None = None
        self.refused = Counter[tuple[str, str]]()  # messages by account and reason, until the audit trail has them
        self._preempting: dict[str, float] = {}  # since when; the order may have been lost
        self._started = Started(self._tasks.values())
        self._deferred: dict[tuple[Ticket, str], tuple[TaskClaim, Heard, float]] = {}  # with their workers; since when
        self._refusals = Counter[str]()  # sent in this round, by account
        self._decided = Decisions()
        self._decided.acts += [
            Dispatch(task) for task in self._tasks.values() if task.state is State.DISPATCHED and task.needs is None
        ]

    @property
    def gather_seconds(self) -> float:
        """How long the next round may wait: only while no slot waits for a grant."""
        tasks, workers = self._tasks.values(), self._workers.values()
        if self._deferred or not any(one.is_reserved for one in tasks) or not all(one.has_retries for one in tasks):
            return 0.0
        slots, rate = sum(one.report.slots for one in workers), sum(len(one.ended_at) for one in workers)
        return gather_seconds(len(tasks), slots, rate)

    @property
    def unrecorded(self) -> dict[str, Task]:
        """Tasks that have changed only here. Between rounds, those whose rows are locked."""
        return {change.task.id: change.task for change in self._decided.changes}

    @property
    def bundle_takers(self) -> set[str]:
        """The addresses of workers that are known to read bundles."""
        return {one.reply_to for one in self._workers.values() if one.abilities is not None}

    @property
    def watched(self) -> dict[str, bool]:
        """The addresses whose end matters, and whether an idempotent task depends on that now."""
        if not self._has_idempotent:
            return {}
        busy = {task.worker or task.addressee for task in self._tasks.values() if task.is_idempotent}
        return {worker.reply_to: worker.report.worker in busy for worker in self._workers.watchable()}

    def note_closed(self, address: str, now: float) -> None:
        self._workers.note_closed(address, now)

    def work(
        self, heard: Iterable[Heard], now: float, undelivered: Iterable[Undelivered] = (), is_woken: bool = True
    ) -> list[Reply | Dispatch | BarrierMarker]:
        """Returns what to send. All of it is recorded already, and may be lost.

        `is_woken`: somebody has said that the database has news.
        """
        self._refusals.clear()
        reports = [one for one in heard if self._hear(one, now)]
        self._decide_deferred(now)
        for offer in undelivered:
            self._decide(self._tasks.get(offer.ticket.task), offer, now)
        self._look_at_time(now)
        if is_woken or reports or self._may_have_more or now - self._read_at > READ_SECONDS:
            for task, event in self._unchanged(self._store.endings(), lambda one: one[0]):
                self._decide(self._tasks.get(task.id, task), event, now)
            self._read_at, self._may_have_more = now, self._dispatch(now)
        if self._decided.changes or reports or now - self._kept_at > KEEP_SECONDS:
            for task_id in self._decided.record(self._store, reports):
                self._forget(task_id)
            self._kept_at = now
        acts, self._decided.acts = self._decided.acts, []
        return acts

    def _unchanged(self, read: Iterable[T], task_of: Callable[[T], Task]) -> list[T]:
        """What was read is older than what was decided since."""
        changed = self.unrecorded
        return [one for one in read if task_of(one).id not in changed]

    def _hear(self, one: Heard, now: float) -> bool:
        """Is it the report of a worker?"""
        message = one.message
        if isinstance(message, BarrierMarker):
            self._read_marker(message, one.account, now)
        elif isinstance(message, WorkerReport):
            return self._read_report(message, one, now)
        elif isinstance(message, TaskClaim | Result | Release):
            self._decide(task := self._tasks.get(message.ticket.task), message, now, one)
            for ticket in message.announces if isinstance(message, Result) else ():
                self._decide(self._tasks.get(ticket.task), Held(message.worker, ticket), now, one)
            if isinstance(message, Result) and (worker := self._workers.get(message.worker)):
                worker.count_end(task, message, now)
        return False

    def _read_report(self, report: WorkerReport, heard: Heard, now: float) -> bool:
        """Is it believed?"""
        if (worker := self._workers.believe(report, heard, self._account, now)) is None:
            self.refused[heard.account, "it cannot be that worker"] += 1
        reserved = set(report.reserved)
        for ticket in report.granted:
            self._decide(self._tasks.get(ticket.task), Held(report.worker, ticket, ticket in reserved), now, heard)
        for ticket in report.claimed:
            claim = TaskClaim(report.worker, ticket, report.at, ticket in reserved)
            self._decide(self._tasks.get(ticket.task), claim, now, heard)
        if worker is not None and messages.RESERVED_OFFERS in report.abilities:
            self._repeat_reservations(worker, now)
        return worker is not None

    def _repeat_reservations(self, worker: KnownWorker, now: float) -> None:
        """Those that its report lacks. A worker lists a task until its end is in the inbox, so they did not arrive."""
        report = worker.report
        listed = {ticket.task for ticket in (*report.granted, *report.claimed)}
        for task in list(self._tasks.values()):
            is_its_own = task.is_reserved and (task.worker, task.account) == (report.worker, worker.account)
            if not is_its_own or task.needs is None or task.id in listed:
                continue
            if report.draining:
                self._decide(task, NotClaimed(), now)
            elif worker.takes_reservations(now) and now - self._heard_at[task.id] > WAIT_SECONDS:
                self._heard_at[task.id] = now
                self._decided.acts.append(Dispatch(task, worker.reply_to, report.at))

    def _has_free_slot(self, task: Task | None, worker: str, account: str) -> bool:
        """One that has not reported to this leader yet has one slot at least, and one for each task it announces."""
        known = self._workers.get(worker)
        is_trusted = known is None and task is not None and task.is_reserved
        return is_trusted or self._started.has_room(task, worker, account, known.slots if known else 1)

    def _decide_deferred(self, now: float) -> None:
        """Workers of earlier releases claim more than they have slots for, and may start whatever is granted."""
        for key, (claim, heard, since) in list(self._deferred.items()):
            task = self._tasks.get(claim.ticket.task)
            is_open = task is not None and task.ticket == claim.ticket and not task.takes_slot
            if not is_open or self._has_free_slot(task, claim.worker, heard.account):
                del self._deferred[key]
                if is_open:
                    self._decide(task, claim, now, heard)
            elif task is not None and not task.worker and now - since > WAIT_SECONDS:
                self._decide(task, NoSlot(), now)
                self._decided.acts.append(Reply(heard.reply_to, Drop(claim.ticket, NO_ROOM)))

    def _decide(self, task: Task | None, event: Event, now: float, heard: Heard | None = None) -> None:
        account = heard.account if heard else ""
        has_free_slot = isinstance(event, TaskClaim | Held) and self._has_free_slot(task, event.worker, account)
        verdict = decide(Case(task, event, account, has_free_slot))
        if heard is not None and isinstance(event, TaskClaim | Held | Result | Release):
            if verdict.refusal and isinstance(event, TaskClaim | Result):  # the others cross an ending every day
                self.refused[account, verdict.refusal] += 1
            if verdict.refusal and isinstance(event, TaskClaim | Held) and self._refusals[account] < REFUSALS_MAX:
                self._refusals[account] += 1
                self._decided.acts.append(Reply(heard.reply_to, Drop(event.ticket, verdict.refusal)))
            if verdict.grant and isinstance(event, TaskClaim):
                self._decided.acts.append(Reply(heard.reply_to, Grant(event.ticket, event.at)))
            if verdict.defers and isinstance(event, TaskClaim):
                self._deferred.setdefault((event.ticket, event.worker), (event, heard, now))
        if task is None:
            return
        if isinstance(event, TaskClaim | Held) and not verdict.refusal:
            self._heard_at[task.id] = now
        if verdict.state is not None:
            self._change(task, event, verdict, now, heard)

    def _change(self, task: Task, event: Event, verdict: Transition, now: float, heard: Heard | None) -> None:
        assert verdict.state is not None
        if verdict.stop and task.worker in self._workers:
            self._decided.acts.append(Reply(self._workers[task.worker].reply_to, Drop(task.ticket, verdict.stop)))
        result = event if isinstance(event, Result) else None
        claims = isinstance(event, TaskClaim | Held)
        changed = replace(
            task,
            state=verdict.state,
            worker=event.worker if isinstance(event, TaskClaim | Held) else task.worker,
            account=heard.account if heard and claims else task.account,
            failures=task.failures + verdict.counts,
            postponed=task.postponed + bool(result and result.again and not verdict.counts),
            preempted=task.preempted + (isinstance(event, Release) and event.was_preempted),
            is_reserved=verdict.reserves,
        )
        self._decided.changes.append(Change(changed, task.state, verdict, _actor(event, heard), result))
        self._preempting.pop(task.id, None)
        self._started.count(task, -1)
        self._started.count(changed, 1)
        if changed.is_offered:
            self._tasks[task.id], self._claimed_at = changed, now
        else:
            self._forget(task.id)

    def _forget(self, task_id: str) -> None:
        for by_task in (self._tasks, self._heard_at, self._offered_at):
            by_task.pop(task_id, None)

    def _look_at_time(self, now: float) -> None:
        self._workers.forget_silent(now)
        is_overdue = is_suspect = False
        is_taken = now - self._claimed_at < CLAIM_SECONDS or self._has_room(now)
        for task in list(self._tasks.values()):
            silent_seconds = now - self._heard_at[task.id]
            if task.state is State.RUNNING:
                is_overdue = is_overdue or self._is_lost(task, now)
                is_suspect = is_suspect or is_overdue or silent_seconds > SUSPECT_SECONDS
            elif silent_seconds > CLAIM_SECONDS and is_taken:
                self._decide(task, NotClaimed(), now)
            elif task.needs is not None:
                self._offer_again(task, now)
        self._barrier = (self._barrier or Barrier(now, self._token)) if is_suspect else None
        if self._barrier is not None:
            self._decided.acts += self._barrier.markers(now, is_overdue=is_overdue)

    def _is_lost(self, task: Task, at: float) -> bool:
        return at - self._heard_at[task.id] > LEASE_SECONDS or self._workers.has_lost(task, at)

    def _offer_again(self, task: Task, now: float) -> None:
        """No queue keeps an offer to one worker. Whom an earlier leader chose is not known."""
        worker = self._workers.get(task.addressee)
        if worker is None or not worker.is_present(now) or worker.abilities is None:
            self._decide(task, NotClaimed(), now)
        elif now - self._offered_at[task.id] > AGAIN_SECONDS:
            self._offered_at[task.id] = now
            self._decided.acts.append(Dispatch(task, worker.reply_to))

    def _has_room(self, now: float) -> bool:
        """Is a worker there that would take an offer?"""
        present = self._workers.present(now)
        return any(len(one.report.granted) + len(one.report.claimed) < one.report.slots for one in present)

    def _read_marker(self, marker: BarrierMarker, account: str, now: float) -> None:
        """Nothing that a worker sent before its lease ended is still unread: now the silent ones are lost."""
        sent_at = self._barrier.passed(marker, now) if self._barrier and account == self._account else None
        if sent_at is None:
            return
        for task in list(self._tasks.values()):
            if task.state is State.RUNNING and self._is_lost(task, sent_at):
                self._barrier = None
                self._decide(task, LeaseEnded(), sent_at)

    def _dispatch(self, now: float) -> bool:
        """Could more be due than it has offered?"""
        definitions = self._store.definitions()
        self._has_idempotent = any(definition.idempotent for definition in definitions.values())
        rooms = [worker.room(now) for worker in self._workers.present(now)]
        capacity = Capacity(rooms, self._tasks.values())
        at_once = Counter(task.name for task in self._tasks.values())
        allowances = {
            name: min(
                OFFERED_MAX,
                capacity.most(name, one.concurrency) + PREEMPTING_MAX,
                self._allowance(one, at_once[name], now),
            )
            for name, one in definitions.items()
            if _can_run(rooms, one)
        }
        allowed = {name: count for name, count in allowances.items() if count > 0}
        plain = {name for name in allowed if not _can_run(rooms, definitions[name], has_values=True)}
        waiting = self._unchanged(self._store.waiting(allowed, plain), lambda task: task) if allowed else []
        if not waiting:
            return len(allowed) < len(allowances)
        left = Counter(allowed)
        for task in self._turns.choose(waiting, capacity):
            if left[task.name] == 0:
                continue
            left[task.name] -= 1
            self._offer(task, now)
            if rate := definitions[task.name].most_per_minute:
                self._next_at[task.name] = max(now - 1, self._next_at.get(task.name, now)) + 60 / rate
        self._preempting = {one: at for one, at in self._preempting.items() if now - at < PREEMPT_SECONDS}
        passed_over = [task for task in waiting if task.id not in self._tasks]
        if not self._preempting:
            self._preempt([task for task in passed_over if left[task.name]], now)
        return bool(passed_over) or not all(left[name] for name in allowances)

    def _allowance(self, definition: Definition, at_once: int, now: float) -> int:
        """How many more tasks of this definition may be offered now."""
        most = definition.most_at_once - at_once if definition.most_at_once else OFFERED_MAX
        if rate := definition.most_per_minute:
            since_seconds = min(1.0, now - self._next_at.get(definition.name, now))
            most = min(most, int(since_seconds * rate / 60) + 1 if since_seconds >= 0 else 0)
        return most

    def _offer(self, task: Task, now: float) -> None:
        offered = replace(
            task, state=State.DISPATCHED, attempt=task.attempt + 1, token=self._token(), worker="", account=""
        )
        self._tasks[task.id], self._heard_at[task.id] = offered, now
        self._decided.changes.append(Change(offered, task.state, Transition(5, "a worker has room"), "scheduler"))
        if not task.addressee:
            self._decided.acts.append(Dispatch(offered))
            return
        worker = self._workers[task.addressee]
        if task.has_retries and worker.takes_reservations(now):
            as_if_heard = Heard(worker.report, worker.account, worker.reply_to)
            self._decide(offered, Held(task.addressee, offered.ticket, reserves=True), now, as_if_heard)
            self._decided.acts.append(Dispatch(offered, worker.reply_to, worker.report.at))
        else:
            self._offered_at[task.id] = now
            self._decided.acts.append(Dispatch(offered, worker.reply_to))

    def _preempt(self, waiting: list[Task], now: float) -> None:
        # A draining worker gives up each slot that becomes free.
        rooms = {name: one.room(now) for name, one in self._workers.items() if not one.report.draining}
        for task in to_preempt(waiting, self._tasks, rooms):
            self._preempting[task.id] = now
            self._decided.acts.append(Reply(self._workers[task.worker].reply_to, Drop(task.ticket, messages.PREEMPTED)))


def _can_run(rooms: Iterable[Room], definition: Definition, *, has_values: bool = False) -> bool:
    needs = definition.needs_of(has_values=has_values)
    return any(room.suits(definition.tier, needs) for room in rooms)


def _actor(event: Event, heard: Heard | None) -> str:
    if isinstance(event, Cancelled):
        return event.by
    speaks = heard is not None and isinstance(event, TaskClaim | Held | Result | Release)
    return f"{heard.account} {event.worker[:8]}".strip() if speaks else "scheduler"  # type: ignore[union-attr]
