"""The logic of the leading scheduler: it reads the workers' messages, decides, records, and says what to send.

`scheduler` calls `Leader.work` once per *round*. Each event is decided by the table in `rules`. The usual course is
that the leader *offers* a task, a worker *claims* it, and the leader *grants* the claim. A worker may also *reserve* a
task before it has a free slot. It holds a running task's *lease* by listing the task in its reports.

The leader keeps only the offered and running tasks in memory. After any failure it is discarded, and the next leader
reads them from the database again. Offers are then sent twice and leases begin again, but neither starts a task twice.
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
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS, KnownWorker, WorkerRoster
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
CLAIM_SECONDS = 60.0  # how long an offer may stay unclaimed before the task is offered anew
AGAIN_SECONDS = 2.0  # how soon a direct offer is repeated, since it is lost if a connection breaks
READ_SECONDS = 0.2  # how often it looks for tasks whose time has come
KEEP_SECONDS = 1.0  # how often it renews its leadership, even without any work
PREEMPT_SECONDS = 5.0  # how long preempted tasks get to stop before more are preempted
PREEMPTING_MAX = 10  # how many tasks of a definition are read beyond the free room, so that they can preempt others
OFFERED_MAX = 10_000  # the most tasks of one definition and priority that a round reads
REFUSALS_MAX = 500  # the most refusals that one account is sent in a round; its next reports ask again


def _random_token() -> str:
    return uuid.uuid4().hex


class Leader:
    """The state of a scheduler during one term as the leader.

    `account` is the scheduler's own RabbitMQ account. Times are seconds on any monotonic clock.
    """

    def __init__(self, store: TaskStore, account: str, now: float, token: Callable[[], str] = _random_token) -> None:
        self._store = store
        self._account = account
        self._token = token
        self._tasks = {task.id: task for task in store.offered()}  # those that are offered or running
        self._heard_at = dict.fromkeys(self._tasks, now)  # when each was offered, or last mentioned by its worker
        self._offered_at: dict[str, float] = {}  # when each direct offer was last sent
        self._workers = WorkerRoster()
        self._has_idempotent = False  # some enabled definition is idempotent
        self._turns = Turns()
        self._next_at = dict[str, float]()  # by definition: when `most_per_minute` allows the next offer
        self._claimed_at = now  # when a worker last took or started a task
        self._kept_at = now  # when the leadership was last renewed
        self._read_at = now  # when the database was last searched for work
        self._may_have_more = True  # some due tasks may not have been offered yet
        self._barrier: Barrier | None = None
        # Counts of refused messages by account and reason, until they are moved to the audit trail.
        self.refused = Counter[tuple[str, str]]()
        self._preempting: dict[str, float] = {}  # when each task was told to stop; that `Drop` may get lost
        self._started = Started(self._tasks.values())
        # The claims that wait for a free slot, by ticket and worker, each with its sender and the time of its
        # arrival.
        self._deferred: dict[tuple[Ticket, str], tuple[TaskClaim, Heard, float]] = {}
        self._refusals = Counter[str]()  # how many refusals each account has been sent in this round
        self._decided = Decisions()
        # Repeat the previous leader's offers through the queues, because it may not have sent them.
        self._decided.acts += [
            Dispatch(task) for task in self._tasks.values() if task.state is State.DISPATCHED and task.needs is None
        ]

    @property
    def gather_seconds(self) -> float:
        """How long the next round may wait to collect more messages.

        It is 0 if a slot may be waiting for a grant: if a claim is deferred, if no task is reserved, or if some task is
        on its last try, and so cannot be reserved.
        """
        tasks = self._tasks.values()
        workers = self._workers.values()
        if self._deferred or not any(task.is_reserved for task in tasks) or not all(task.has_retries for task in tasks):
            return 0.0
        slots = sum(worker.report.slots for worker in workers)
        rate = sum(len(worker.ended_at) for worker in workers)
        return gather_seconds(len(tasks), slots, rate)

    @property
    def unrecorded(self) -> dict[str, Task]:
        """The tasks whose changes are not in the database yet. Between rounds, these are those whose rows are
        locked.
        """
        return {change.task.id: change.task for change in self._decided.changes}

    @property
    def bundle_takers(self) -> set[str]:
        """The reply addresses of the workers that are known to read bundles of messages."""
        return {worker.reply_to for worker in self._workers.values() if worker.abilities is not None}

    @property
    def watched(self) -> dict[str, bool]:
        """The workers' reply addresses that should be watched for their end, which can show that a worker has died.

        Each maps to whether that worker has an idempotent task now, since only those are taken back early.
        """
        if not self._has_idempotent:
            return {}
        busy = {task.worker or task.addressee for task in self._tasks.values() if task.is_idempotent}
        return {worker.reply_to: worker.report.worker in busy for worker in self._workers.watchable()}

    def note_closed(self, address: str, now: float) -> None:
        """Record that the connection with this reply address has ended."""
        self._workers.note_closed(address, now)

    def work(
        self, heard: Iterable[Heard], now: float, undelivered: Iterable[Undelivered] = (), is_woken: bool = True
    ) -> list[Reply | Dispatch | BarrierMarker]:
        """Run one round: handle the messages, check the timeouts, offer new tasks, and record it all.

        Returns what to send. All of that has been recorded already, so it does no harm if some of it is lost.
        `is_woken` says that PostgreSQL has sent a notification of new work.
        """
        self._refusals.clear()
        reports = [incoming for incoming in heard if self._hear(incoming, now)]
        self._decide_deferred(now)
        for offer in undelivered:
            self._decide(self._tasks.get(offer.ticket.task), offer, now)
        self._check_timeouts(now)
        if is_woken or reports or self._may_have_more or now - self._read_at > READ_SECONDS:
            for task, event in self._unchanged(self._store.endings(), lambda ending: ending[0]):
                self._decide(self._tasks.get(task.id, task), event, now)
            self._may_have_more = self._dispatch(now)
            self._read_at = now
        if self._decided.changes or reports or now - self._kept_at > KEEP_SECONDS:
            for task_id in self._decided.record(self._store, reports):
                self._forget(task_id)
            self._kept_at = now
        acts = self._decided.acts
        self._decided.acts = []
        return acts

    def _unchanged(self, items: Iterable[T], task_of: Callable[[T], Task]) -> list[T]:
        """Drop the items that were read for tasks with unrecorded changes, because their rows are out of date."""
        changed = self.unrecorded
        return [item for item in items if task_of(item).id not in changed]

    def _hear(self, heard: Heard, now: float) -> bool:
        """Handle one message from the inbox, and tell whether it was a worker's report that should be stored."""
        message = heard.message
        if isinstance(message, BarrierMarker):
            self._read_marker(message, heard.account, now)
        elif isinstance(message, WorkerReport):
            return self._read_report(message, heard, now)
        elif isinstance(message, TaskClaim | Result | Release):
            self._decide(task := self._tasks.get(message.ticket.task), message, now, heard)
            for ticket in message.announces if isinstance(message, Result) else ():
                self._decide(self._tasks.get(ticket.task), Held(message.worker, ticket), now, heard)
            if isinstance(message, Result) and (worker := self._workers.get(message.worker)):
                worker.count_end(task, message, now)
        return False

    def _read_report(self, report: WorkerReport, heard: Heard, now: float) -> bool:
        """Update the roster from a worker's report, and decide on each task it lists.

        Tell whether the roster has accepted the report. Its tasks are decided either way, since the rules check the
        sender's account themselves.
        """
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
        """Send a worker again the offers that reserved a task for it, if its report does not list them.

        A worker lists a task until the task's result is in the inbox, so these offers did not arrive. If the worker is
        draining, the tasks are taken back instead.
        """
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
        """Tell whether the worker has a slot in which to start the task.

        A worker that has not reported to this leader yet is assumed to have one slot, and one for each reserved task
        that it announces.
        """
        known_worker = self._workers.get(worker)
        is_trusted = known_worker is None and task is not None and task.is_reserved
        return is_trusted or self._started.has_room(task, worker, account, known_worker.slots if known_worker else 1)

    def _decide_deferred(self, now: float) -> None:
        """Decide the deferred claims for which a slot has become free, and take back tasks that have waited too
        long.

        Claims are deferred because a worker may start whatever is granted, even beyond the slots that it reports.
        """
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
        """Decide an event by the table of rules, queue the reply to its sender, and apply the change of state, if
        any.

        `task` is None if the event is about a task that is not offered or running.
        """
        account = heard.account if heard else ""
        has_free_slot = isinstance(event, TaskClaim | Held) and self._has_free_slot(task, event.worker, account)
        verdict = decide(Case(task, event, account, has_free_slot))
        if heard is not None and isinstance(event, TaskClaim | Held | Result | Release):
            # Do not count a refused `Held` or `Release`: those routinely cross with the end of their attempt.
            if verdict.refusal and isinstance(event, TaskClaim | Result):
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
        """Apply a transition to the task in memory, and queue it for the database. Tell its worker if it must stop."""
        assert verdict.state is not None
        if verdict.stop and task.worker in self._workers:
            self._decided.acts.append(Reply(self._workers[task.worker].reply_to, Drop(task.ticket, verdict.stop)))
        result = event if isinstance(event, Result) else None
        is_claim = isinstance(event, TaskClaim | Held)
        changed = replace(
            task,
            state=verdict.state,
            worker=event.worker if isinstance(event, TaskClaim | Held) else task.worker,
            account=heard.account if heard and is_claim else task.account,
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
            self._tasks[task.id] = changed
            self._claimed_at = now
        else:
            self._forget(task.id)

    def _forget(self, task_id: str) -> None:
        for by_task in (self._tasks, self._heard_at, self._offered_at):
            by_task.pop(task_id, None)

    def _check_timeouts(self, now: float) -> None:
        """Take back or repeat offers that nobody has claimed, and send markers while a running task goes unreported.

        A running task is never taken back here, but only when a marker has returned; see `barrier`.
        """
        self._workers.forget_silent(now)
        is_overdue = is_suspect = False
        # An old offer is probably lost if workers have recently claimed others, or if one has a free slot.
        workers_take_offers = now - self._claimed_at < CLAIM_SECONDS or self._has_room(now)
        for task in list(self._tasks.values()):
            silent_seconds = now - self._heard_at[task.id]
            if task.state is State.RUNNING:
                is_overdue = is_overdue or self._is_lost(task, now)
                is_suspect = is_suspect or is_overdue or silent_seconds > SUSPECT_SECONDS
            elif silent_seconds > CLAIM_SECONDS and workers_take_offers:
                self._decide(task, NotClaimed(), now)
            elif task.needs is not None:
                self._offer_again(task, now)
        self._barrier = (self._barrier or Barrier(now, self._token)) if is_suspect else None
        if self._barrier is not None:
            self._decided.acts += self._barrier.markers(now, is_overdue=is_overdue)

    def _is_lost(self, task: Task, at: float) -> bool:
        """Tell whether, at that time, the task's lease had ended or it was idempotent and its worker had
        disconnected.
        """
        return at - self._heard_at[task.id] > LEASE_SECONDS or self._workers.has_lost(task, at)

    def _offer_again(self, task: Task, now: float) -> None:
        """Repeat a direct offer, which no queue keeps, or take the task back if its worker is gone or unknown.

        The worker is unknown if an earlier leader made the offer, because the addressee is not stored. The task is also
        taken back if the worker no longer takes direct offers, as while it drains.
        """
        worker = self._workers.get(task.addressee)
        if worker is None or not worker.is_present(now) or worker.abilities is None:
            self._decide(task, NotClaimed(), now)
        elif now - self._offered_at[task.id] > AGAIN_SECONDS:
            self._offered_at[task.id] = now
            self._decided.acts.append(Dispatch(task, worker.reply_to))

    def _has_room(self, now: float) -> bool:
        """Tell whether some worker has a free slot, and so would take an offer."""
        present = self._workers.present(now)
        reports = (worker.report for worker in present)
        return any(len(report.granted) + len(report.claimed) < report.slots for report in reports)

    def _read_marker(self, marker: BarrierMarker, account: str, now: float) -> None:
        """Handle a marker that has come back, and end the leases that had run out when it was sent.

        Everything that the workers sent before the marker has been read by now, so the silent ones are lost.
        """
        sent_at = self._barrier.passed(marker, now) if self._barrier and account == self._account else None
        if sent_at is None:
            return
        for task in list(self._tasks.values()):
            if task.state is State.RUNNING and self._is_lost(task, sent_at):
                self._barrier = None
                self._decide(task, LeaseEnded(), sent_at)

    def _dispatch(self, now: float) -> bool:
        """Offer as many due tasks as there is room for, and preempt others for urgent ones that found none.

        Tell whether more tasks may be due than were offered.
        """
        definitions = self._store.definitions()
        self._has_idempotent = any(definition.idempotent for definition in definitions.values())
        rooms = [worker.room(now) for worker in self._workers.present(now)]
        capacity = Capacity(rooms, self._tasks.values())
        active = Counter(task.name for task in self._tasks.values())
        allowances = {
            name: min(
                OFFERED_MAX,
                capacity.most(name, definition.concurrency) + PREEMPTING_MAX,
                self._allowance(definition, active[name], now),
            )
            for name, definition in definitions.items()
            if _can_run(rooms, definition)
        }
        allowed = {name: count for name, count in allowances.items() if count > 0}
        # No worker could decode a payload in the extended form for these definitions, so skip such tasks.
        plain_only = {name for name in allowed if not _can_run(rooms, definitions[name], has_values=True)}
        waiting = self._unchanged(self._store.waiting(allowed, plain_only), lambda task: task) if allowed else []
        if not waiting:
            return len(allowed) < len(allowances)
        remaining = Counter(allowed)
        for task in self._turns.choose(waiting, capacity):
            if remaining[task.name] == 0:
                continue
            remaining[task.name] -= 1
            self._offer(task, now)
            if rate := definitions[task.name].most_per_minute:
                self._next_at[task.name] = max(now - 1, self._next_at.get(task.name, now)) + 60 / rate
        self._preempting = {task_id: at for task_id, at in self._preempting.items() if now - at < PREEMPT_SECONDS}
        passed_over = [task for task in waiting if task.id not in self._tasks]
        if not self._preempting:
            self._preempt([task for task in passed_over if remaining[task.name]], now)
        return bool(passed_over) or not all(remaining[name] for name in allowances)

    def _allowance(self, definition: Definition, active: int, now: float) -> int:
        """Return how many more tasks of the definition its `most_at_once` and `most_per_minute` allow now."""
        most = definition.most_at_once - active if definition.most_at_once else OFFERED_MAX
        if rate := definition.most_per_minute:
            since_seconds = min(1.0, now - self._next_at.get(definition.name, now))
            allowed_by_rate = int(since_seconds * rate / 60) + 1 if since_seconds >= 0 else 0
            most = min(most, allowed_by_rate)
        return most

    def _offer(self, task: Task, now: float) -> None:
        """Begin a new attempt at the task, and queue its offer, for the tier's queues or for its addressee.

        A direct offer also reserves the task if it has a retry left and the worker supports that, which saves the
        claim.
        """
        offered = replace(
            task, state=State.DISPATCHED, attempt=task.attempt + 1, token=self._token(), worker="", account=""
        )
        self._tasks[task.id] = offered
        self._heard_at[task.id] = now
        # An offer is no row of the table of rules. The history records it under the number 5.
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
        """Tell workers to stop tasks of low priority, to make room for the waiting tasks of high priority."""
        # Leave out draining workers, which give up each slot that becomes free.
        rooms = {
            worker_id: worker.room(now) for worker_id, worker in self._workers.items() if not worker.report.draining
        }
        for task in to_preempt(waiting, self._tasks, rooms):
            self._preempting[task.id] = now
            self._decided.acts.append(Reply(self._workers[task.worker].reply_to, Drop(task.ticket, messages.PREEMPTED)))


def _can_run(rooms: Iterable[Room], definition: Definition, *, has_values: bool = False) -> bool:
    """Tell whether any of the workers can run the definition's tasks, with `has_values` those with extended
    payloads.
    """
    needs = definition.needs_of(has_values=has_values)
    return any(room.suits(definition.tier, needs) for room in rooms)


def _actor(event: Event, heard: Heard | None) -> str:
    """Return who the history names for this event: the canceller, the worker with its account, or the scheduler."""
    if isinstance(event, Cancelled):
        return event.by
    is_from_worker = heard is not None and isinstance(event, TaskClaim | Held | Result | Release)
    return f"{heard.account} {event.worker[:8]}".strip() if is_from_worker else "scheduler"  # type: ignore[union-attr]
