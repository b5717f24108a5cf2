"""How tasks with a `concurrency` above 1 count against the slots of a worker. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil

from rmqcluster.tasks.model import Task

Group = tuple[str, int]  # a definition's name and a concurrency: only tasks that agree in both share a slot


def group_of(task: Task) -> Group:
    return task.name, task.concurrency


@dataclass(slots=True)
class Share:
    """What the tasks of one group have of one worker."""

    concurrency: int
    tasks: int = 0
    slots: int = 0
    ahead: int = 0  # tasks that may wait there for a seat
    is_yielding: bool = False  # one of its slots gets no more tasks, so that it becomes free

    @property
    def free_seats(self) -> int:
        """Below 0 while tasks wait for one."""
        return (self.slots - self.is_yielding) * self.concurrency - self.tasks

    @property
    def missing_slots(self) -> int:
        return max(0, ceil(self.tasks / self.concurrency) - self.slots)


class Started:
    """The tasks that each worker may have started, and the fewest slots that it needs for them."""

    def __init__(self, tasks: Iterable[Task]) -> None:
        self._tasks: dict[tuple[str, str], dict[Group, int]] = {}
        for task in tasks:
            self.count(task, 1)

    def count(self, task: Task, change: int) -> None:
        if task.takes_slot:
            whose, group = (task.worker, task.account), _group(task)
            started = self._tasks.setdefault(whose, {})
            started[group] = started.get(group, 0) + change
            if not any(started.values()):
                del self._tasks[whose]

    def has_room(self, task: Task | None, worker: str, account: str, slots: int) -> bool:
        started = self._tasks.get((worker, account), {})
        if task is not None and started.get(_group(task), 0) % task.concurrency:
            return True
        return sum(ceil(tasks / concurrency) for (_, concurrency), tasks in started.items()) < slots


def _group(task: Task) -> Group:
    return group_of(task) if task.concurrency > 1 else ("", 1)
