"""The workers of `task_world`."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Task
from rmqcluster.tasks.protocol.messages import (
    CONCURRENCY,
    IDEMPOTENT,
    RESERVED_OFFERS,
    VALUES,
    Limits,
    Offer,
    Release,
    Result,
    TaskClaim,
    TaskMessage,
    Ticket,
    WorkerReport,
)
from rmqcluster.tasks.protocol.pace import WAIT_SECONDS, ahead
from rmqcluster.tasks.scheduling.rounds import Dispatch, Heard, Reply
from rmqcluster.tasks.worker.assignments import (
    UNCONFIRMED_MAX,
    Act,
    Assignments,
    AssignmentStage,
    End,
    Send,
    Settle,
    Start,
)

SLOTS = 2
WORKER_FAULTS = "kill", "stop", "pause", "pause after claim", "cut off", "cut off and kill"
DEFINITIONS = {
    "once": Definition("once", "run", retries=0),
    "often": Definition("often", "run", retries=50, backoff_seconds=1, most_at_once=4),
    "urgent": Definition("urgent", "run", priority="high", retries=50, backoff_seconds=1),
    "slow": Definition("slow", "run", priority="low", retries=50, backoff_seconds=1),
    "function": Definition("function", function="jobs:f", retries=50, backoff_seconds=1),
    "function once": Definition("function once", function="jobs:f", priority="high", retries=0),
}
WITH_SHARING = DEFINITIONS | {
    "shared": Definition("shared", function="jobs:f", retries=50, backoff_seconds=1, concurrency=5),
    "shared once": Definition("shared once", function="jobs:f", retries=0, concurrency=3),
}
WITH_CULPRITS = {
    "crowded": Definition("crowded", function="jobs:f", retries=1, backoff_seconds=1, concurrency=25),
    "shared once": WITH_SHARING["shared once"],
}
WITH_IDEMPOTENT = DEFINITIONS | {
    "harmless": Definition("harmless", function="jobs:f", retries=50, backoff_seconds=1, idempotent=True),
    "harmless program": Definition("harmless program", "run", retries=50, backoff_seconds=1, idempotent=True),
    "harmless shared": replace(WITH_SHARING["shared"], name="harmless shared", idempotent=True),
}
ALL_DEFINITIONS = WITH_SHARING | WITH_CULPRITS | WITH_IDEMPOTENT
CRASHED = "ended by SIGABRT"
GREEDY_WORKER = "worker0"  # it has no functions, reserves nothing, and claims beyond its slots
LATEST_WORKER = "worker1"  # the only one that takes reservations with its offers
VALUES_WORKER = "worker2"  # the only one that reads extended values


class Broken(AssertionError):
    """A promise was broken."""


class GreedyAssignments(Assignments):
    """It claims beyond its slots, and starts whatever is granted."""

    reserved = ()

    @property
    def granted(self) -> tuple[Ticket, ...]:
        return self._tickets_in(AssignmentStage.GRANTED, AssignmentStage.RUNNING, AssignmentStage.ENDED)

    def _claim_next(self, now: float) -> list[Act]:
        waiting = self._tickets_in(AssignmentStage.OFFERED)
        chosen = waiting[: max(0, self.slots + ahead(self._ended_at, now) - len(self._held) + len(waiting))]
        for ticket in chosen:
            self._held[ticket].stage, self._held[ticket].since = AssignmentStage.CLAIMED, now
        return [Send(TaskClaim(self._worker, ticket, now)) for ticket in chosen]

    def _start_next(self, now: float) -> list[Act]:
        granted = [self._held[ticket] for ticket in self._tickets_in(AssignmentStage.GRANTED)]
        chosen = [one for one in granted if now - one.since <= WAIT_SECONDS][: self.slots - len(self.running)]
        for one in chosen:
            one.stage, one.since = AssignmentStage.RUNNING, now
        return [Start(one.offer) for one in chosen]


def words_of(task: Task) -> frozenset[str]:
    return task.needs.words if task.needs else frozenset()


def offer_of(task: Task, reserved_at=None) -> Offer:
    function = ALL_DEFINITIONS[task.name].function
    return Offer(
        task.ticket,
        task.name,
        "run",
        "",
        Limits(),
        b"",
        function,
        may_reserve=task.has_retries,
        concurrency=task.concurrency,
        reserved_at=reserved_at,
        is_idempotent=task.is_idempotent,
    )


class SimWorker:
    def __init__(self, world, account: str) -> None:
        self._world, self._account, self._lives = world, account, 0
        self.paused_until = self.pause_after_claim = 0.0
        self.kill()
        world.at(world.random.random(), self._round)

    def kill(self) -> None:
        """And start again, as another process."""
        if self._lives:
            self._world.at(1.5, lambda address=self.address: self._world.closed.append(address))
        self._lives += 1
        self.address = f"{self._account}.{self._lives}"
        if self._lives > 1:
            self._world.offers += self._unsettled.values()
        self._unsettled: dict[Ticket, Offer] = {}
        self._running: dict[Ticket, Offer] = {}
        self._is_draining = False
        self._shared = {}  # by ticket: the slot that it shares, or None
        self._unsent: list[TaskClaim | Result | Release] = []
        self._unreported: set[Ticket] = set()  # started, and the broker has no word of their end
        self._passing: set[Ticket] = set()  # the same, of idempotent tasks
        self._cut_until = self._report_at = 0.0
        self._assignments = (GreedyAssignments if self._account == GREEDY_WORKER else Assignments)(self.address, SLOTS)

    def suffer(self, fault: str, seconds: float) -> None:
        if fault == "kill":
            self.kill()
        elif fault == "stop":
            self.stop()
        elif fault == "pause":
            self.paused_until = self._world.now + seconds
        elif fault == "pause after claim":
            self.pause_after_claim = seconds
        else:  # it works on, and what it sends waits in its own memory
            self._cut_until = self._world.now + seconds
            self._later(self._publish if fault == "cut off" else self.kill, seconds)

    def stop(self) -> None:
        """In order: what still runs after a while is given back."""
        self._is_draining, self._report_at = True, 0.0
        self._do(self._assignments.stop())
        self._later(lambda: self._do(self._assignments.end_all()), 8.0)
        self._later(self.kill, 10.0)

    def _later(self, act: Callable[[], None], seconds: float | None = None) -> None:
        """In this life, and not while it is paused."""
        life = self._lives

        def do() -> None:
            if life != self._lives:
                return
            if self._world.now < self.paused_until:
                self._world.at(self.paused_until - self._world.now, do)
            else:
                act()

        self._world.at(self._world.random.expovariate(50) if seconds is None else seconds, do)

    def _round(self) -> None:
        world = self._world
        world.at(0.3, self._round)
        if world.now < self.paused_until:
            return
        while world.offers and world.now >= self._cut_until and self._assignments.has_room(world.now):
            offer = world.offers.pop(0)
            self._unsettled[offer.ticket] = offer
            self._do(self._assignments.offered(offer, world.now))
        self._do(self._assignments.tick(world.now))
        if world.now >= max(self._report_at, self._cut_until):
            if self._account != GREEDY_WORKER:
                self._publish()
            self._report_at = world.now + 2
            tickets = self._assignments.granted, self._assignments.claimed
            able = () if self._account == GREEDY_WORKER or self._is_draining else ("scheduler", ("jobs:f",))
            what = self.address, self._account, "small", SLOTS, *tickets, world.now, "", *able
            words = (CONCURRENCY, VALUES) if self._account == VALUES_WORKER else (CONCURRENCY,)
            words += (RESERVED_OFFERS, IDEMPOTENT) if self._account == LATEST_WORKER else ()
            shared = {"abilities": words, "shared_slots": self._assignments.shared_slots} if able else {}
            if self._is_draining and self._account == LATEST_WORKER:
                shared = {"abilities": words, "draining": True}
            self._say(WorkerReport(*what, reserved=self._assignments.reserved, **shared))

    def _say(self, message: TaskMessage) -> None:
        self._world.inbox.append(Heard(message, self._account, self.address))

    def hear(self, reply: Reply | Dispatch) -> None:
        if self._world.now < self._cut_until:
            return
        if reply.to == self.address and isinstance(reply, Dispatch):
            offer = offer_of(reply.task, reply.reserved_at)
            if offer.reserved_at is not None:  # the scheduler's publisher may send it again
                self._world.carried.add(offer.ticket)
                seconds = self._world.random.choice((0.1, 3, 20))
                self._later(lambda: self._do(self._assignments.offered(offer, self._world.now)), seconds)
            self._later(lambda: self._do(self._assignments.offered(offer, self._world.now)), 0.0)
        elif reply.to == self.address:
            self._later(lambda: self._do(self._assignments.heard(reply.message, self._world.now)), 0.0)

    def _do(self, acts: list[Act]) -> None:
        for act in acts:
            if isinstance(act, Send):
                self._unsent.append(act.message)
                self._later(self._publish)
            elif isinstance(act, Settle):
                self._unsettled.pop(act.ticket, None)
            elif isinstance(act, Start):
                self._shared[act.offer.ticket] = act.shared
                self._start(act.offer)
            elif isinstance(act, End):
                self._later(lambda act=act: self._end(act.ticket, "ended by an order"))

    def _publish(self) -> None:
        """In order, as one channel does."""
        while self._unsent and self._world.now >= self._cut_until:
            self._say(message := self._unsent.pop(0))
            if not isinstance(message, TaskClaim):
                self._unreported.discard(message.ticket)
                self._passing.discard(message.ticket)
            elif self.pause_after_claim:
                self.paused_until, self.pause_after_claim = self._world.now + self.pause_after_claim, 0.0
            self._later(lambda message=message: self._do(self._assignments.confirmed(message, self._world.now)))

    def _start(self, offer: Offer) -> None:
        row = self._world.rows[offer.ticket.task]
        if row.task.attempt != offer.ticket.attempt:
            raise Broken(f"attempt {offer.ticket} begins after it was given up")
        if offer.function and self._account == GREEDY_WORKER:
            raise Broken(f"{offer.ticket} came to a worker that has no functions")
        if offer.function and self._world.has_values(row.task.id) and self._account != VALUES_WORKER:
            raise Broken(f"{offer.ticket} came to a worker that cannot read its values")
        if offer.ticket in row.started and offer.ticket in self._world.carried:
            raise Broken(f"the offer of {offer.ticket} has started it twice")
        row.started.append(offer.ticket)
        (self._passing if offer.is_idempotent else self._unreported).add(offer.ticket)
        alone = sum(self._shared[ticket] is None for ticket in self._passing)
        if self._account != GREEDY_WORKER:
            self._world.most_unconfirmed = max(self._world.most_unconfirmed, alone)
            if alone > SLOTS * (1 + UNCONFIRMED_MAX):
                raise Broken(f"{self.address} has {alone} idempotent tasks without a confirmed result")
        if self._slots_of(self._unreported) > SLOTS and self._account != GREEDY_WORKER:
            raise Broken(f"{self.address} has started more tasks without reporting their ends than it has slots")
        self._running[offer.ticket] = offer
        if self._slots_of(self._running) > SLOTS:
            raise Broken(f"{self.address} runs {len(self._running)} tasks in two slots")
        error = self._world.random.choice(("", "", "", "exit code 1"))
        if row.task.failures >= 8:  # the next backoff would outlast the world
            error = ""
        seconds = self._world.random.choice((0.002, 0.01, 0.03) if self._world.is_busy else (0.01, 0.5, 5, 30))
        if self._world.is_culprit(row.task.id):
            self._later(lambda: self._crash(offer.ticket), seconds)
        else:
            self._later(lambda: self._end(offer.ticket, error), seconds)

    def _crash(self, culprit: Ticket) -> None:
        if culprit in self._running:
            slot = self._shared[culprit]
            tickets = [ticket for ticket in self._running if self._shared[ticket] is slot] if slot else [culprit]
            for ticket in tickets:
                self._end(ticket, CRASHED, is_shared=len(tickets) > 1)

    def _slots_of(self, tickets) -> int:
        tasks = Counter(self._shared[ticket] for ticket in tickets)
        alone = tasks.pop(None, 0)
        if any(count > slot.seats for slot, count in tasks.items()):
            raise Broken(f"{self.address} has more tasks in a slot than their concurrency")
        self._world.most_shared = max([self._world.most_shared, *tasks.values()])
        return alone + len(tasks)

    def _end(self, ticket: Ticket, error: str, *, is_shared: bool = False) -> None:
        offer = self._running.pop(ticket, None)
        if offer is None:
            return
        if not error:
            self._world.rows[ticket.task].succeeded += 1
        result = Result(self.address, ticket, offer.name, error, False, bool(error), 0.0, 0.0, 0, "", b"")
        result = replace(result, is_shared_failure=is_shared)
        if error and self._world.steers:
            result = replace(result, **self._world.random.choice(({}, {"is_final": True}, {"retry_seconds": 7.0})))
        self._do(self._assignments.ended(result, self._world.now))
