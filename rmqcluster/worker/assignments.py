"""What a worker has taken on, and what it does about it. Decides only: no clock, no process, no connection.

    offered -> claimed -> granted -> running -> ended

A task that ends in milliseconds would leave its slot idle while the next one is claimed. So a worker takes on as many
more as it has ended within the last second, and gives them back when they do not get their turn.
"""

from collections import deque
from dataclasses import dataclass
from enum import IntEnum
from itertools import islice

from rmqcluster.worker.messages import Drop, Grant, Offer, Release, Result, TaskClaim, Ticket

AHEAD_MAX = 100
GATHER_SECONDS_MAX = 0.05
BACKLOG_SECONDS = 0.002  # that messages may wait for each task that waits behind a slot
BUSY_RATE, BUSY_SECONDS = 50, 0.02  # above so many tasks a second they wait too, up to so long at twice that rate
GIVEN_BACK_MAX = 1000  # that are remembered
WAIT_SECONDS = 1.0  # for a slot, before it is given back
GRANT_SECONDS = 10.0  # how old a claim may be when it is granted; the lease that begins with it is longer
NO_ROOM = "this worker has no free slot"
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
    """Run it in a free slot."""

    offer: Offer


@dataclass(frozen=True, slots=True)
class End:
    """Stop its run."""

    ticket: Ticket


Act = Send | Settle | Start | End


class AssignmentStage(IntEnum):
    OFFERED = 1
    CLAIMED = 2
    GRANTED = 3
    RUNNING = 4
    ENDED = 5  # until what became of it is confirmed


@dataclass(slots=True)
class _Held:
    offer: Offer
    stage: AssignmentStage
    since: float  # of the stage
    dropped: str = ""  # why its run was ended


def ahead(ended_at: deque[float], now: float) -> int:
    """How many tasks a worker takes beyond its slots, by the times at which its last ones ended."""
    while ended_at and now - ended_at[0] > WAIT_SECONDS:
        ended_at.popleft()
    return min(len(ended_at), AHEAD_MAX)


def gather_seconds(held: int, slots: int, rate: int) -> float:
    """How long messages may wait for others, by the tasks that are held and those that ended within a second.

    A write of a quorum queue, and a round of the leader, cost nearly the same for one message as for many.
    """
    backlog = max(0, held // slots - 2) if slots else 0
    return min(GATHER_SECONDS_MAX, max(BACKLOG_SECONDS * backlog, BUSY_SECONDS * min(1.0, rate / BUSY_RATE - 1)))


class Assignments:
    """Times are seconds of any clock that only goes forward."""

    def __init__(self, worker: str, slots: int) -> None:
        self._worker, self.slots = worker, slots
        self._held: dict[Ticket, _Held] = {}
        self._given_back: deque[Ticket] = deque(maxlen=GIVEN_BACK_MAX)  # other workers may have them
        self._ended_at: deque[float] = deque()
        self._is_stopping = False

    @property
    def is_done(self) -> bool:
        """It was stopped, and nothing is left to do or to say."""
        return self._is_stopping and not self._held

    @property
    def gather_seconds(self) -> float:
        return 0.0 if self._is_stopping else gather_seconds(len(self._held), self.slots, len(self._ended_at))

    @property
    def claimed(self) -> tuple[Ticket, ...]:
        """What waits for a grant. The scheduler answers again when it is told so: its answer may have been lost."""
        return self._of(AssignmentStage.CLAIMED)

    @property
    def granted(self) -> tuple[Ticket, ...]:
        """What the scheduler must not give to another worker."""
        return self._of(AssignmentStage.GRANTED, AssignmentStage.RUNNING, AssignmentStage.ENDED)

    @property
    def running(self) -> list[Offer]:
        return [self._held[ticket].offer for ticket in self._of(AssignmentStage.RUNNING)]

    def _of(self, *stages: AssignmentStage) -> tuple[Ticket, ...]:
        return tuple(ticket for ticket, one in self._held.items() if one.stage in stages)

    def has_room(self, now: float) -> bool:
        return not self._is_stopping and len(self._held) < self.slots + ahead(self._ended_at, now)

    def offered(self, offer: Offer, now: float) -> list[Act]:
        if offer.ticket in self._held or offer.ticket in self._given_back:
            return [Settle(offer.ticket)]  # delivered again
        self._held[offer.ticket] = _Held(offer, AssignmentStage.OFFERED, now)
        return [self._give_back(offer.ticket, STOPPING)] if self._is_stopping else self._claim_next(now)

    def heard(self, order: Grant | Drop, now: float) -> list[Act]:
        """An order of the scheduler; it may come late, or again."""
        found = self._held.get(order.ticket)
        if isinstance(order, Grant):
            if found is None:
                return [self._give_back(order.ticket, "it was given back already")]
            # A late grant is ignored: the next report asks again.
            if found.stage is AssignmentStage.CLAIMED and now - order.at <= GRANT_SECONDS:
                found.stage, found.since = AssignmentStage.GRANTED, now
            return self._start_next(now)
        if found is None or found.stage is AssignmentStage.ENDED:
            return []
        if found.stage is AssignmentStage.RUNNING:
            found.dropped = order.reason
            return [End(order.ticket)]
        return [self._give_back(order.ticket, order.reason)]

    def ended(self, result: Result, now: float) -> list[Act]:
        """A run has ended, and its slot is free. What was done before the order to end it came is done."""
        found = self._held[result.ticket]
        found.stage = AssignmentStage.ENDED
        self._ended_at.append(now)
        if found.dropped and result.error:
            return [Send(Release(self._worker, result.ticket, found.dropped, True)), *self._start_next(now)]
        return [Send(result), *self._start_next(now)]

    def confirmed(self, message: TaskClaim | Result | Release, now: float) -> list[Act]:
        """What was sent is safe, so the offer, if it is still there, is acknowledged."""
        if isinstance(message, Result | Release) and message.ticket in self._held:
            del self._held[message.ticket]
        return [Settle(message.ticket), *self._claim_next(now)]

    def stop(self) -> list[Act]:
        """Take nothing more, and give back what does not run."""
        self._is_stopping = True
        return [
            self._give_back(one, STOPPING)
            for one in self._of(AssignmentStage.OFFERED, AssignmentStage.CLAIMED, AssignmentStage.GRANTED)
        ]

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
        waiting = self._of(AssignmentStage.OFFERED, AssignmentStage.GRANTED)
        late = [ticket for ticket in waiting if now - self._held[ticket].since > WAIT_SECONDS]
        return [*(self._give_back(ticket, NO_ROOM) for ticket in late), *self._claim_next(now)]

    def _claim_next(self, now: float) -> list[Act]:
        """Offers wait unclaimed while there is no room."""
        waiting = self._of(AssignmentStage.OFFERED)
        room = self.slots + ahead(self._ended_at, now) - (len(self._held) - len(waiting))
        chosen = waiting[: max(0, room)]
        for ticket in chosen:
            self._held[ticket].stage, self._held[ticket].since = AssignmentStage.CLAIMED, now
        return [Send(TaskClaim(self._worker, ticket, now)) for ticket in chosen]

    def _start_next(self, now: float) -> list[Act]:
        free = 0 if self._is_stopping else self.slots - len(self._of(AssignmentStage.RUNNING))
        granted = (one for one in self._held.values() if one.stage is AssignmentStage.GRANTED)
        chosen = list(islice((one for one in granted if now - one.since <= WAIT_SECONDS), free))
        for one in chosen:
            one.stage, one.since = AssignmentStage.RUNNING, now
        return [Start(one.offer) for one in chosen]

    def _give_back(self, ticket: Ticket, reason: str) -> Send:
        if ticket in self._held:
            self._held[ticket].stage = AssignmentStage.ENDED
        self._given_back.append(ticket)
        return Send(Release(self._worker, ticket, reason, False))
