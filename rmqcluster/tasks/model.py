"""A task as the leader of the schedulers sees it."""

from dataclasses import dataclass
from enum import StrEnum

from rmqcluster.tasks.protocol.messages import Ticket


class State(StrEnum):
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
    """What a worker has beyond the executables, or what a task needs of it."""

    functions: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()
    words: frozenset[str] = frozenset()  # what its release can do, like `messages.VALUES`

    def cover(self, needs: "Abilities") -> bool:
        return needs.functions <= self.functions and needs.secrets <= self.secrets and needs.words <= self.words


@dataclass(frozen=True, slots=True)
class Task:
    """`attempt`, `token` and `worker` are of the newest attempt; the token is "" before the first one."""

    id: str
    name: str  # of its definition
    tier: str
    priority: str
    retries: int  # in all
    backoff_seconds: float
    state: State = State.WAITING
    attempt: int = 0
    token: str = ""
    worker: str = ""  # the process that claimed it
    account: str = ""  # of that worker, as the broker has checked it
    failures: int = 0  # that count as a try
    postponed: int = 0  # how often it asked for another try by itself
    preempted: int = 0
    needs: Abilities | None = None  # None: any worker of its tier can run it, also one of an earlier release
    addressee: str = ""  # the one worker that it is offered to; not recorded
    is_reserved: bool = False  # its worker has not said yet that it has a slot for it
    concurrency: int = 1  # so many tasks of its definition may share a slot; fewer after each separation
    separations: int = 0  # how often it failed together with others in a shared slot
    losses: int = 0  # how often it was spared a retry or a backoff after the loss of its worker
    is_idempotent: bool = False  # and it has not lost too many workers

    @property
    def ticket(self) -> Ticket:
        return Ticket(self.id, self.attempt, self.token)

    @property
    def has_retries(self) -> bool:
        return self.failures < self.retries

    @property
    def takes_slot(self) -> bool:
        """May it have started?"""
        return self.state is State.RUNNING and not self.is_reserved

    @property
    def is_offered(self) -> bool:
        """Does a worker have it, or may one take it at any moment?"""
        return self.state in (State.DISPATCHED, State.RUNNING)
