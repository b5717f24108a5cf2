"""The state machine of the tasks that a worker holds. It only decides, and uses no clock, process or connection.

`worker.py` tells it each event, and carries out the acts that it returns. The scheduler *offers* a task, the worker
*claims* it, and the scheduler *grants* the claim. A *ticket* identifies one attempt at a task. A task that is
*given back* (a `Release`) returns to the scheduler without a result. The stages are:

    offered -> claimed -> granted -> running -> ended
                             `-> announced -^

If the worker is lost, at most one task per slot may have an unknown outcome. So a task is claimed only for a free slot,
and the slot's next task starts only when the broker has confirmed the previous result.

A task that ends in milliseconds would then leave its slot idle while the next claim is answered. So a busy worker
*reserves* tasks in advance, if their offers allow it. When a slot becomes free, the worker *announces* which of them it
is about to start, in the previous result or in a second claim. It starts the task as soon as the broker has confirmed
that message. A reserved task that does not get its turn in time is given back.

A direct offer, which the scheduler sends to one worker, may already be reserved. That saves the claim and its answer.

A reserved task that is idempotent starts without an announcement. It may even take over the slot of another idempotent
task whose result is not confirmed yet.

A slot that async tasks share has `concurrency` *seats*, and all of this holds for each seat. Such tasks come only as
direct offers, so the scheduler decides how many of them are reserved.
"""

from collections import OrderedDict, deque
from dataclasses import dataclass, replace
from enum import IntEnum

from rmqcluster.tasks.protocol.messages import Drop, Grant, Offer, Release, Result, RunLog, TaskClaim, Ticket
from rmqcluster.tasks.protocol.pace import NO_ROOM, WAIT_SECONDS, ahead
from rmqcluster.tasks.worker.seats import Seats, SharedSlot, is_shared, kind_of

PAST_MAX = 1000  # how many attempts are remembered after their end
# The oldest that a claim may be when its grant arrives. The task's lease, which begins with the claim, lasts
# longer.
GRANT_SECONDS = 10.0
# How long the broker may take to confirm an announcement, which must reach the scheduler's inbox within that
# lease.
CONFIRM_SECONDS = 3.0
UNCONFIRMED_MAX = 16  # how many results of idempotent tasks may be unconfirmed, per slot
NOT_CONFIRMED = "no broker confirmed its start in time"
EXPIRED = "its offer arrived too late"
STOPPING = "this worker stops"


@dataclass(frozen=True, slots=True)
class Send:
    """An act: publish this message to the scheduler, and call `Assignments.confirmed` once it is confirmed."""

    message: TaskClaim | Result | Release


@dataclass(frozen=True, slots=True)
class Settle:
    """An act: acknowledge the delivery of this ticket's offer, which is no longer needed."""

    ticket: Ticket


@dataclass(frozen=True, slots=True)
class Start:
    """An act: run this task in a free slot, or beside the tasks that have the same `shared`."""

    offer: Offer
    shared: SharedSlot | None = None


@dataclass(frozen=True, slots=True)
class End:
    """An act: end the running task that has this ticket."""

    ticket: Ticket


Act = Send | Settle | Start | End


class AssignmentStage(IntEnum):
    """How far a task that the worker holds has got."""

    OFFERED = 1
    CLAIMED = 2
    GRANTED = 3
    ANNOUNCED = 4  # waits for the broker to confirm the announcement, and is then GRANTED again
    RUNNING = 5
    ENDED = 6  # waits for the broker to confirm its result or release


@dataclass(slots=True)
class _Held:
    """A task that the worker holds, from its offer until its result or release is confirmed."""

    offer: Offer
    stage: AssignmentStage
    since: float  # when it entered that stage
    dropped: str = ""  # the reason, if its run was ordered to end
    has_slot: bool = False  # a slot was assigned to it, so the scheduler may regard it as started
    shared: SharedSlot | None = None  # that slot, if it is a shared one


def _may_start(held: _Held, now: float) -> bool:
    """Tell whether the task is granted, and has not yet waited so long that it must be given back."""
    return held.stage is AssignmentStage.GRANTED and now - held.since <= WAIT_SECONDS


class Assignments:
    """The tasks that one worker holds. Each event is a method, which returns the acts to carry out.

    Times are seconds of any monotonic clock.
    """

    def __init__(self, worker: str, slots: int) -> None:
        self._worker = worker
        self.slots = slots
        self._held: dict[Ticket, _Held] = {}
        # Attempts that must never start here again, each with whether it has run.
        self._past: OrderedDict[Ticket, bool] = OrderedDict()
        self._ended_at: deque[float] = deque()  # when recent tasks ended that had a slot to themselves
        # The following are indexes into `_held`, which may have thousands of tasks: too many to scan at each
        # event.
        self._alone: set[Ticket] = set()  # tasks that need a slot to themselves
        self._unclaimed: dict[Ticket, _Held] = {}
        self._without_slot: dict[Ticket, _Held] = {}  # tasks that wait for a slot, in the order of their offers
        self._unstarted: dict[Ticket, _Held] = {}  # tasks that have a slot, but have not started
        self._claimed_seats = Seats(slots)  # taken from a task's claim or announcement until its end
        self._started_seats = Seats(slots)  # taken from a task's start until its end is confirmed
        # Offers that came reserved, each with the time until which a duplicate would be fresh enough to start.
        self._reserved_until: OrderedDict[Ticket, float] = OrderedDict()
        # Idempotent tasks with an unconfirmed result, whose seats another idempotent task may take over.
        self._passable: dict[Ticket, _Held] = {}
        self._passed: set[Ticket] = set()  # such tasks whose seats were taken over
        self._is_stopping = False

    @property
    def is_done(self) -> bool:
        """Whether the worker was stopped, and has no task left to run or to report."""
        return self._is_stopping and not self._held

    @property
    def claimed(self) -> tuple[Ticket, ...]:
        """The tasks that wait for a grant.

        Reports list them, so that the scheduler answers again if its answer was lost.
        """
        return self._tickets_in(AssignmentStage.CLAIMED)

    @property
    def granted(self) -> tuple[Ticket, ...]:
        """The tasks that the scheduler must not give to another worker."""
        ended = (ticket for ticket in self._tickets_in(AssignmentStage.ENDED) if self._held[ticket].has_slot)
        return *self._tickets_in(AssignmentStage.GRANTED, AssignmentStage.ANNOUNCED, AssignmentStage.RUNNING), *ended

    @property
    def reserved(self) -> tuple[Ticket, ...]:
        """The tasks that are claimed or granted, but have no slot yet."""
        tickets = self._tickets_in(AssignmentStage.CLAIMED, AssignmentStage.GRANTED)
        return tuple(ticket for ticket in tickets if not self._held[ticket].has_slot)

    @property
    def running(self) -> list[Offer]:
        return [self._held[ticket].offer for ticket in self._tickets_in(AssignmentStage.RUNNING)]

    @property
    def shared_slots(self) -> tuple[str, ...]:
        """The name of the tasks' definition, for each shared slot in use."""
        return tuple(sorted(slot.name for slot in self._claimed_seats.shared))

    @property
    def load(self) -> int:
        """The number of slots that the granted and claimed tasks occupy or wait for."""
        return len(self._alone.intersection((*self.granted, *self.claimed))) + len(self._claimed_seats.shared)

    @property
    def can_go_on(self) -> bool:
        """Whether the slots would stay busy for a while without any confirm, as only idempotent tasks can."""
        next_task = next(iter(self._without_slot.values()), None)
        has_room = len(self._passed) < UNCONFIRMED_MAX * self.slots // 2 and not (self._unstarted or self._passable)
        return has_room and next_task is not None and next_task.offer.is_idempotent and bool(self._passed)

    def _tickets_in(self, *stages: AssignmentStage) -> tuple[Ticket, ...]:
        return tuple(ticket for ticket, held in self._held.items() if held.stage in stages)

    def has_room(self, now: float) -> bool:
        """Tell whether there is room for an offer from the queues, which needs a slot to itself."""
        return not self._is_stopping and self._room(now) > 0

    def _room(self, now: float) -> int:
        """Return how many more tasks may be taken: the slots, plus those to reserve ahead, less those in use."""
        return self.slots + ahead(self._ended_at, now) - len(self._alone) - len(self._claimed_seats.shared)

    def offered(self, offer: Offer, now: float) -> list[Act]:
        """Take on an offer, unless it is a duplicate, its reservation has expired, or the worker is stopping."""
        if offer.ticket in self._held or offer.ticket in self._past or offer.ticket in self._reserved_until:
            return [Settle(offer.ticket)]  # a duplicate
        held = self._held[offer.ticket] = _Held(offer, AssignmentStage.OFFERED, now)
        self._without_slot[offer.ticket] = held
        if offer.reserved_at is not None and 0 <= now - offer.reserved_at <= GRANT_SECONDS:
            held.stage = AssignmentStage.GRANTED
            self._reserved_until[offer.ticket] = now + GRANT_SECONDS
        elif offer.reserved_at is not None:
            return [self._give_back(offer.ticket, EXPIRED)]
        else:
            self._unclaimed[offer.ticket] = held
        if not is_shared(offer):
            self._alone.add(offer.ticket)
        return [self._give_back(offer.ticket, STOPPING)] if self._is_stopping else self._advance(now)

    def heard(self, order: Grant | Drop, now: float) -> list[Act]:
        """Handle the scheduler's grant or drop of a task. Either may arrive late, or more than once."""
        held = self._held.get(order.ticket)
        if isinstance(order, Grant):
            if held is None:
                # Send no release for a task that has run: a new leading scheduler might read it before the result.
                has_run = self._past.get(order.ticket, False)
                return [] if has_run else [self._give_back(order.ticket, "it was given back already")]
            # A late grant is ignored: the next report asks again.
            if held.stage is AssignmentStage.CLAIMED and now - order.at <= GRANT_SECONDS:
                held.stage = AssignmentStage.GRANTED
                held.since = now
            return self._advance(now)
        if held is None or held.stage is AssignmentStage.ENDED:
            return []
        if held.stage is AssignmentStage.RUNNING:
            held.dropped = order.reason
            return [End(order.ticket)]
        return [self._give_back(order.ticket, order.reason), *self._advance(now)]

    def ended(self, result: Result, now: float) -> list[Act]:
        """Handle the end of a run: send its result, and give its slot to the next task.

        A run that failed after an order to end it is given back instead. One that succeeded all the same counts.
        """
        held = self._held[result.ticket]
        self._end(held)
        if not held.shared:
            self._ended_at.append(now)
        if not held.offer.may_reserve:  # It may be a task that must run only once.
            self._remember(result.ticket, has_run=True)
        if held.dropped and result.error:
            logs = (RunLog(result.ticket, result.seconds, result.log),) if result.log else ()
            return [Send(Release(self._worker, result.ticket, held.dropped, True, logs)), *self._advance(now)]
        if held.offer.is_idempotent:
            self._passable[result.ticket] = held
        acts = self._advance(now)
        # Put the next task's announcement into the result. As a message of its own, it would keep the slot waiting
        # for a second disk write of the brokers.
        for act in acts:
            if isinstance(act, Send) and self._held[act.message.ticket].stage is AssignmentStage.ANNOUNCED:
                acts.remove(act)
                return [Send(replace(result, announces=(act.message.ticket,))), *acts]
        return [Send(result), *acts]

    def confirmed(self, message: TaskClaim | Result | Release, now: float) -> list[Act]:
        """Handle the broker's confirm of a message that was sent.

        After a result or release, the task is forgotten. A task that the message announced may start. The offer is
        acknowledged, if it has not been already.
        """
        announced: tuple[Ticket, ...]
        if isinstance(message, TaskClaim):
            announced = () if message.reserves else (message.ticket,)
        else:
            announced = message.announces if isinstance(message, Result) else ()
            self._held.pop(message.ticket, None)
            self._alone.discard(message.ticket)
            self._started_seats.leave(message.ticket)
            self._passable.pop(message.ticket, None)
            self._passed.discard(message.ticket)
        for ticket in announced:
            held = self._held.get(ticket)
            # If the confirm came too late, the next tick gives the task back.
            if held is not None and held.stage is AssignmentStage.ANNOUNCED and now - held.since <= CONFIRM_SECONDS:
                held.stage = AssignmentStage.GRANTED
                held.since = now
        return [Settle(message.ticket), *self._advance(now)]

    def stop(self) -> list[Act]:
        """Take no more tasks, and give back those that have not started."""
        self._is_stopping = True
        unstarted = [ticket for ticket, held in self._held.items() if held.stage < AssignmentStage.RUNNING]
        return [self._give_back(ticket, STOPPING) for ticket in unstarted]

    def end_all(self) -> list[Act]:
        """End the tasks that still run when the drain's time is up. `ended` then gives them back."""
        running = [
            (ticket, held)
            for ticket, held in self._held.items()
            if held.stage is AssignmentStage.RUNNING and not held.dropped
        ]
        for _, held in running:
            held.dropped = STOPPING
        return [End(ticket) for ticket, _ in running]

    def tick(self, now: float) -> list[Act]:
        """Give back the tasks that have waited too long for a slot or a confirm. Call it a few times a second."""
        while self._reserved_until and next(iter(self._reserved_until.values())) < now:
            self._reserved_until.popitem(last=False)
        acts: list[Act] = []
        for ticket, held in self._held.items():
            if held.stage in (AssignmentStage.OFFERED, AssignmentStage.GRANTED) and now - held.since > WAIT_SECONDS:
                acts.append(self._give_back(ticket, NO_ROOM))
            elif held.stage is AssignmentStage.ANNOUNCED and now - held.since > CONFIRM_SECONDS:
                acts.append(self._give_back(ticket, NOT_CONFIRMED))
        return [*acts, *self._advance(now)]

    def _advance(self, now: float) -> list[Act]:
        """Claim and start whatever can be claimed and started now."""
        return [*self._claim_next(now), *self._start_next(now)]

    def _claim_next(self, now: float) -> list[Act]:
        """Assign free slots to tasks in the order of their offers, and claim or announce those tasks.

        The other tasks are reserved as far as there is room, or wait unclaimed.
        """
        seats = self._claimed_seats
        acts = list[Act]()
        for held in [] if seats.is_full else list(self._without_slot.values()):
            offer = held.offer
            is_new = held.stage is AssignmentStage.OFFERED
            if (is_new or _may_start(held, now)) and ((slot_to_join := seats.to_join(offer)) or seats.free_slots > 0):
                if is_shared(offer):
                    held.shared = slot_to_join or SharedSlot(offer.name, kind_of(offer), offer.concurrency)
                seats.take(offer.ticket, held.shared)
                held.has_slot = True
                self._unstarted[offer.ticket] = self._without_slot.pop(offer.ticket)
                if is_new or not offer.is_idempotent:
                    acts.append(self._claim(held, now))
                if seats.is_full:
                    break
        if self._unclaimed:
            room = self._room(now) + len(self._alone.intersection(self._unclaimed))
            for held in [held for held in self._unclaimed.values() if held.offer.may_reserve]:
                room -= not is_shared(held.offer)  # Only a task that needs a whole slot uses up room.
                if room >= 0 or is_shared(held.offer):
                    acts.append(self._claim(held, now))
        return acts

    def _claim(self, held: _Held, now: float) -> Send:
        """Claim an unclaimed task, or announce a reserved one. A claim for a task without a slot only reserves it."""
        is_new = self._unclaimed.pop(held.offer.ticket, None) is not None
        held.stage = AssignmentStage.CLAIMED if is_new else AssignmentStage.ANNOUNCED
        held.since = now
        return Send(TaskClaim(self._worker, held.offer.ticket, now, not held.has_slot))

    def _start_next(self, now: float) -> list[Act]:
        """Start the granted tasks whose slots are free. A slot stays taken until its last task's end is confirmed."""
        acts = list[Act]()
        for held in [held for held in self._unstarted.values() if held.stage is AssignmentStage.GRANTED]:
            if _may_start(held, now) and self._make_room(held):
                self._started_seats.take(held.offer.ticket, held.shared)
                del self._unstarted[held.offer.ticket]
                held.stage = AssignmentStage.RUNNING
                held.since = now
                acts.append(Start(held.offer, held.shared))
        return acts

    def _make_room(self, held: _Held) -> bool:
        """Tell whether the task has a seat to start in, after freeing one for it if it is idempotent.

        It may take over the seat of an idempotent task that only waits for the confirm of its result.
        """
        seats = self._started_seats
        may_take_over = held.offer.is_idempotent and len(self._passed) < UNCONFIRMED_MAX * self.slots
        if may_take_over and not seats.has_room(held.shared):
            ticket = next((ticket for ticket, ended in self._passable.items() if ended.shared is held.shared), None)
            if ticket is not None:
                del self._passable[ticket]
                self._passed.add(ticket)
                seats.leave(ticket)
        return seats.has_room(held.shared)

    def _end(self, held: _Held) -> None:
        """Mark the task as ended. Its seat can be claimed again at once, but not started in before the confirm."""
        ticket = held.offer.ticket
        held.stage = AssignmentStage.ENDED
        for waiting in (self._unclaimed, self._without_slot, self._unstarted):
            waiting.pop(ticket, None)
        self._claimed_seats.leave(ticket)
        if held.has_slot:  # The scheduler may regard it as started, even if it is given back.
            self._started_seats.take(ticket, held.shared)

    def _remember(self, ticket: Ticket, *, has_run: bool) -> None:
        """Record that this attempt must not start here again."""
        self._past[ticket] = has_run
        if len(self._past) > PAST_MAX:
            self._past.popitem(last=False)

    def _give_back(self, ticket: Ticket, reason: str) -> Send:
        """Return a task that has not started to the scheduler."""
        if ticket in self._held:
            self._end(self._held[ticket])
        self._remember(ticket, has_run=False)
        return Send(Release(self._worker, ticket, reason, False))
