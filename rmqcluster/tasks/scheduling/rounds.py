"""The records that go into a round of the leading scheduler, and those that come out of it.

In each *round* the leader handles a batch of messages, records the changes in one transaction, and only then sends its
replies and offers, which are called *acts*.
"""

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import BarrierMarker, Drop, Grant, Result, TaskMessage
from rmqcluster.tasks.scheduling.rules import Cancelled, TimeOver, Transition

LOCKED = "another transaction has locked its row"


class RowsLocked(Exception):
    """The changes to these tasks were not recorded, because other transactions have locked their rows."""

    def __init__(self, ids: frozenset[str]) -> None:
        super().__init__(f"the rows of {len(ids)} tasks are locked")
        self.ids = ids


@dataclass(frozen=True, slots=True)
class Heard:
    """A message from the inbox, with its sender's reply address and the account that the broker has verified."""

    message: TaskMessage
    account: str
    reply_to: str


@dataclass(frozen=True, slots=True)
class Reply:
    """A message to send to the worker with the reply address `to`."""

    to: str
    message: Grant | Drop


@dataclass(frozen=True, slots=True)
class Dispatch:
    """An offer to send: to the queues of the task's tier, or directly to the worker with the reply address `to`."""

    task: Task
    to: str = ""
    reserved_at: float | None = None  # see `Offer.reserved_at`


@dataclass(frozen=True, slots=True)
class Change:
    """One transition of a task, to be recorded. `task` is the task after it, and `actor` is named in the history."""

    task: Task
    before: State
    verdict: Transition
    actor: str
    result: Result | None = None


@dataclass(frozen=True, slots=True)
class AddressClosed:
    """The connection of the worker with this reply address has ended, and not because of a broker's failure."""

    address: str


class TaskStore(Protocol):
    """What the leader needs from PostgreSQL. Each method may raise Deposed or DatabaseUnavailable."""

    def definitions(self) -> Mapping[str, Definition]:
        """Return the enabled definitions by name."""
        ...

    def offered(self) -> Sequence[Task]:
        """Return all tasks that are dispatched or running, the oldest first."""
        ...

    def endings(self) -> Sequence[tuple[Task, Cancelled | TimeOver]]:
        """Return unfinished tasks that have been cancelled or have passed their deadline, each with that event.

        If there are very many, one call returns only some of them.
        """
        ...

    def waiting(self, most: Mapping[str, int], plain: Container[str] = ()) -> Sequence[Task]:
        """Return due tasks, the longest waiting first, up to `most[name]` for each definition and priority.

        For the definitions in `plain`, tasks with a payload in the extended form are left out. No worker could run
        them, and they would hide the tasks behind them.
        """
        ...

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        """Record the changes in one transaction, renew the leadership, and store the workers' reports.

        Raises RowsLocked for tasks whose rows are locked, after all the others have been recorded.
        """
        ...


class Decisions:
    """The changes that have been decided but not yet recorded, and the acts to send once they are."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.acts: list[Reply | Dispatch | BarrierMarker] = []

    def record(self, store: TaskStore, reports: Sequence[Heard]) -> set[str]:
        """Commit the changes, and return the ids of the waiting tasks that could not be changed for a locked row.

        The changes to those are dropped, and are decided again when the tasks are next read. The changes to other
        locked tasks are kept for the next round. None of the locked tasks may start before then, so their offers are
        withdrawn, and a grant that would start one becomes a `Drop`.
        """
        try:
            store.commit(self.changes, reports)
        except RowsLocked as locked:
            # The state that the database still has for each locked task is the one before its first change.
            stored_states = {
                change.task.id: change.before for change in reversed(self.changes) if change.task.id in locked.ids
            }
        else:
            self.changes = []
            return set()
        waiting = {task_id for task_id, state in stored_states.items() if state is State.WAITING}
        self.changes = [
            change for change in self.changes if change.task.id in stored_states and change.task.id not in waiting
        ]
        acts = self.acts
        self.acts = []
        for act in acts:
            grant = act.message if isinstance(act, Reply) and isinstance(act.message, Grant) else None
            if isinstance(act, Reply) and grant and stored_states.get(grant.ticket.task) is State.DISPATCHED:
                self.acts.append(Reply(act.to, Drop(grant.ticket, LOCKED)))
            elif not (isinstance(act, Dispatch) and act.task.id in stored_states):
                self.acts.append(act)
        return waiting
