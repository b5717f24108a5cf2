"""What goes into a round of the leader, and what comes out of it."""

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from rmqcluster.tasks.definition import Definition
from rmqcluster.tasks.model import State, Task
from rmqcluster.tasks.protocol.messages import BarrierMarker, Drop, Grant, Result, TaskMessage
from rmqcluster.tasks.scheduling.rules import Cancelled, TimeOver, Transition

LOCKED = "another transaction has locked its row"


class RowsLocked(Exception):
    """Nothing was recorded of these tasks: other transactions hold their rows."""

    def __init__(self, ids: frozenset[str]) -> None:
        super().__init__(f"the rows of {len(ids)} tasks are locked")
        self.ids = ids


@dataclass(frozen=True, slots=True)
class Heard:
    """A message from the inbox. The broker has checked the account."""

    message: TaskMessage
    account: str
    reply_to: str


@dataclass(frozen=True, slots=True)
class Reply:
    """To one worker."""

    to: str
    message: Grant | Drop


@dataclass(frozen=True, slots=True)
class Dispatch:
    """Offer it to the workers of its tier, or to the one with this address."""

    task: Task
    to: str = ""
    reserved_at: float | None = None  # as in the offer


@dataclass(frozen=True, slots=True)
class Change:
    """What is recorded of one verdict; `task` is as it is after it."""

    task: Task
    before: State
    verdict: Transition
    actor: str
    result: Result | None = None


@dataclass(frozen=True, slots=True)
class AddressClosed:
    """The connection with this address for replies has ended, and not because of a broker."""

    address: str


class TaskStore(Protocol):
    """What the leader needs of PostgreSQL. Each method may raise `Deposed`, and what a lost database raises."""

    def definitions(self) -> Mapping[str, Definition]:
        """Those that are enabled."""
        ...

    def offered(self) -> Sequence[Task]:
        """All that are dispatched or running, the longest one first."""
        ...

    def endings(self) -> Sequence[tuple[Task, Cancelled | TimeOver]]:
        """Tasks that are to end before they are done."""
        ...

    def waiting(self, most: Mapping[str, int], plain: Container[str] = ()) -> Sequence[Task]:
        """Due tasks, at most so many of each definition and priority, the longest waiting first.

        Of the definitions in `plain`, none with extended values: nobody could run those, and they would hide the rest.
        """
        ...

    def commit(self, changes: Sequence[Change], reports: Sequence[Heard]) -> None:
        """Record them in one transaction. Raises `RowsLocked` after it has recorded all the others."""
        ...


class Decisions:
    """What is decided and not recorded yet, and what is to be sent once it is."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.acts: list[Reply | Dispatch | BarrierMarker] = []

    def record(self, store: TaskStore, reports: Sequence[Heard]) -> set[str]:
        """Returns the waiting tasks that could not be changed: they are decided again when they are read again.

        The changes of other locked tasks stay for the next time, and none of those tasks may start before.
        """
        try:
            store.commit(self.changes, reports)
        except RowsLocked as locked:
            stored = {one.task.id: one.before for one in reversed(self.changes) if one.task.id in locked.ids}
        else:
            self.changes = []
            return set()
        waiting = {task for task, state in stored.items() if state is State.WAITING}
        self.changes = [one for one in self.changes if one.task.id in stored and one.task.id not in waiting]
        acts, self.acts = self.acts, []
        for act in acts:
            grant = act.message if isinstance(act, Reply) and isinstance(act.message, Grant) else None
            if isinstance(act, Reply) and grant and stored.get(grant.ticket.task) is State.DISPATCHED:
                self.acts.append(Reply(act.to, Drop(grant.ticket, LOCKED)))
            elif not (isinstance(act, Dispatch) and act.task.id in stored):
                self.acts.append(act)
        return waiting
