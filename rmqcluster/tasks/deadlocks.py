"""Finds deadlocks: running tasks that wait for other tasks, which cannot run until a waiting task has ended.

A task keeps its slot while it waits, so waiting tasks can use up all the slots that their subtasks need. Tasks may also
wait for each other in a circle. This module does no I/O; `storage.waits` reads its input. Whatever is in doubt counts
as a way out, so that a wait which the present workers could still end is not reported as a deadlock.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Abilities
from rmqcluster.tasks.protocol.queues import TIERS

NAMES_MAX = 5  # the most names of definitions that a description lists


@dataclass(frozen=True, slots=True)
class WaitingTask:
    """A running task that is waiting for other tasks, none of which has ended."""

    id: str
    name: str  # the name of its definition
    worker: str
    unstarted: frozenset[str] = frozenset()  # the names of the definitions of awaited tasks that still need a slot
    running: frozenset[str] = frozenset()  # the ids of the awaited tasks that are running
    ends_at: float = math.inf  # when the first of its waits times out, in seconds since the epoch
    token: str = ""  # changes whenever it begins or ends a wait
    slot: str = ""  # an id that tasks in the same shared slot have in common; "" if the client has sent none


@dataclass(frozen=True, slots=True)
class WorkerSlots:
    """A worker that takes tasks, with its number of slots and what it is able to run."""

    id: str
    tier: str
    slots: int
    abilities: Abilities

    def suits(self, definition: Definition) -> bool:
        """Tell whether this worker has the tier and the abilities to run the definition's tasks."""
        has_all = self.abilities.cover(definition.needs or Abilities())
        return has_all and TIERS.index(definition.tier) <= TIERS.index(self.tier)


def deadlocked(
    waiting: Iterable[WaitingTask], workers: Sequence[WorkerSlots], definitions: Mapping[str, Definition]
) -> list[WaitingTask]:
    """Return the tasks that block each other, with the one whose wait times out first at the beginning.

    As things stand, only its timeout can end the wait of that first task. A task that only waits for the deadlocked
    ones is left out, because it may go on once they do.
    """
    stuck = {task.id: task for task in waiting}
    # Keep removing tasks that block nobody, or that wait for something which can still go on, until none is removed.
    while stuck:
        awaited_names = {name for task in stuck.values() for name in task.unstarted}
        holders = {name: _holders(definitions[name], stuck.values(), workers, definitions) for name in awaited_names}
        blocking_ids = {task_id for task in stuck.values() for task_id in task.running}.union(*holders.values())
        still_stuck = {
            task.id: task
            for task in stuck.values()
            if task.id in blocking_ids
            and task.running <= stuck.keys()
            and all(holders[name] for name in task.unstarted)
        }
        if len(still_stuck) == len(stuck):
            break
        stuck = still_stuck
    return sorted(stuck.values(), key=lambda task: (task.ends_at, task.id))


def _holders(
    wanted: Definition,
    stuck: Iterable[WaitingTask],
    workers: Sequence[WorkerSlots],
    definitions: Mapping[str, Definition],
) -> set[str]:
    """Return the ids of the stuck tasks that keep every task of the definition `wanted` from starting.

    They do so by using up its `most_at_once`, or all the slots that could run it. The set is empty if one of its tasks
    could start without them, and also if no worker suits it at all.
    """
    by_worker = defaultdict[str, list[WaitingTask]](list)
    for task in stuck:
        by_worker[task.worker].append(task)
    same_definition = {
        task.id for worker_tasks in by_worker.values() for task in worker_tasks if task.name == wanted.name
    }
    if 0 < wanted.most_at_once <= len(same_definition):
        return same_definition
    holders = set[str]()
    for worker in (worker for worker in workers if worker.suits(wanted)):
        worker_tasks = by_worker[worker.id]
        slots_by_name = {
            name: _slots_held(worker_tasks, definitions[name]) for name in {task.name for task in worker_tasks}
        }
        has_seat = (
            sum(task.name == wanted.name for task in worker_tasks)
            < slots_by_name.get(wanted.name, 0) * wanted.concurrency
        )
        if sum(slots_by_name.values()) < worker.slots or has_seat:
            return set()
        holders.update(task.id for task in worker_tasks)
    return holders


def _slots_held(tasks: Iterable[WaitingTask], definition: Definition) -> int:
    """Return how many slots those of the tasks that belong to this definition occupy.

    Tasks do not move between shared slots, so they may occupy more slots than their number needs.
    """
    slots = [task.slot for task in tasks if task.name == definition.name]
    return max(math.ceil(len(slots) / definition.concurrency), len(set(slots) - {""}))


def describe(tasks: Sequence[WaitingTask]) -> str:
    """Explain in words the deadlock of the tasks that `deadlocked` has returned."""
    names = _listed({task.name for task in tasks})
    awaited = {name for task in tasks for name in task.unstarted}
    if not awaited:
        return f"running tasks of {names} wait for each other, or for themselves"
    return (
        f"tasks of {names} wait for tasks of {_listed(awaited)}, and hold all the room that those could run in "
        f"({len(tasks)} running). Set most_at_once of the waiting tasks below the number of slots, or do not wait "
        "in a task"
    )


def _listed(names: set[str]) -> str:
    return ", ".join(sorted(names)[:NAMES_MAX]) + (", …" if len(names) > NAMES_MAX else "")
