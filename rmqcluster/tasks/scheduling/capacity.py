"""Chooses which waiting tasks the leading scheduler offers now, and to whom. It does no I/O.

It offers as many as the workers can take, and prefers high priorities without starving the low ones. A worker can run
tasks of its own *tier* and of all smaller ones. Most tasks need a slot to themselves. Those with a concurrency above 1
each take a *seat* in a slot that they share with their *group*: the tasks of the same definition and concurrency.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from rmqcluster.tasks.model import Abilities, State, Task
from rmqcluster.tasks.protocol.queues import PRIORITIES, TIERS
from rmqcluster.tasks.scheduling.sharing import Group, Share, group_of

WEIGHTS = {"high": 16, "normal": 4, "low": 1}  # each priority's share of the offers while all three have tasks waiting
PREEMPTED_MAX = 3  # how often one task may be stopped to make room for others
SHARING_MAX = 2000  # the most tasks in one worker's shared slots, so that its report can still list them


@dataclass(frozen=True, slots=True)
class Room:
    """What one worker can take. `tasks` is how many it takes at a time; those that share a slot count as one."""

    tier: str
    tasks: int
    worker: str = ""
    slots: int = 0  # tasks beyond this number wait at the worker for a slot
    abilities: Abilities | None = None  # None if it takes offers only from the queues, and no direct ones
    shared_slots: tuple[str, ...] = ()  # for each of its shared slots, the name of the definition that uses it
    ahead: Mapping[str, int] = field(default_factory=dict)  # by definition: how many tasks may wait for a seat

    def suits(self, tier: str, needs: Abilities | None) -> bool:
        """Tell whether this worker can run a task of that tier with those needs."""
        has_all = needs is None or (self.abilities is not None and self.abilities.cover(needs))
        return has_all and TIERS.index(tier) <= TIERS.index(self.tier)


class Capacity:
    """The room that the workers have left, given the tasks that are already offered or running.

    The leader builds one for each round, and `take` uses it up task by task.
    """

    def __init__(self, workers: Iterable[Room], offered: Iterable[Task]) -> None:
        self._workers = list(workers)
        offered = list(offered)
        alone = [task for task in offered if task.concurrency == 1]
        room_by_tier = Counter[str]()
        for room in self._workers:
            room_by_tier[room.tier] += room.tasks
        taken_by_tier = Counter(task.tier for task in alone)
        # For each tier, smallest first: the room that is left in it and in all larger tiers together.
        self._room_left = [
            sum(room_by_tier[tier] - taken_by_tier[tier] for tier in TIERS[rank:]) for rank in range(len(TIERS))
        ]
        # By worker: how many of its `Room.tasks` are taken.
        self._held = Counter(task.worker or task.addressee for task in alone)
        # The tiers of the offers in the queues, which `_free` has yet to count against some worker.
        self._queued = [task.tier for task in alone if not (task.worker or task.addressee)]
        self._slots = Counter(map(group_of, alone))  # how many slots each group has, on all workers
        self._shares = defaultdict[str, dict[Group, Share]](dict)  # by worker and group
        if len(alone) < len(offered):
            self._count_shares([task for task in offered if task.concurrency > 1])

    def most(self, name: str, concurrency: int) -> int:
        """Return an upper bound for how many more tasks of this definition and concurrency fit."""
        if concurrency == 1:
            return max(0, self._room_left[0])
        most = 0
        for room in self._workers:
            share = self._shares[room.worker].get((name, concurrency)) or Share(concurrency)
            held = self._held[room.worker]
            # A worker that takes tasks ahead may get one more slot's worth, even if no slot is free.
            slots = max(room.slots - held, held < room.tasks)
            most += max(0, min(SHARING_MAX - share.tasks, share.free_seats + share.ahead + slots * concurrency))
        return most

    def fits(self, tier: str, needs: Abilities | None = None) -> bool:
        """Tell whether there is room for a task that needs a slot to itself."""
        return min(self._room_left[: TIERS.index(tier) + 1]) > 0 and (needs is None or any(self._free(tier, needs)))

    def has_room(self, task: Task) -> bool:
        """Tell whether there is a slot for the task, or a seat if it shares its slot."""
        return self.fits(task.tier, task.needs) if task.concurrency == 1 else self._seat(task) is not None

    def take(self, task: Task) -> Task:
        """Use up the room for a task that fits, and return the task.

        A task with `needs` is returned addressed to the least busy worker that can run it, and one that shares a slot
        to the worker that `_seat` chooses. Any other is returned unchanged, for the queues.
        """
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
        """Let shared slots drain where they keep other waiting tasks from ever getting room.

        A shared slot never becomes free as long as it gets new tasks. So for each group that has no room, one slot of a
        rival group gets no more tasks, if that group has more slots and its waiting tasks are younger or less urgent.
        `waiting` has the oldest task first.
        """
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
            # Send no rival tasks ahead, because a task that waits at a worker would take the next slot that
            # becomes free there.
            for share in rivals.values():
                share.ahead = 0
            # `max` picks a share of the rival group that has the most slots.
            if rivals and max(rivals)[0] > self._slots[group_of(task)]:
                rivals[max(rivals)].is_yielding = True

    def _count_shares(self, sharing: Sequence[Task]) -> None:
        """Count the seats and slots that the offered tasks with a concurrency above 1 take on each worker."""
        rooms = {room.worker: room for room in self._workers}
        # By worker and definition: each group's share, with one of its tasks as a sample.
        groups_by_key = defaultdict[tuple[str, str], list[tuple[Task, Share]]](list)
        for task in sharing:
            if (room := rooms.get(task.worker or task.addressee)) is None:
                continue
            if (share := self._shares[room.worker].get(group_of(task))) is None:
                ahead = 0 if task.separations else room.ahead.get(task.name, 0)
                share = self._shares[room.worker][group_of(task)] = Share(task.concurrency, 0, 1, ahead)
                groups_by_key[room.worker, task.name].append((task, share))
            share.tasks += 1
        for (worker, name), groups in groups_by_key.items():
            self._count_reported(worker, rooms[worker].shared_slots.count(name), groups)
        for (worker, _), groups in groups_by_key.items():
            for task, share in groups:  # tasks that have no seat yet get the slots that are free
                slots = min(share.missing_slots, max(0, rooms[worker].slots - self._held[worker]))
                share.slots += slots
                self._take_slots(task, worker, slots)

    def _count_reported(self, worker: str, reported: int, groups: Sequence[tuple[Task, Share]]) -> None:
        """Count the shared slots that a worker has reported for one definition against that definition's groups.

        A worker may use more slots than the number of its tasks needs, because tasks do not move between slots. Its
        report names only each slot's definition. If that has several groups, the extra slots count as taken and as
        having no free seats.
        """
        spare = max(0, reported - len(groups))
        for task, share in sorted(groups, key=lambda group: group[0].concurrency):
            slots = spare if len(groups) == 1 else min(spare, share.missing_slots)
            share.slots += slots
            spare -= slots
            self._take_slots(task, worker, share.slots)
        self._take_slots(task, worker, spare)

    def _seat(self, task: Task) -> tuple[Room, bool] | None:
        """Choose a worker for a task that shares a slot. Return it and whether a new slot is needed, or None.

        A free seat is best, then a new slot, and waiting at the worker for a seat is worst.
        """
        can_open = min(self._room_left[: TIERS.index(task.tier) + 1]) > 0
        workers_with_room = {room.worker for room in self._free(task.tier, task.needs)} if can_open else set()
        choices: list[tuple[tuple[int, ...], Room, bool]] = []  # the rank, the worker, and whether it opens a slot
        for room in self._workers:
            shares = self._shares[room.worker]
            if not room.suits(task.tier, task.needs) or sum(other.tasks for other in shares.values()) >= SHARING_MAX:
                continue
            share = shares.get(group_of(task)) or Share(task.concurrency)
            has_slot = room.worker in workers_with_room and sum(other.slots for other in shares.values()) < room.slots
            if share.free_seats > 0:
                choices.append(((0, share.tasks), room, False))
            elif share.free_seats == 0 and has_slot and not share.is_yielding:
                choices.append(((1, *self._burden(room)), room, True))
            elif share.free_seats + share.ahead > 0:
                choices.append(((2, -share.free_seats), room, False))
        return min(choices, key=lambda choice: choice[0])[1:] if choices else None

    def _take_seat(self, task: Task) -> Task:
        """Use up the seat that `_seat` chooses, and return the task addressed to that worker."""
        seat = self._seat(task)
        assert seat is not None, "it fits"
        room, takes_slot = seat
        share = self._shares[room.worker].setdefault(group_of(task), Share(task.concurrency))
        share.tasks += 1
        share.slots += takes_slot
        self._take_slots(task, room.worker, takes_slot)
        return replace(task, addressee=room.worker)

    def _take_slots(self, task: Task, worker: str, slots: int) -> None:
        """Count this many slots as taken by the task's tier and group, and by the worker if one is named."""
        for rank in range(TIERS.index(task.tier) + 1):
            self._room_left[rank] -= slots
        self._slots[group_of(task)] += slots
        if worker:
            self._held[worker] += slots

    def _burden(self, room: Room) -> tuple[int, ...]:
        """Return the key by which the least busy worker sorts first.

        A free slot counts most, and then the smallest tier, which leaves larger workers to the tasks that need them.
        """
        held = self._held[room.worker]
        return held // max(1, room.slots), TIERS.index(room.tier), held

    def _free(self, tier: str, needs: Abilities | None) -> Iterator[Room]:
        """Return the workers that suit such a task and still have room.

        Offers in the queues are first counted against the workers that will probably take them. Otherwise direct offers
        would take every slot that becomes free.
        """
        while self._queued:
            queued_tier = self._queued.pop()
            if suitable := [room for room in self._workers if room.suits(queued_tier, None)]:
                self._held[min(suitable, key=self._burden).worker] += 1
        return (room for room in self._workers if self._held[room.worker] < room.tasks and room.suits(tier, needs))


class Turns:
    """Shares the offers among the priorities by their `WEIGHTS`, in whatever order and batches the tasks arrive.

    This is a smooth weighted round robin, whose credits carry over from one round to the next.
    """

    def __init__(self) -> None:
        self._credit = dict.fromkeys(PRIORITIES, 0)

    def choose(self, waiting: Iterable[Task], capacity: Capacity) -> list[Task]:
        """Return the waiting tasks that fit, in the order in which to offer them, and use up their capacity.

        Within a priority, the given order is kept.
        """
        lines: dict[str, list[Task]] = {priority: [] for priority in PRIORITIES}
        waiting = list(waiting)
        capacity.make_way(waiting)
        for task in waiting:
            lines[task.priority].append(task)
        chosen = []
        while first_fitting := {
            priority: index
            for priority, line in lines.items()
            if (index := _first_that_fits(line, capacity)) is not None
        }:
            for priority in first_fitting:
                self._credit[priority] += WEIGHTS[priority]
            best = max(first_fitting, key=lambda priority: self._credit[priority])
            self._credit[best] -= sum(WEIGHTS[priority] for priority in first_fitting)
            chosen.append(capacity.take(lines[best].pop(first_fitting[best])))
        return chosen


def _first_that_fits(line: list[Task], capacity: Capacity) -> int | None:
    """Return the index of the first task in the line for which there is room, or None."""
    return next((index for index, task in enumerate(line) if capacity.has_room(task)), None)


def to_preempt(waiting: Iterable[Task], offered: Mapping[str, Task], rooms: Mapping[str, Room]) -> list[Task]:
    """Choose running tasks of low priority to stop, the youngest first, so that waiting ones of high priority get
    room.

    `offered` is in the order in which the tasks were offered, and `rooms` is by worker. A task that shares its slot is
    never chosen, because stopping it would not free the slot. Nor is one that may run only once, or that has been
    stopped `PREEMPTED_MAX` times.
    """
    urgent_tasks = sorted(
        (waiter for waiter in waiting if waiter.priority == "high"), key=lambda waiter: -TIERS.index(waiter.tier)
    )
    victims: list[Task] = []
    for task in reversed(list(offered.values())):
        can_end = task.priority == "low" and task.state is State.RUNNING and task.retries > 0
        if not can_end or task.concurrency > 1 or task.preempted >= PREEMPTED_MAX or task.worker not in rooms:
            continue
        urgent = next((waiter for waiter in urgent_tasks if rooms[task.worker].suits(waiter.tier, waiter.needs)), None)
        if urgent is not None:
            urgent_tasks.remove(urgent)
            victims.append(task)
    return victims
