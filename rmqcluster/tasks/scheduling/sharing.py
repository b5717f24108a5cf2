"""Counts tasks with a `concurrency` above 1 against a worker's slots. This module does no I/O.

Such tasks share a slot, which has one *seat* for each of `concurrency` tasks.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil

from rmqcluster.tasks.model import Task

Group = tuple[str, int]  # a definition's name and a concurrency: only tasks that agree in both share a slot


def group_of(task: Task) -> Group:
    return task.name, task.concurrency


@dataclass(slots=True)
class Share:
    """The tasks and the slots that one group has on one worker."""

    concurrency: int
    tasks: int = 0
    slots: int = 0
    ahead: int = 0  # how many more tasks may wait at the worker for a seat
    is_yielding: bool = False  # one of its slots gets no more tasks, so that it becomes free

    @property
    def free_seats(self) -> int:
        """How many more tasks fit into its slots. It is negative while tasks are waiting for a seat."""
        return (self.slots - self.is_yielding) * self.concurrency - self.tasks

    @property
    def missing_slots(self) -> int:
        """How many more slots it would need to give every task a seat."""
        return max(0, ceil(self.tasks / self.concurrency) - self.slots)


class Started:
    """Counts each worker's granted tasks, which may have started, so that it gets no more than its slots hold."""

    def __init__(self, tasks: Iterable[Task]) -> None:
        self._tasks: dict[tuple[str, str], dict[Group, int]] = {}  # by worker and account
        for task in tasks:
            self.count(task, 1)

    def count(self, task: Task, change: int) -> None:
        """Add `change`, which is 1 or -1, to the count of the task's worker, if the task may have started."""
        if task.takes_slot:
            owner = (task.worker, task.account)
            group = _group(task)
            started = self._tasks.setdefault(owner, {})
            started[group] = started.get(group, 0) + change
            if not any(started.values()):
                del self._tasks[owner]

    def has_room(self, task: Task | None, worker: str, account: str, slots: int) -> bool:
        """Tell whether a worker with that many slots has a free seat for the task, or else a free slot."""
        started = self._tasks.get((worker, account), {})
        if task is not None and started.get(_group(task), 0) % task.concurrency:
            return True
        return sum(ceil(tasks / concurrency) for (_, concurrency), tasks in started.items()) < slots


def _group(task: Task) -> Group:
    """Return the task's group. All tasks that need a slot to themselves are counted as one group."""
    return group_of(task) if task.concurrency > 1 else ("", 1)
