"""Schedulers, workers, a database and a broker in virtual time, with faults: what must never happen is checked.

The leader and the workers' assignments are the real ones. Everything random comes from the seed.
"""

import heapq
import itertools
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from fractions import Fraction

from rmqcluster.errors import StoreUnavailable
from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.losses import FIRST_LOSS_RULE, FREE_LOSS_RULE, FREE_LOSSES_MAX
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import (
    VALUES,
    BarrierMarker,
    Offer,
    Release,
    Result,
    Ticket,
)
from rmqcluster.tasks.scheduling.leader import Leader
from rmqcluster.tasks.scheduling.roster import LEASE_SECONDS
from rmqcluster.tasks.scheduling.rounds import Change, Dispatch, Heard, Reply, RowsLocked
from rmqcluster.tasks.scheduling.rules import Cancelled, TimeOver, Undelivered
from rmqcluster.tasks.separation import SEPARATION_RULE, concurrency_after
from tests.tasks.task_world_workers import (
    CRASHED,
    DEFINITIONS,
    SLOTS,
    WITH_CULPRITS,
    WITH_IDEMPOTENT,
    WITH_SHARING,
    WORKER_FAULTS,
    Broken,
    SimWorker,
    offer_of,
    words_of,
)

TERM_SECONDS = 3.0
FAULTS_SECONDS = 120.0
BUSY_SECONDS = 3.0, 6.0  # a busy world gets all its tasks at the first time, and its faults until the second
END_SECONDS = 400.0  # after the last fault; a lease, an unclaimed offer and a backoff follow each other
FAULTS = (*WORKER_FAULTS, "database", "scheduler", "pause scheduler", "repeat", "cancel", "purge", "lock")


@dataclass(slots=True)
class Row:
    task: Task
    ready_at: float = 0.0
    cancel: bool = False
    line: list[State] = field(default_factory=lambda: [State.WAITING])
    locked_until: float = 0.0  # by an application's transaction
    started: list[Ticket] = field(default_factory=list)  # runs that began
    succeeded: int = 0  # runs that ended well
    separations: int = 0
    losses: int = 0


class World:
    def __init__(
        self,
        seed: int,
        tasks: int = 25,
        workers: int = 3,
        *,
        is_busy: bool = False,
        shares: bool = False,
        steers: bool = False,
        has_culprits: bool = False,
        has_idempotent: bool = False,
    ) -> None:
        self.is_busy = is_busy
        self.steers = steers  # some tasks have extended values, forbid a retry, or name its delay
        self.definitions, self.most_shared = WITH_SHARING if shares else DEFINITIONS, 0  # tasks in one slot
        if has_culprits:
            self.definitions = WITH_CULPRITS
        if has_idempotent:
            self.definitions = WITH_IDEMPOTENT
        self.closed: list[str] = []  # addresses of killed workers, until a leader hears of them
        self.carried: set[Ticket] = set()  # their offers brought a reservation
        self.most_unconfirmed = 0  # idempotent tasks of one worker
        self.in_doubt: dict[str, list[tuple[float, int]]] = {}  # by worker: time and concurrency of unknown outcomes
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
            seconds = BUSY_SECONDS[0] if is_busy else self.random.uniform(0, FAULTS_SECONDS / 2)
            self.at(seconds, lambda number=number: self._submit(f"task{number}"))
        self.workers = [SimWorker(self, f"worker{number}") for number in range(workers)]
        self.schedulers = [SimScheduler(self, "first"), SimScheduler(self, "second")]
        for _ in range(self.random.randint(0, 12)):
            self.at(self.random.uniform(*BUSY_SECONDS if is_busy else (1, FAULTS_SECONDS)), self._strike)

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
            if row.task.retries == 0 and len(row.started) > 1:
                raise Broken(f"{row.task.id} may run once, and was started {len(row.started)} times")

    def has_values(self, task: str) -> bool:
        return self.steers and int(task.removeprefix("task")) % 2 == 0

    def is_culprit(self, task: str) -> bool:
        """It always crashes its process."""
        return self.definitions is WITH_CULPRITS and task.endswith("7")

    def _submit(self, name: str) -> None:
        kind = self.random.choice(list(self.definitions.values()))
        needs = kind.needs_of(has_values=self.has_values(name))
        task = Task(name, kind.name, kind.tier, kind.priority, kind.retries, kind.backoff_seconds, needs=needs)
        self.rows[name] = Row(task, self.now)

    def _strike(self) -> None:
        seconds, kind = self.random.choice((0.5, 5, 20, 40)), self.random.choice(FAULTS)
        if kind in WORKER_FAULTS:
            self.random.choice(self.workers).suffer(kind, seconds)
        elif kind == "lock":
            for row in self.random.sample(list(self.rows.values()), len(self.rows) // 4):
                row.locked_until = self.now + seconds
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
        return self._world.definitions

    def _read(self, task: Task) -> Task:
        separations = self._world.rows[task.id].separations
        concurrency = concurrency_after(separations, self._world.definitions[task.name].concurrency)
        losses, is_idempotent = self._world.rows[task.id].losses, self._world.definitions[task.name].idempotent
        task = replace(task, losses=losses, is_idempotent=is_idempotent and losses < FREE_LOSSES_MAX)
        return replace(task, concurrency=concurrency, separations=separations)

    def offered(self) -> Sequence[Task]:
        self._reach()
        return [self._read(row.task) for row in self._world.rows.values() if row.task.is_offered]

    def endings(self) -> Sequence[tuple[Task, Cancelled | TimeOver]]:
        self._reach()
        rows = self._world.rows.values()
        return [(row.task, Cancelled("somebody")) for row in rows if row.cancel and not row.task.state.is_final]

    def waiting(self, most: Mapping[str, int], plain=()) -> Sequence[Task]:
        self._reach()
        found: list[Task] = []
        left = dict(most)
        waiting = [row for row in self._world.rows.values() if row.task.state is State.WAITING]
        waiting = [row for row in waiting if not (row.task.name in plain and VALUES in words_of(row.task))]
        for row in sorted(waiting, key=lambda row: row.ready_at):
            if max(row.ready_at, row.locked_until - 1) <= self._world.now and left.get(row.task.name):
                left[row.task.name] -= 1
                found.append(self._read(row.task))
        return found

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        self._reach()
        if self._world.leader_name != self._name:
            raise StoreUnavailable("another one leads")
        self._world.until = self._world.now + TERM_SECONDS
        locked = frozenset(
            one.task.id for one in changes if self._world.rows[one.task.id].locked_until > self._world.now
        )
        for change in [one for one in changes if one.task.id not in locked]:
            row = self._world.rows[change.task.id]
            self._check_loss(change, row)
            self._check_steering(change)
            self._check_blame(change)
            row.separations += change.verdict.rule == SEPARATION_RULE
            row.losses += change.verdict.rule in (FREE_LOSS_RULE, FIRST_LOSS_RULE)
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
        if locked:
            raise RowsLocked(locked)

    def _check_steering(self, change: Change) -> None:
        result, is_retried = change.result, change.task.state is State.WAITING
        if result and is_retried and result.is_final:
            raise Broken(f"{result.ticket} has forbidden a retry")
        if result and is_retried and result.retry_seconds not in (None, change.verdict.delay_seconds):
            raise Broken(f"{result.ticket} has named another delay")

    def _check_blame(self, change: Change) -> None:
        is_charged = change.result and change.result.error == CRASHED and change.verdict.counts
        if is_charged and change.task.retries and not self._world.is_culprit(change.task.id):
            raise Broken(f"{change.task.id} has used up a retry for another task's crash")

    def _check_loss(self, change: Change, row: Row) -> None:
        world, worker = self._world, change.task.worker
        if change.verdict.rule == 55 and change.task.ticket in row.started:
            raise Broken(f"{change.task.ticket} has started, and is taken for one that has not")
        was_locked = world.now - row.locked_until < 1  # then this was decided earlier
        if "outcome is unknown" in change.verdict.reason and not was_locked:
            times = world.in_doubt.setdefault(worker, [])
            times.append((world.now, world.definitions[row.task.name].concurrency))
            if sum(Fraction(1, seats) for at, seats in times if world.now - at < LEASE_SECONDS) > SLOTS:
                raise Broken(f"the loss of {worker} leaves more tasks in doubt than it has slots")


class SimScheduler:
    def __init__(self, world: World, name: str) -> None:
        self._world, self._store, self._name = world, SimStore(world, name), name
        self.leader: Leader | None = None
        self.paused_until = 0.0
        self._skew = world.random.uniform(-600, 600)  # of its clock against those of the database and the workers
        world.at(world.random.random(), self._round)

    def _round(self) -> None:
        world, now = self._world, self._world.now + self._skew
        world.at(0.03 if world.is_busy and world.now < BUSY_SECONDS[1] else 0.25, self._round)
        if world.now < self.paused_until:
            return
        try:
            if self.leader is None:
                if not self._store.lead():
                    return
                self.leader = Leader(self._store, "scheduler", now, lambda: f"{world.random.getrandbits(64):x}")
            heard, undelivered = list(world.inbox), world.undelivered
            world.undelivered = []  # a scheduler hears of its own offers alone
            while world.closed:
                self.leader.note_closed(world.closed.pop(), now)
            acts = self.leader.work(heard, now, undelivered, is_woken=False)
        except StoreUnavailable:
            self.leader = None
            return
        if world.leader_name == self._name:  # else it was not the one that reads the inbox
            unrecorded = self.leader.unrecorded
            ends = [one for one in heard if isinstance(one.message, Result | Release)]
            world.inbox[: len(heard)] = [one for one in ends if one.message.ticket.task in unrecorded]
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
        world, offer = self._world, offer_of(task)
        is_unconfirmed = world.random.random() < 0.05
        if is_unconfirmed:
            world.undelivered.append(Undelivered(offer.ticket, "not confirmed"))
        for _ in range(world.random.choice((0, 1, 2)) if is_unconfirmed else 1):
            world.soon(lambda: world.offers.append(offer))


def run_seed(seed: int, *, is_busy: bool = False) -> int:
    """How many tasks have ended. Raises Broken."""
    try:
        return (World(seed, 100, 2, is_busy=True) if is_busy else World(seed)).run()
    except Broken as broken:
        raise Broken(f"seed {seed}: {broken}") from broken
