"""Which running tasks wait for tasks that only their own end would let run. Pure.

Whatever is in doubt counts as a way out: a wait that could still end is never in a deadlock.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import Abilities
from rmqcluster.tasks.protocol.queues import TIERS

NAMES_MAX = 5  # in a description


@dataclass(frozen=True, slots=True)
class WaitingTask:
    """A running task, all of whose waits are for tasks that have not ended."""

    id: str
    name: str  # of its definition
    worker: str
    unstarted: frozenset[str] = frozenset()  # the definitions of awaited tasks that need a slot
    running: frozenset[str] = frozenset()  # the ids of the other awaited tasks
    ends_at: float = math.inf  # the first of its timeouts
    token: str = ""  # changes whenever it begins or ends a wait
    slot: str = ""  # the same for tasks that share one; "" if its client has not named it


@dataclass(frozen=True, slots=True)
class WorkerSlots:
    """A worker that takes tasks."""

    id: str
    tier: str
    slots: int
    abilities: Abilities

    def suits(self, definition: Definition) -> bool:
        has_all = self.abilities.cover(definition.needs or Abilities())
        return has_all and TIERS.index(definition.tier) <= TIERS.index(self.tier)


def deadlocked(
    waiting: Iterable[WaitingTask], workers: Sequence[WorkerSlots], definitions: Mapping[str, Definition]
) -> list[WaitingTask]:
    """Those that block each other, by their timeouts. So nothing but its timeout can end the wait of the first.

    One that only waits for them is left out: it may go on once they do.
    """
    stuck = {task.id: task for task in waiting}
    while stuck:
        names = {name for task in stuck.values() for name in task.unstarted}
        holders = {name: _holders(definitions[name], stuck.values(), workers, definitions) for name in names}
        blocking = {one for task in stuck.values() for one in task.running}.union(*holders.values())
        left = {
            task.id: task
            for task in stuck.values()
            if task.id in blocking and task.running <= stuck.keys() and all(holders[name] for name in task.unstarted)
        }
        if len(left) == len(stuck):
            break
        stuck = left
    return sorted(stuck.values(), key=lambda task: (task.ends_at, task.id))


def _holders(
    wanted: Definition,
    stuck: Iterable[WaitingTask],
    workers: Sequence[WorkerSlots],
    definitions: Mapping[str, Definition],
) -> set[str]:
    """The ids of those that keep every task of this definition from starting; none if one may start without them."""
    by_worker = defaultdict[str, list[WaitingTask]](list)
    for task in stuck:
        by_worker[task.worker].append(task)
    own = {task.id for held in by_worker.values() for task in held if task.name == wanted.name}
    if 0 < wanted.most_at_once <= len(own):
        return own
    holders = set[str]()
    for worker in (one for one in workers if one.suits(wanted)):
        held = by_worker[worker.id]
        taken = {name: _slots_held(held, definitions[name]) for name in {task.name for task in held}}
        has_seat = sum(task.name == wanted.name for task in held) < taken.get(wanted.name, 0) * wanted.concurrency
        if sum(taken.values()) < worker.slots or has_seat:
            return set()
        holders.update(task.id for task in held)
    return holders


def _slots_held(tasks: Iterable[WaitingTask], definition: Definition) -> int:
    """By those of this definition. Tasks do not move between slots, so they may hold more than their number needs."""
    slots = [task.slot for task in tasks if task.name == definition.name]
    return max(math.ceil(len(slots) / definition.concurrency), len(set(slots) - {""}))


def describe(tasks: Sequence[WaitingTask]) -> str:
    """Of what `deadlocked` has returned."""
    names, awaited = _listed({task.name for task in tasks}), {name for task in tasks for name in task.unstarted}
    if not awaited:
        return f"running tasks of {names} wait for each other, or for themselves"
    return (
        f"tasks of {names} wait for tasks of {_listed(awaited)}, and hold all the room that those could run in "
        f"({len(tasks)} running). Set most_at_once of the waiting tasks below the number of slots, or do not wait "
        "in a task"
    )


def _listed(names: set[str]) -> str:
    return ", ".join(sorted(names)[:NAMES_MAX]) + (", …" if len(names) > NAMES_MAX else "")
