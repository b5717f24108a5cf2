"""Which waiting tasks are offered now. Pure.

As many as the workers can take; high before low, and none of them starves.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from rmqcluster.protocol.queues import PRIORITIES, TIERS
from rmqcluster.tasks.model import Abilities, State, Task

WEIGHTS = {"high": 16, "normal": 4, "low": 1}  # shares of the offers while all three wait
PREEMPTED_MAX = 3  # times that one task may be ended for others


@dataclass(frozen=True, slots=True)
class Room:
    """How many tasks one worker takes at a time."""

    tier: str
    tasks: int
    worker: str = ""
    slots: int = 0  # the rest of `tasks` waits for one of them
    abilities: Abilities | None = None  # None: it takes offers only from the queues

    def suits(self, tier: str, needs: Abilities | None) -> bool:
        has_all = needs is None or (self.abilities is not None and self.abilities.cover(needs))
        return has_all and TIERS.index(tier) <= TIERS.index(self.tier)


class Capacity:
    """The room of those that can run a tier's tasks: workers of that tier, and of all above it."""

    def __init__(self, workers: Iterable[Room], offered: Iterable[Task]) -> None:
        self._workers, offered = list(workers), list(offered)
        rooms = Counter[str]()
        for one in self._workers:
            rooms[one.tier] += one.tasks
        taken = Counter(task.tier for task in offered)
        # Of a tier and all above it: room that is left.
        self._left = [sum(rooms[one] - taken[one] for one in TIERS[place:]) for place in range(len(TIERS))]
        self._held = Counter(task.worker or task.addressee for task in offered)
        self._queued = [task.tier for task in offered if not (task.worker or task.addressee)]

    def fits(self, tier: str, needs: Abilities | None = None) -> bool:
        return min(self._left[: TIERS.index(tier) + 1]) > 0 and (needs is None or any(self._free(tier, needs)))

    def take(self, task: Task) -> Task:
        """One that fits. If not every worker can run it, it is addressed to the least busy one that can."""
        for place in range(TIERS.index(task.tier) + 1):
            self._left[place] -= 1
        if task.needs is None:
            self._queued.append(task.tier)
            return task
        best = min(self._free(task.tier, task.needs), key=self._burden)
        self._held[best.worker] += 1
        return replace(task, addressee=best.worker)

    def _burden(self, room: Room) -> tuple[int, ...]:
        """A free slot first, and then the lowest tier, which leaves the higher ones to those that need them."""
        held = self._held[room.worker]
        return held // max(1, room.slots), TIERS.index(room.tier), held

    def _free(self, tier: str, needs: Abilities) -> Iterator[Room]:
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
    return next((place for place, task in enumerate(line) if capacity.fits(task.tier, task.needs)), None)


def to_preempt(waiting: Iterable[Task], offered: Mapping[str, Task], rooms: Mapping[str, Room]) -> list[Task]:
    """Running tasks of low priority that make room for waiting ones of high priority, the youngest first.

    `offered` is in the order in which they were; `rooms` has each worker's.
    """
    wanted = sorted((one for one in waiting if one.priority == "high"), key=lambda one: -TIERS.index(one.tier))
    found: list[Task] = []
    for task in reversed(list(offered.values())):
        can_end = task.priority == "low" and task.state is State.RUNNING and task.retries > 0
        if not can_end or task.preempted >= PREEMPTED_MAX or task.worker not in rooms:
            continue
        urgent = next((one for one in wanted if rooms[task.worker].suits(one.tier, one.needs)), None)
        if urgent is not None:
            wanted.remove(urgent)
            found.append(task)
    return found
