"""Schedulers, workers, a database and a broker in virtual time, with faults: what must never happen is checked.

The leader and the workers' assignments are the real ones. Everything random comes from the seed.
"""

import heapq
import itertools
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from rmqcluster.errors import StoreUnavailable
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.leader import Change, Dispatch, Heard, Leader, Reply
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.rules import Cancelled, TimeOver, Undelivered
from rmqcluster.worker.assignments import Act, Assignments, End, Send, Settle, Start
from rmqcluster.worker.messages import (
    BarrierMarker,
    Limits,
    Offer,
    Result,
    TaskClaim,
    TaskMessage,
    Ticket,
    WorkerReport,
)

TERM_SECONDS = 3.0
FAULTS_SECONDS = 120.0
END_SECONDS = 400.0  # after the last fault; a lease, an unclaimed offer and a backoff follow each other
FAULTS = (
    *("kill", "stop", "pause", "pause after claim", "database", "scheduler", "pause scheduler", "repeat", "cancel"),
    "purge",
)
DEFINITIONS = {
    "once": Definition("once", "run", retries=0),
    "often": Definition("often", "run", retries=50, backoff_seconds=1, most_at_once=4),
    "urgent": Definition("urgent", "run", priority="high", retries=50, backoff_seconds=1),
    "slow": Definition("slow", "run", priority="low", retries=50, backoff_seconds=1),
    "function": Definition("function", function="jobs:f", retries=50, backoff_seconds=1),
    "function once": Definition("function once", function="jobs:f", priority="high", retries=0),
}
OLD_WORKER = "worker0"  # of a release without functions


class Broken(AssertionError):
    """A promise was broken."""


@dataclass(slots=True)
class Row:
    task: Task
    ready_at: float = 0.0
    cancel: bool = False
    line: list[State] = field(default_factory=lambda: [State.WAITING])
    started: int = 0  # runs that began
    succeeded: int = 0  # runs that ended well


class World:
    def __init__(self, seed: int, tasks: int = 25, workers: int = 3) -> None:
        self.random, self.now = random.Random(seed), 0.0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self.leader_name, self.until, self.down_until = "", 0.0, 0.0
        self.rows: dict[str, Row] = {}
        self.unfinished = tasks
        self.offers: list[Offer] = []
        self.inbox: list[Heard] = []
        self.undelivered: list[Undelivered] = []
        for number in range(tasks):
            self.at(self.random.uniform(0, FAULTS_SECONDS / 2), lambda number=number: self._submit(f"task{number}"))
        self.workers = [SimWorker(self, f"worker{number}") for number in range(workers)]
        self.schedulers = [SimScheduler(self, f"scheduler{number}") for number in range(2)]
        for _ in range(self.random.randint(0, 12)):
            self.at(self.random.uniform(1, FAULTS_SECONDS), self._strike)

    def at(self, seconds: float, act: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + seconds, next(self._numbers), act))

    def soon(self, act: Callable[[], None]) -> None:
        self.at(self.random.expovariate(50), act)

    def run(self) -> int:
        """How many tasks have ended. Raises Broken."""
        while self._events:
            self.now, _, act = heapq.heappop(self._events)
            act()
            if not self.unfinished and not (self.offers or self.inbox):
                self._check_ends()
                return len(self.rows)
            if self.now > FAULTS_SECONDS + END_SECONDS:
                left = [f"{one.task.id} {one.task.state}" for one in self.rows.values() if not one.task.state.is_final]
                raise Broken(f"not at an end: {left}")
        raise AssertionError("the schedulers have a next round, always")

    def _check_ends(self) -> None:
        for row in self.rows.values():
            if row.task.state is State.SUCCEEDED and not row.succeeded:
                raise Broken(f"{row.task.id} was recorded as done and never was")
            if row.task.retries == 0 and row.started > 1:
                raise Broken(f"{row.task.id} may run once, and was started {row.started} times")

    def _submit(self, name: str) -> None:
        kind = self.random.choice(list(DEFINITIONS.values()))
        task = Task(name, kind.name, kind.tier, kind.priority, kind.retries, kind.backoff_seconds, needs=kind.needs)
        self.rows[name] = Row(task, self.now)

    def _strike(self) -> None:
        seconds, kind = self.random.choice((0.5, 5, 20, 40)), self.random.choice(FAULTS)
        if kind == "kill":
            self.random.choice(self.workers).kill()
        elif kind == "stop":
            self.random.choice(self.workers).stop()
        elif kind == "pause":
            self.random.choice(self.workers).paused_until = self.now + seconds
        elif kind == "pause after claim":
            self.random.choice(self.workers).pause_after_claim = seconds
        elif kind == "database":
            self.down_until = self.now + seconds
        elif kind == "scheduler":
            self.random.choice(self.schedulers).leader = None
        elif kind == "pause scheduler":
            self.random.choice(self.schedulers).paused_until = self.now + seconds
        elif kind == "repeat":
            self.offers += self.random.sample(self.offers, len(self.offers) // 2)
            self.inbox += self.random.sample(self.inbox, len(self.inbox) // 2)
        elif kind == "purge":
            self.offers.clear()
        elif self.rows:
            self.random.choice(list(self.rows.values())).cancel = True


class SimStore:
    """`TaskStore` for one scheduler."""

    def __init__(self, world: World, name: str) -> None:
        self._world, self._name = world, name

    def _reach(self) -> None:
        if self._world.now < self._world.down_until:
            raise StoreUnavailable("the database is away")

    def lead(self) -> bool:
        self._reach()
        if self._world.leader_name != self._name and self._world.now < self._world.until:
            return False
        self._world.leader_name, self._world.until = self._name, self._world.now + TERM_SECONDS
        return True

    def definitions(self) -> Mapping[str, Definition]:
        return DEFINITIONS

    def offered(self) -> Sequence[Task]:
        self._reach()
        return [row.task for row in self._world.rows.values() if row.task.is_offered]

    def endings(self) -> Sequence[tuple[Task, Cancelled | TimeOver]]:
        self._reach()
        rows = self._world.rows.values()
        return [(row.task, Cancelled("somebody")) for row in rows if row.cancel and not row.task.state.is_final]

    def waiting(self, most: Mapping[str, int]) -> Sequence[Task]:
        self._reach()
        found: list[Task] = []
        left = dict(most)
        waiting = [row for row in self._world.rows.values() if row.task.state is State.WAITING]
        for row in sorted(waiting, key=lambda row: row.ready_at):
            if row.ready_at <= self._world.now and left.get(row.task.name):
                left[row.task.name] -= 1
                found.append(row.task)
        return found

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        self._reach()
        if self._world.leader_name != self._name:
            raise StoreUnavailable("another one leads")
        self._world.until = self._world.now + TERM_SECONDS
        for change in changes:
            row = self._world.rows[change.task.id]
            if row.task.state is not change.before:
                raise Broken(f"{row.task.id} is {row.task.state}, and not {change.before}")
            if row.task.state.is_final:
                raise Broken(f"{row.task.id} has {row.task.state} and becomes {change.task.state}")
            row.task = replace(change.task, addressee="")
            row.ready_at = self._world.now + change.verdict.delay_seconds
            row.line.append(change.task.state)
            self._world.unfinished -= change.task.state.is_final
        if self._world.random.random() < 0.01:
            raise StoreUnavailable("recorded, and the answer was lost")


class SimScheduler:
    def __init__(self, world: World, name: str) -> None:
        self._world, self._store, self._name = world, SimStore(world, name), name
        self.leader: Leader | None = None
        self.paused_until = 0.0
        self._skew = world.random.uniform(-600, 600)  # of its clock against those of the database and the workers
        world.at(world.random.random(), self._round)

    def _round(self) -> None:
        world, now = self._world, self._world.now + self._skew
        world.at(0.25, self._round)
        if world.now < self.paused_until:
            return
        try:
            if self.leader is None:
                if not self._store.lead():
                    return
                self.leader = Leader(self._store, "scheduler", now, lambda: f"{world.random.getrandbits(64):x}")
            heard, undelivered = list(world.inbox), world.undelivered
            world.undelivered = []  # a scheduler hears of its own offers alone
            acts = self.leader.work(heard, now, undelivered, is_woken=False)
        except StoreUnavailable:
            self.leader = None
            return
        if world.leader_name == self._name:  # else it was not the one that reads the inbox
            del world.inbox[: len(heard)]
        for act in acts:
            if isinstance(act, Dispatch) and not act.to:
                self._offer(act.task)
            elif isinstance(act, BarrierMarker):
                world.soon(lambda act=act: world.inbox.append(Heard(act, "scheduler", "")))
            elif isinstance(act, Reply | Dispatch) and world.random.random() < 0.97:
                worker = next((one for one in world.workers if one.address == act.to), None)
                if worker is not None:
                    world.soon(lambda act=act, worker=worker: worker.hear(act))

    def _offer(self, task: Task) -> None:
        """Whether an unconfirmed one arrives is unknown."""
        world, offer = self._world, _offer_of(task)
        is_unconfirmed = world.random.random() < 0.05
        if is_unconfirmed:
            world.undelivered.append(Undelivered(offer.ticket, "not confirmed"))
        for _ in range(world.random.choice((0, 1, 2)) if is_unconfirmed else 1):
            world.soon(lambda: world.offers.append(offer))


def _offer_of(task: Task) -> Offer:
    return Offer(task.ticket, task.name, "run", "", Limits(), b"", DEFINITIONS[task.name].function)


class SimWorker:
    def __init__(self, world: World, account: str) -> None:
        self._world, self._account, self._lives = world, account, 0
        self.paused_until = self.pause_after_claim = 0.0
        self.kill()
        world.at(world.random.random(), self._round)

    def kill(self) -> None:
        """And start again, as another process."""
        self._lives += 1
        self.address = f"{self._account}.{self._lives}"
        if self._lives > 1:
            self._world.offers += self._unsettled.values()
        self._unsettled: dict[Ticket, Offer] = {}
        self._running: dict[Ticket, Offer] = {}
        self._is_draining = False
        self._assignments, self._report_at = Assignments(self.address, 2), 0.0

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
        while world.offers and self._assignments.has_room(world.now):
            offer = world.offers.pop(0)
            self._unsettled[offer.ticket] = offer
            self._do(self._assignments.offered(offer, world.now))
        self._do(self._assignments.tick(world.now))
        if world.now >= self._report_at:
            self._report_at = world.now + 2
            tickets = self._assignments.granted, self._assignments.claimed
            able = () if self._account == OLD_WORKER or self._is_draining else ("scheduler", ("jobs:f",))
            self._say(WorkerReport(self.address, self._account, "small", 2, *tickets, world.now, "", *able))

    def _say(self, message: TaskMessage) -> None:
        self._world.inbox.append(Heard(message, self._account, self.address))

    def hear(self, reply: Reply | Dispatch) -> None:
        if reply.to == self.address and isinstance(reply, Dispatch):
            self._later(lambda: self._do(self._assignments.offered(_offer_of(reply.task), self._world.now)), 0.0)
        elif reply.to == self.address:
            self._later(lambda: self._do(self._assignments.heard(reply.message, self._world.now)), 0.0)

    def _do(self, acts: list[Act]) -> None:
        for act in acts:
            if isinstance(act, Send):
                self._later(lambda act=act: self._publish(act))
            elif isinstance(act, Settle):
                self._unsettled.pop(act.ticket, None)
            elif isinstance(act, Start):
                self._start(act.offer)
            elif isinstance(act, End):
                self._later(lambda act=act: self._end(act.ticket, "ended by an order"))

    def _publish(self, act: Send) -> None:
        self._say(act.message)
        if isinstance(act.message, TaskClaim) and self.pause_after_claim:
            self.paused_until, self.pause_after_claim = self._world.now + self.pause_after_claim, 0.0

        def confirm() -> None:
            self._do(self._assignments.confirmed(act.message, self._world.now))

        self._later(confirm)

    def _start(self, offer: Offer) -> None:
        row = self._world.rows[offer.ticket.task]
        if row.task.attempt != offer.ticket.attempt:
            raise Broken(f"attempt {offer.ticket} begins after it was given up")
        if offer.function and self._account == OLD_WORKER:
            raise Broken(f"{offer.ticket} came to a worker that has no functions")
        row.started += 1
        self._running[offer.ticket] = offer
        if len(self._running) > 2:
            raise Broken(f"{self.address} runs {len(self._running)} tasks in two slots")
        error = self._world.random.choice(("", "", "", "exit code 1"))
        self._later(lambda: self._end(offer.ticket, error), self._world.random.choice((0.01, 0.5, 5, 30)))

    def _end(self, ticket: Ticket, error: str) -> None:
        offer = self._running.pop(ticket, None)
        if offer is None:
            return
        if not error:
            self._world.rows[ticket.task].succeeded += 1
        result = Result(self.address, ticket, offer.name, error, False, bool(error), 0.0, 0.0, 0, "", b"")
        self._do(self._assignments.ended(result, self._world.now))


def run_seed(seed: int) -> int:
    """How many tasks have ended. Raises Broken."""
    try:
        return World(seed).run()
    except Broken as broken:
        raise Broken(f"seed {seed}: {broken}") from broken
