"""What a worker has taken on, and what it does about it. Decides only: no clock, no process, no connection.

    offered -> claimed -> granted -> running -> ended
                             `-> announced -^

If the worker is lost, the scheduler must be in doubt about one task per slot at most. So a task is claimed only for a
free slot, and the slot's next task starts only when the broker has confirmed the last result.

A task that ends in milliseconds would then leave its slot idle while the next claim is answered. So a busy worker
reserves tasks in advance, if their offers allow it. When a slot is free it announces one, with the last result or a
second claim, and starts it as soon as the broker has confirmed that. What does not get its turn is given back.

For tasks that share a slot, all of this holds for each of its `concurrency` seats. They come only from the
scheduler, which decides how many of them are reserved.
"""

from collections import OrderedDict, deque
from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import IntEnum
from itertools import count

from rmqcluster.protocol.messages import Drop, Grant, Offer, Release, Result, TaskClaim, Ticket
from rmqcluster.protocol.pace import NO_ROOM, WAIT_SECONDS, ahead
from rmqcluster.worker.seats import Seats, SharedSlot, is_shared, kind_of

PAST_MAX = 1000  # attempts that are remembered after their end
GRANT_SECONDS = 10.0  # how old a claim may be when it is granted; the lease that begins with it is longer
CONFIRM_SECONDS = 3.0  # for an announcement; it must be in the inbox before that lease ends
NOT_CONFIRMED = "no broker confirmed its start in time"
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
        self._numbers = count()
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
        return tuple(sorted(slot.name for slot in self._claimed_seats().shared))

    @property
    def load(self) -> int:
        """The slots that what is granted or claimed has or waits for."""
        return self._load([self._held[ticket] for ticket in (*self.granted, *self.claimed)])

    def _claimed_seats(self) -> Seats:
        with_slot = (one for one in self._held.values() if one.has_slot and one.stage is not AssignmentStage.ENDED)
        return Seats(self.slots, (one.shared for one in with_slot))

    def _of(self, *stages: AssignmentStage) -> tuple[Ticket, ...]:
        return tuple(ticket for ticket, one in self._held.items() if one.stage in stages)

    def has_room(self, now: float) -> bool:
        """For an offer from the queues, which needs a slot to itself."""
        return not self._is_stopping and self._load(self._held.values()) < self.slots + ahead(self._ended_at, now)

    @staticmethod
    def _load(held: Collection[_Held]) -> int:
        """The slots that they have or wait for; those that wait for a seat need none."""
        return sum(not is_shared(one.offer) for one in held) + len({one.shared for one in held if one.shared})

    def offered(self, offer: Offer, now: float) -> list[Act]:
        if offer.ticket in self._held or offer.ticket in self._past:
            return [Settle(offer.ticket)]  # delivered again
        self._held[offer.ticket] = _Held(offer, AssignmentStage.OFFERED, now)
        return [self._give_back(offer.ticket, STOPPING)] if self._is_stopping else self._claim_next(now)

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
        found.stage = AssignmentStage.ENDED
        if not found.shared:
            self._ended_at.append(now)
        if not found.offer.may_reserve:  # it may be one that runs only once
            self._remember(result.ticket, has_run=True)
        if found.dropped and result.error:
            return [Send(Release(self._worker, result.ticket, found.dropped, True)), *self._advance(now)]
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
        acts: list[Act] = []
        for ticket, one in self._held.items():
            if one.stage in (AssignmentStage.OFFERED, AssignmentStage.GRANTED) and now - one.since > WAIT_SECONDS:
                acts.append(self._give_back(ticket, NO_ROOM))
            elif one.stage is AssignmentStage.ANNOUNCED and now - one.since > CONFIRM_SECONDS:
                acts.append(self._give_back(ticket, NOT_CONFIRMED))
        return [*acts, *self._advance(now)]

    def _advance(self, now: float) -> list[Act]:
        return [*self._start_next(now), *self._claim_next(now)]

    def _claim_next(self, now: float) -> list[Act]:
        """Free slots go to the tasks in the order of their offers. Others are reserved, or wait unclaimed."""
        seats, acts = self._claimed_seats(), list[Act]()
        asked = [one for one in self._held.values() if one.stage is not AssignmentStage.OFFERED]
        room = self.slots + ahead(self._ended_at, now) - self._load(asked)
        for one in [one for one in self._held.values() if not one.has_slot]:
            is_new, shares = one.stage is AssignmentStage.OFFERED, is_shared(one.offer)
            if not is_new and not _may_start(one, now):
                continue
            joined = seats.to_join(one.offer) if shares else None
            if joined or seats.free_slots > 0:
                one.has_slot, one.shared = True, joined or self._new_slot(one.offer)
                seats.take(one.shared)
            elif not (is_new and one.offer.may_reserve and (shares or room > 0)):
                continue
            room -= is_new and not joined and (one.has_slot or not shares)
            one.stage, one.since = AssignmentStage.CLAIMED if is_new else AssignmentStage.ANNOUNCED, now
            acts.append(Send(TaskClaim(self._worker, one.offer.ticket, now, not one.has_slot)))
        return acts

    def _new_slot(self, offer: Offer) -> SharedSlot | None:
        if not is_shared(offer):
            return None
        return SharedSlot(next(self._numbers), offer.name, kind_of(offer), offer.concurrency)

    def _start_next(self, now: float) -> list[Act]:
        """A slot stays taken until what became of its last task is confirmed."""
        with_slot, acts = [one for one in self._held.values() if one.has_slot], list[Act]()
        seats = Seats(self.slots, (one.shared for one in with_slot if one.stage >= AssignmentStage.RUNNING))
        for one in with_slot:
            if _may_start(one, now) and seats.has_room(one.shared):
                seats.take(one.shared)
                one.stage, one.since = AssignmentStage.RUNNING, now
                acts.append(Start(one.offer, one.shared))
        return acts

    def _remember(self, ticket: Ticket, *, has_run: bool) -> None:
        self._past[ticket] = has_run
        if len(self._past) > PAST_MAX:
            self._past.popitem(last=False)

    def _give_back(self, ticket: Ticket, reason: str) -> Send:
        if ticket in self._held:
            self._held[ticket].stage = AssignmentStage.ENDED
        self._remember(ticket, has_run=False)
        return Send(Release(self._worker, ticket, reason, False))
