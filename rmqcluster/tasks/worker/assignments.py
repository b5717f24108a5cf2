"""What a worker has taken on, and what it does about it. Decides only: no clock, no process, no connection.

    offered -> claimed -> granted -> running -> ended
                             `-> announced -^

If the worker is lost, the scheduler must be in doubt about one task per slot at most. So a task is claimed only for a
free slot, and the slot's next task starts only when the broker has confirmed the last result.

A task that ends in milliseconds would then leave its slot idle while the next claim is answered. So a busy worker
reserves tasks in advance, if their offers allow it. When a slot is free it announces one, with the last result or a
second claim, and starts it as soon as the broker has confirmed that. What does not get its turn is given back.

A direct offer may bring its reservation along, which saves the claim and its answer.

A reserved task that is idempotent starts without an announcement, also in the slot of an idempotent one whose result is
not confirmed yet.

For tasks that share a slot, all of this holds for each of its `concurrency` seats. They come only from the
scheduler, which decides how many of them are reserved.
"""

from collections import OrderedDict, deque
from dataclasses import dataclass, replace
from enum import IntEnum

from rmqcluster.tasks.protocol.messages import Drop, Grant, Offer, Release, Result, RunLog, TaskClaim, Ticket
from rmqcluster.tasks.protocol.pace import NO_ROOM, WAIT_SECONDS, ahead
from rmqcluster.tasks.worker.seats import Seats, SharedSlot, is_shared, kind_of

PAST_MAX = 1000  # attempts that are remembered after their end
GRANT_SECONDS = 10.0  # how old a claim may be when it is granted; the lease that begins with it is longer
CONFIRM_SECONDS = 3.0  # for an announcement; it must be in the inbox before that lease ends
UNCONFIRMED_MAX = 16  # results of idempotent tasks that a slot may leave behind
NOT_CONFIRMED = "no broker confirmed its start in time"
EXPIRED = "its offer arrived too late"
STOPPING = "this worker stops"


@dataclass(frozen=True, slots=True)
class Send:
    """Publish it until it is confirmed."""

    message: TaskClaim | Result | Release


@dataclass(frozen=True, slots=True)
class Settle:
    """Acknowledge the offer: nothing has to be said about it."""

    ticket: Ticket


@dataclass(frozen=True, slots=True)
class Start:
    """Run it in a free slot, or beside the tasks that have the same `shared`."""

    offer: Offer
    shared: SharedSlot | None = None


@dataclass(frozen=True, slots=True)
class End:
    """Stop its run."""

    ticket: Ticket


Act = Send | Settle | Start | End


class AssignmentStage(IntEnum):
    OFFERED = 1
    CLAIMED = 2
    GRANTED = 3
    ANNOUNCED = 4  # until the broker confirms that
    RUNNING = 5
    ENDED = 6  # until what became of it is confirmed


@dataclass(slots=True)
class _Held:
    offer: Offer
    stage: AssignmentStage
    since: float  # of the stage
    dropped: str = ""  # why its run was ended
    has_slot: bool = False  # the scheduler may take it for started
    shared: SharedSlot | None = None  # that slot, if others may have it too


def _may_start(held: _Held, now: float) -> bool:
    return held.stage is AssignmentStage.GRANTED and now - held.since <= WAIT_SECONDS


class Assignments:
    """Times are seconds of any clock that only goes forward."""

    def __init__(self, worker: str, slots: int) -> None:
        self._worker, self.slots = worker, slots
        self._held: dict[Ticket, _Held] = {}
        self._past: OrderedDict[Ticket, bool] = OrderedDict()  # never to be started here; whether it has run
        self._ended_at: deque[float] = deque()  # of tasks that had a slot to themselves
        # Each event would otherwise look at all that is held, which may be thousands.
        self._alone: set[Ticket] = set()  # those that need a slot to themselves
        self._unclaimed: dict[Ticket, _Held] = {}
        self._without_slot: dict[Ticket, _Held] = {}  # and not ended
        self._unstarted: dict[Ticket, _Held] = {}  # that have a slot
        self._claimed_seats = Seats(slots)  # from the claim or announcement until the end
        self._started_seats = Seats(slots)  # from the start until the end is confirmed
        self._reserved_until: OrderedDict[Ticket, float] = OrderedDict()  # so long could a copy of its offer start it
        self._passable: dict[Ticket, _Held] = {}  # idempotent tasks that have ended and still have their seats
        self._passed: set[Ticket] = set()  # and those whose seats others have taken
        self._is_stopping = False

    @property
    def is_done(self) -> bool:
        """It was stopped, and nothing is left to do or to say."""
        return self._is_stopping and not self._held

    @property
    def claimed(self) -> tuple[Ticket, ...]:
        """What waits for a grant. The scheduler answers again when it is told so: its answer may have been lost."""
        return self._of(AssignmentStage.CLAIMED)

    @property
    def granted(self) -> tuple[Ticket, ...]:
        """What the scheduler must not give to another worker."""
        ended = (ticket for ticket in self._of(AssignmentStage.ENDED) if self._held[ticket].has_slot)
        return *self._of(AssignmentStage.GRANTED, AssignmentStage.ANNOUNCED, AssignmentStage.RUNNING), *ended

    @property
    def reserved(self) -> tuple[Ticket, ...]:
        """What is claimed or granted, and has no slot yet."""
        asked = self._of(AssignmentStage.CLAIMED, AssignmentStage.GRANTED)
        return tuple(ticket for ticket in asked if not self._held[ticket].has_slot)

    @property
    def running(self) -> list[Offer]:
        return [self._held[ticket].offer for ticket in self._of(AssignmentStage.RUNNING)]

    @property
    def shared_slots(self) -> tuple[str, ...]:
        """For each, the name of its tasks' definition."""
        return tuple(sorted(slot.name for slot in self._claimed_seats.shared))

    @property
    def load(self) -> int:
        """The slots that what is granted or claimed has or waits for."""
        return len(self._alone.intersection((*self.granted, *self.claimed))) + len(self._claimed_seats.shared)

    @property
    def can_go_on(self) -> bool:
        """Would its slots stay busy for a while without any confirm?"""
        following = next(iter(self._without_slot.values()), None)
        has_room = len(self._passed) < UNCONFIRMED_MAX * self.slots // 2 and not (self._unstarted or self._passable)
        return has_room and following is not None and following.offer.is_idempotent and bool(self._passed)

    def _of(self, *stages: AssignmentStage) -> tuple[Ticket, ...]:
        return tuple(ticket for ticket, one in self._held.items() if one.stage in stages)

    def has_room(self, now: float) -> bool:
        """For an offer from the queues, which needs a slot to itself."""
        return not self._is_stopping and self._room(now) > 0

    def _room(self, now: float) -> int:
        return self.slots + ahead(self._ended_at, now) - len(self._alone) - len(self._claimed_seats.shared)

    def offered(self, offer: Offer, now: float) -> list[Act]:
        if offer.ticket in self._held or offer.ticket in self._past or offer.ticket in self._reserved_until:
            return [Settle(offer.ticket)]  # delivered again
        held = self._held[offer.ticket] = _Held(offer, AssignmentStage.OFFERED, now)
        self._without_slot[offer.ticket] = held
        if offer.reserved_at is not None and 0 <= now - offer.reserved_at <= GRANT_SECONDS:
            held.stage, self._reserved_until[offer.ticket] = AssignmentStage.GRANTED, now + GRANT_SECONDS
        elif offer.reserved_at is not None:
            return [self._give_back(offer.ticket, EXPIRED)]
        else:
            self._unclaimed[offer.ticket] = held
        if not is_shared(offer):
            self._alone.add(offer.ticket)
        return [self._give_back(offer.ticket, STOPPING)] if self._is_stopping else self._advance(now)

    def heard(self, order: Grant | Drop, now: float) -> list[Act]:
        """An order of the scheduler; it may come late, or again."""
        found = self._held.get(order.ticket)
        if isinstance(order, Grant):
            if found is None:
                has_run = self._past.get(order.ticket, False)  # a new leader may read a release before the result
                return [] if has_run else [self._give_back(order.ticket, "it was given back already")]
            # A late grant is ignored: the next report asks again.
            if found.stage is AssignmentStage.CLAIMED and now - order.at <= GRANT_SECONDS:
                found.stage, found.since = AssignmentStage.GRANTED, now
            return self._advance(now)
        if found is None or found.stage is AssignmentStage.ENDED:
            return []
        if found.stage is AssignmentStage.RUNNING:
            found.dropped = order.reason
            return [End(order.ticket)]
        return [self._give_back(order.ticket, order.reason), *self._advance(now)]

    def ended(self, result: Result, now: float) -> list[Act]:
        """A run has ended, and its slot is free. What was done before the order to end it came is done."""
        found = self._held[result.ticket]
        self._end(found)
        if not found.shared:
            self._ended_at.append(now)
        if not found.offer.may_reserve:  # it may be one that runs only once
            self._remember(result.ticket, has_run=True)
        if found.dropped and result.error:
            logs = (RunLog(result.ticket, result.seconds, result.log),) if result.log else ()
            return [Send(Release(self._worker, result.ticket, found.dropped, True, logs)), *self._advance(now)]
        if found.offer.is_idempotent:
            self._passable[result.ticket] = found
        acts = self._advance(now)
        for act in acts:  # a message of its own would keep the slot waiting for a second write of the brokers
            if isinstance(act, Send) and self._held[act.message.ticket].stage is AssignmentStage.ANNOUNCED:
                acts.remove(act)
                return [Send(replace(result, announces=(act.message.ticket,))), *acts]
        return [Send(result), *acts]

    def confirmed(self, message: TaskClaim | Result | Release, now: float) -> list[Act]:
        """What was sent is safe, so the offer, if it is still there, is acknowledged."""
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
            # One that is confirmed too late is given back by the next tick.
            if held is not None and held.stage is AssignmentStage.ANNOUNCED and now - held.since <= CONFIRM_SECONDS:
                held.stage, held.since = AssignmentStage.GRANTED, now
        return [Settle(message.ticket), *self._advance(now)]

    def stop(self) -> list[Act]:
        """Take nothing more, and give back what does not run."""
        self._is_stopping = True
        unstarted = [ticket for ticket, one in self._held.items() if one.stage < AssignmentStage.RUNNING]
        return [self._give_back(ticket, STOPPING) for ticket in unstarted]

    def end_all(self) -> list[Act]:
        """The time of a stop is over: what still runs is given back."""
        found = [
            (ticket, one)
            for ticket, one in self._held.items()
            if one.stage is AssignmentStage.RUNNING and not one.dropped
        ]
        for _, one in found:
            one.dropped = STOPPING
        return [End(ticket) for ticket, _ in found]

    def tick(self, now: float) -> list[Act]:
        """Call it a few times a second."""
        while self._reserved_until and next(iter(self._reserved_until.values())) < now:
            self._reserved_until.popitem(last=False)
        acts: list[Act] = []
        for ticket, one in self._held.items():
            if one.stage in (AssignmentStage.OFFERED, AssignmentStage.GRANTED) and now - one.since > WAIT_SECONDS:
                acts.append(self._give_back(ticket, NO_ROOM))
            elif one.stage is AssignmentStage.ANNOUNCED and now - one.since > CONFIRM_SECONDS:
                acts.append(self._give_back(ticket, NOT_CONFIRMED))
        return [*acts, *self._advance(now)]

    def _advance(self, now: float) -> list[Act]:
        return [*self._claim_next(now), *self._start_next(now)]

    def _claim_next(self, now: float) -> list[Act]:
        """Free slots go to the tasks in the order of their offers. Others are reserved, or wait unclaimed."""
        seats, acts = self._claimed_seats, list[Act]()
        for one in [] if seats.is_full else list(self._without_slot.values()):
            offer, is_new = one.offer, one.stage is AssignmentStage.OFFERED
            if (is_new or _may_start(one, now)) and ((joined := seats.to_join(offer)) or seats.free_slots > 0):
                if is_shared(offer):
                    one.shared = joined or SharedSlot(offer.name, kind_of(offer), offer.concurrency)
                seats.take(offer.ticket, one.shared)
                one.has_slot, self._unstarted[offer.ticket] = True, self._without_slot.pop(offer.ticket)
                if is_new or not offer.is_idempotent:
                    acts.append(self._claim(one, now))
                if seats.is_full:
                    break
        if self._unclaimed:
            room = self._room(now) + len(self._alone.intersection(self._unclaimed))
            for one in [one for one in self._unclaimed.values() if one.offer.may_reserve]:
                room -= not is_shared(one.offer)
                if room >= 0 or is_shared(one.offer):
                    acts.append(self._claim(one, now))
        return acts

    def _claim(self, held: _Held, now: float) -> Send:
        is_new = self._unclaimed.pop(held.offer.ticket, None) is not None
        held.stage, held.since = AssignmentStage.CLAIMED if is_new else AssignmentStage.ANNOUNCED, now
        return Send(TaskClaim(self._worker, held.offer.ticket, now, not held.has_slot))

    def _start_next(self, now: float) -> list[Act]:
        """A slot stays taken until what became of its last task is confirmed."""
        acts = list[Act]()
        for one in [one for one in self._unstarted.values() if one.stage is AssignmentStage.GRANTED]:
            if _may_start(one, now) and self._make_room(one):
                self._started_seats.take(one.offer.ticket, one.shared)
                del self._unstarted[one.offer.ticket]
                one.stage, one.since = AssignmentStage.RUNNING, now
                acts.append(Start(one.offer, one.shared))
        return acts

    def _make_room(self, held: _Held) -> bool:
        seats = self._started_seats
        may_pass = held.offer.is_idempotent and len(self._passed) < UNCONFIRMED_MAX * self.slots
        if may_pass and not seats.has_room(held.shared):
            ticket = next((ticket for ticket, ended in self._passable.items() if ended.shared is held.shared), None)
            if ticket is not None:
                del self._passable[ticket]
                self._passed.add(ticket)
                seats.leave(ticket)
        return seats.has_room(held.shared)

    def _end(self, held: _Held) -> None:
        ticket, held.stage = held.offer.ticket, AssignmentStage.ENDED
        for waiting in (self._unclaimed, self._without_slot, self._unstarted):
            waiting.pop(ticket, None)
        self._claimed_seats.leave(ticket)
        if held.has_slot:  # the scheduler may take it for started, even if it is given back
            self._started_seats.take(ticket, held.shared)

    def _remember(self, ticket: Ticket, *, has_run: bool) -> None:
        self._past[ticket] = has_run
        if len(self._past) > PAST_MAX:
            self._past.popitem(last=False)

    def _give_back(self, ticket: Ticket, reason: str) -> Send:
        if ticket in self._held:
            self._end(self._held[ticket])
        self._remember(ticket, has_run=False)
        return Send(Release(self._worker, ticket, reason, False))
