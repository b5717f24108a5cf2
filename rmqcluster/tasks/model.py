"""The states of a task, and the record of a task with which the leading scheduler works."""

from dataclasses import dataclass
from enum import StrEnum

from rmqcluster.tasks.protocol.messages import Ticket


class State(StrEnum):
    """The state of a task. The last four are final, and a task reaches exactly one of them."""

    WAITING = "waiting"  # for its time, its next try, or a worker
    DISPATCHED = "dispatched"  # offered, and not claimed yet
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"
    EXPIRED = "expired"

    @property
    def is_final(self) -> bool:
        return self in FINAL


FINAL = frozenset({State.SUCCEEDED, State.FAILED, State.CANCELLED, State.EXPIRED})


@dataclass(frozen=True, slots=True)
class Abilities:
    """The functions, secrets and optional features that a worker has, or that a task needs its worker to have."""

    functions: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()
    words: frozenset[str] = frozenset()  # optional features of the worker's release, like `messages.VALUES`

    def cover(self, needs: "Abilities") -> bool:
        """Tell whether these abilities include all of `needs`."""
        return needs.functions <= self.functions and needs.secrets <= self.secrets and needs.words <= self.words


@dataclass(frozen=True, slots=True)
class Task:
    """A task as the leading scheduler sees it, with the settings of its definition that decisions need.

    Every offer to the workers begins a new *attempt*, with a new random token. `attempt`, `token` and `worker` belong
    to the newest attempt; the token is "" before the first.
    """

    id: str
    name: str  # the name of its definition
    tier: str
    priority: str
    retries: int  # how many its definition allows in all
    backoff_seconds: float
    state: State = State.WAITING
    attempt: int = 0
    token: str = ""
    worker: str = ""  # the id of the worker process that claimed it
    account: str = ""  # that worker's RabbitMQ account, which the broker has verified
    failures: int = 0  # failed attempts that have used up a try
    postponed: int = 0  # how often it was postponed, at its own wish or because a worker could not start it
    preempted: int = 0  # how often it was stopped to make room for a task of high priority
    needs: Abilities | None = None  # None if any worker of its tier can run it
    addressee: str = ""  # the id of the worker that it is offered to directly, if any; not stored in the database
    is_reserved: bool = False  # a worker has taken it in advance, and has not yet announced a free slot for it
    concurrency: int = 1  # how many tasks of its definition may share a slot; fewer after each separation
    separations: int = 0  # how often it failed together with others in a shared slot
    losses: int = 0  # how often a loss of its worker cost it no retry, or no backoff; see `losses.py`
    # Its definition is idempotent and allows retries, and `losses` is still below `FREE_LOSSES_MAX`.
    is_idempotent: bool = False

    @property
    def ticket(self) -> Ticket:
        """The identity of the newest attempt, by which messages refer to it."""
        return Ticket(self.id, self.attempt, self.token)

    @property
    def has_retries(self) -> bool:
        """Whether a retry is left, so that the task would be tried again if its current try failed."""
        return self.failures < self.retries

    @property
    def takes_slot(self) -> bool:
        """Whether the task counts against its worker's slots, because it may have started.

        A reserved task does not, although its state is RUNNING too.
        """
        return self.state is State.RUNNING and not self.is_reserved

    @property
    def is_offered(self) -> bool:
        """Whether a worker has the task, or may take it at any moment."""
        return self.state in (State.DISPATCHED, State.RUNNING)
