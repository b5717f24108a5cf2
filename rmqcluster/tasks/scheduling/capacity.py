"""Which waiting tasks are offered now. Pure.

As many as the workers can take; high before low, and none of them starves.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from rmqcluster.tasks.model import Abilities, State, Task
from rmqcluster.tasks.protocol.queues import PRIORITIES, TIERS
from rmqcluster.tasks.scheduling.sharing import Group, Share, group_of

WEIGHTS = {"high": 16, "normal": 4, "low": 1}  # shares of the offers while all three wait
PREEMPTED_MAX = 3  # times that one task may be ended for others
SHARING_MAX = 2000  # tasks in the shared slots of one worker: its report must be able to list them


@dataclass(frozen=True, slots=True)
class Room:
    """How many tasks one worker takes at a time; those that share a slot count as one."""

    tier: str
    tasks: int
    worker: str = ""
    slots: int = 0  # the rest of `tasks` waits for one of them
    abilities: Abilities | None = None  # None: it takes offers only from the queues
    shared_slots: tuple[str, ...] = ()  # as it has reported them
    ahead: Mapping[str, int] = field(default_factory=dict)  # by definition: tasks that may wait for a shared slot

    def suits(self, tier: str, needs: Abilities | None) -> bool:
        has_all = needs is None or (self.abilities is not None and self.abilities.cover(needs))
        return has_all and TIERS.index(tier) <= TIERS.index(self.tier)


class Capacity:
    """The room of those that can run a tier's tasks: workers of that tier, and of all above it."""

    def __init__(self, workers: Iterable[Room], offered: Iterable[Task]) -> None:
        self._workers, offered = list(workers), list(offered)
        alone = [task for task in offered if task.concurrency == 1]
        rooms = Counter[str]()
        for one in self._workers:
            rooms[one.tier] += one.tasks
        taken = Counter(task.tier for task in alone)
        # Of a tier and all above it: room that is left.
        self._left = [sum(rooms[one] - taken[one] for one in TIERS[place:]) for place in range(len(TIERS))]
        self._held = Counter(task.worker or task.addressee for task in alone)
        self._queued = [task.tier for task in alone if not (task.worker or task.addressee)]
        self._slots = Counter(map(group_of, alone))
        self._shares = defaultdict[str, dict[Group, Share]](dict)  # by worker
        if len(alone) < len(offered):
            self._count_shares([task for task in offered if task.concurrency > 1])

    def most(self, name: str, concurrency: int) -> int:
        """No more tasks of this group fit."""
        if concurrency == 1:
            return max(0, self._left[0])
        most = 0
        for room in self._workers:
            share = self._shares[room.worker].get((name, concurrency)) or Share(concurrency)
            held = self._held[room.worker]
            slots = max(room.slots - held, held < room.tasks)
            most += max(0, min(SHARING_MAX - share.tasks, share.free_seats + share.ahead + slots * concurrency))
        return most

    def fits(self, tier: str, needs: Abilities | None = None) -> bool:
        """A task that needs a slot to itself."""
        return min(self._left[: TIERS.index(tier) + 1]) > 0 and (needs is None or any(self._free(tier, needs)))

    def has_room(self, task: Task) -> bool:
        return self.fits(task.tier, task.needs) if task.concurrency == 1 else self._seat(task) is not None

    def take(self, task: Task) -> Task:
        """One that fits. If not every worker can run it, it is addressed to the least busy one that can."""
        if task.concurrency > 1:
            return self._take_seat(task)
        if task.needs is None:
            self._take_slots(task, "", 1)
            self._queued.append(task.tier)
            return task
        best = min(self._free(task.tier, task.needs), key=self._burden)
        self._take_slots(task, best.worker, 1)
        return replace(task, addressee=best.worker)

    def make_way(self, waiting: Sequence[Task]) -> None:
        """A shared slot never becomes free while it gets new tasks. So one gets none for each group that has no
        room, fewer slots, and a task that is older or more urgent."""
        if not any(self._shares.values()):
            return
        oldest = {group_of(task): (place, task) for place, task in reversed(list(enumerate(waiting)))}
        by_urgency = sorted(waiting, key=lambda task: WEIGHTS[task.priority])
        urgency = {group_of(task): WEIGHTS[task.priority] for task in by_urgency}
        for place, task in sorted(oldest.values()):
            if self.has_room(task):
                continue
            rivals = {
                (self._slots[group], room.worker, group): share
                for room in self._workers
                if room.suits(task.tier, task.needs)
                for group, share in self._shares[room.worker].items()
                if group in oldest and (oldest[group][0] > place or urgency[group] < urgency[group_of(task)])
            }
            for share in rivals.values():  # what waits at a worker would take the next slot that becomes free there
                share.ahead = 0
            if rivals and max(rivals)[0] > self._slots[group_of(task)]:
                rivals[max(rivals)].is_yielding = True

    def _count_shares(self, sharing: Sequence[Task]) -> None:
        rooms = {room.worker: room for room in self._workers}
        samples = defaultdict[tuple[str, str], list[tuple[Task, Share]]](list)  # by worker and definition
        for task in sharing:
            if (room := rooms.get(task.worker or task.addressee)) is None:
                continue
            if (share := self._shares[room.worker].get(group_of(task))) is None:
                ahead = 0 if task.separations else room.ahead.get(task.name, 0)
                share = self._shares[room.worker][group_of(task)] = Share(task.concurrency, 0, 1, ahead)
                samples[room.worker, task.name].append((task, share))
            share.tasks += 1
        for (worker, name), groups in samples.items():
            self._count_reported(worker, rooms[worker].shared_slots.count(name), groups)
        for (worker, _), groups in samples.items():
            for task, share in groups:  # tasks that have no seat get the slots that are free
                slots = min(share.missing_slots, max(0, rooms[worker].slots - self._held[worker]))
                share.slots += slots
                self._take_slots(task, worker, slots)

    def _count_reported(self, worker: str, reported: int, groups: Sequence[tuple[Task, Share]]) -> None:
        """A worker may use more slots than the number of tasks needs, since tasks do not move; it reports that.

        It names only their definition. If that has several groups, such slots count as taken and have no free seats.
        """
        spare = max(0, reported - len(groups))
        for task, share in sorted(groups, key=lambda group: group[0].concurrency):
            slots = spare if len(groups) == 1 else min(spare, share.missing_slots)
            share.slots, spare = share.slots + slots, spare - slots
            self._take_slots(task, worker, share.slots)
        self._take_slots(task, worker, spare)

    def _seat(self, task: Task) -> tuple[Room, bool] | None:
        """Its worker, and whether it takes another slot there. A free seat is best, and waiting for one is worst."""
        can_open = min(self._left[: TIERS.index(task.tier) + 1]) > 0
        free = {room.worker for room in self._free(task.tier, task.needs)} if can_open else set()
        choices: list[tuple[tuple[int, ...], Room, bool]] = []
        for room in self._workers:
            shares = self._shares[room.worker]
            if not room.suits(task.tier, task.needs) or sum(one.tasks for one in shares.values()) >= SHARING_MAX:
                continue
            share = shares.get(group_of(task)) or Share(task.concurrency)
            has_slot = room.worker in free and sum(one.slots for one in shares.values()) < room.slots
            if share.free_seats > 0:
                choices.append(((0, share.tasks), room, False))
            elif share.free_seats == 0 and has_slot and not share.is_yielding:
                choices.append(((1, *self._burden(room)), room, True))
            elif share.free_seats + share.ahead > 0:
                choices.append(((2, -share.free_seats), room, False))
        return min(choices, key=lambda choice: choice[0])[1:] if choices else None

    def _take_seat(self, task: Task) -> Task:
        seat = self._seat(task)
        assert seat is not None, "it fits"
        room, takes_slot = seat
        share = self._shares[room.worker].setdefault(group_of(task), Share(task.concurrency))
        share.tasks, share.slots = share.tasks + 1, share.slots + takes_slot
        self._take_slots(task, room.worker, takes_slot)
        return replace(task, addressee=room.worker)

    def _take_slots(self, task: Task, worker: str, slots: int) -> None:
        for place in range(TIERS.index(task.tier) + 1):
            self._left[place] -= slots
        self._slots[group_of(task)] += slots
        if worker:
            self._held[worker] += slots

    def _burden(self, room: Room) -> tuple[int, ...]:
        """A free slot first, and then the lowest tier, which leaves the higher ones to those that need them."""
        held = self._held[room.worker]
        return held // max(1, room.slots), TIERS.index(room.tier), held

    def _free(self, tier: str, needs: Abilities | None) -> Iterator[Room]:
        """Offers in the queues get their room first, or direct ones would take every slot that becomes free."""
        while self._queued:
            queued = self._queued.pop()
            if able := [one for one in self._workers if one.suits(queued, None)]:
                self._held[min(able, key=self._burden).worker] += 1
        return (one for one in self._workers if self._held[one.worker] < one.tasks and one.suits(tier, needs))


class Turns:
    """Deals offers to the priorities by their weights, however the tasks come."""

    def __init__(self) -> None:
        self._credit = dict.fromkeys(PRIORITIES, 0)

    def choose(self, waiting: Iterable[Task], capacity: Capacity) -> list[Task]:
        """In the order in which they are to be offered; within a priority the given order holds."""
        lines: dict[str, list[Task]] = {priority: [] for priority in PRIORITIES}
        waiting = list(waiting)
        capacity.make_way(waiting)
        for task in waiting:
            lines[task.priority].append(task)
        chosen = []
        while able := {
            priority: place
            for priority, line in lines.items()
            if (place := _first_that_fits(line, capacity)) is not None
        }:
            for priority in able:
                self._credit[priority] += WEIGHTS[priority]
            best = max(able, key=lambda priority: self._credit[priority])
            self._credit[best] -= sum(WEIGHTS[priority] for priority in able)
            chosen.append(capacity.take(lines[best].pop(able[best])))
        return chosen


def _first_that_fits(line: list[Task], capacity: Capacity) -> int | None:
    return next((place for place, task in enumerate(line) if capacity.has_room(task)), None)


def to_preempt(waiting: Iterable[Task], offered: Mapping[str, Task], rooms: Mapping[str, Room]) -> list[Task]:
    """Running tasks of low priority that make room for waiting ones of high priority, the youngest first.

    `offered` is in the order in which they were; `rooms` has each worker's. Ending a task that shares its slot would
    not free that.
    """
    wanted = sorted((one for one in waiting if one.priority == "high"), key=lambda one: -TIERS.index(one.tier))
    found: list[Task] = []
    for task in reversed(list(offered.values())):
        can_end = task.priority == "low" and task.state is State.RUNNING and task.retries > 0
        if not can_end or task.concurrency > 1 or task.preempted >= PREEMPTED_MAX or task.worker not in rooms:
            continue
        urgent = next((one for one in wanted if rooms[task.worker].suits(one.tier, one.needs)), None)
        if urgent is not None:
            wanted.remove(urgent)
            found.append(task)
    return found
