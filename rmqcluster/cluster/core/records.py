"""Records that packages pass to each other."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.model import Announcement, Decision, Observation, Purpose, View
from rmqcluster.cluster.core.operations import Operation, OperationKind, is_repair
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.core.workload.report import WorkloadReport

STOPPING = "stopping"  # state of a member whose stop was requested
NO_MAJORITY = "without majority"  # state of a member whose broker paused (pause_minority)
FROZEN = "frozen"  # state of a member whose broker does not answer, and was given up by a serving majority
UNRESPONSIVE = "unresponsive"  # shown for any other member whose broker does not answer its supervisor
EXITING = "exiting"  # state of a member whose broker shuts down before it has booted
REPLACING = "replacing"  # state of a member that keeps its broker down until its old membership is forgotten
OLD_DISK = "old disk"  # state of a member that waits to be replaced, as its data is an old copy
DAMAGED = "damaged"  # the same, as its files are damaged
DISK_FAILED = "disk failed"  # state of a member whose disk hangs, or answers with errors
LoggedAction = a.StartOperation | a.EndOperation | a.SetMaster | a.StartOver


@dataclass(frozen=True, slots=True)
class Histogram:
    """`counts` has, by each of the rising `bounds`, how many took no longer, but longer than the bound before it.

    What exceeds all bounds is counted by infinity. All are seconds.
    """

    bounds: tuple[float, ...] = ()
    counts: Mapping[float, int] = field(default_factory=dict)
    sum_seconds: float = 0.0

    def plus(self, seconds: float) -> "Histogram":
        """With one more."""
        bound = next((one for one in self.bounds if seconds <= one), math.inf)
        counts = {**self.counts, bound: self.counts.get(bound, 0) + 1}
        return Histogram(self.bounds, counts, self.sum_seconds + seconds)


@dataclass(frozen=True, slots=True)
class Identity:
    """Who this supervisor is; fixed for the life of the process."""

    me: str
    instance: str
    host: str | None = None
    management: str | None = None
    http: str | None = None
    predecessor: str | None = None
    wanted_stamp: str | None = None
    origin: str = ""


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """One write to the store: my announcement, and what to keep alive with it.

    `registered` also writes the heartbeat and the membership; `keep_lease` and `keep_claim` extend those that
    are mine and do nothing to those that are not.
    """

    announcement: Announcement
    registered: bool
    keep_lease: bool
    keep_claim: bool
    operation: Operation | None = None  # the one I am carrying out: written again if Redis was emptied
    operation_left_seconds: float = field(default=0.0, compare=False)  # falls with every tick, which is no change
    written_at: float = 0.0  # my last write that I have read back: a Redis without it accepts no heartbeat


@dataclass(frozen=True, slots=True)
class Event:
    """One line of history: who did what, by which rule, in which epoch."""

    actor: str
    kind: str
    text: str
    rule: int = 0
    epoch: int = 0
    operation: str = ""  # id of the operation that this is about
    at: float = 0.0  # Unix time, given by the store when read
    id: str = ""
    code: str = ""  # a `Code`, possibly of a later release
    values: tuple[str, ...] = ()

    @property
    def shown_kind(self) -> str:
        """An interruption is stored as `failed`, since earlier releases would not take another kind for an end."""
        return "interrupted" if self.code == Code.INTERRUPTED else self.kind


@dataclass(frozen=True, slots=True)
class Boot:
    """How to boot the broker this time."""

    purpose: Purpose
    cluster_id: str | None = None
    target: str | None = None
    committed: bool = False  # is there a committed cluster by now?
    adopting: bool = False  # nothing that it is told may change accounts or replicas
    has_khepri: bool | None = None  # unknown for a founder or a joiner, whose store RabbitMQ chooses while it boots


@dataclass(frozen=True, slots=True)
class BrokerFacts:
    """One reading of my own broker. Fields are None when unknown; only a command reads what was provisioned."""

    view: View | None = None
    stamp: str | None = None  # provisioning stamp in the broker, "" when there is none
    broker_cluster_id: str | None = None
    covers: tuple[str, ...] = ()
    is_drained: bool | None = None
    is_full: bool | None = None  # also None without a `connection_max`


def event_for(action: LoggedAction, node: str) -> Event:
    """The event for an operation's begin or end; written in the same step, so that neither exists alone."""
    if isinstance(action, a.StartOver):
        return Event(node, "StartOver", action.text, epoch=action.epoch, operation=action.dropped)
    if isinstance(action, a.StartOperation):
        to = f" to {action.target}" if action.target else ""
        why = f": {action.why}" if action.why else ""
        text = f"{action.kind} {action.subject}".strip() + to + why
        return Event(action.by, "operation", text, epoch=action.epoch, operation=action.id)
    if isinstance(action, a.EndOperation):
        ended = action.operation
        code = Code.REPAIR if is_repair(ended) and action.outcome != "refused" else action.code
        return Event(node, action.outcome, action.text, action.rule, ended.epoch, ended.id, code=code)
    operation = action.operation.id if action.operation is not None else ""
    return Event(node, "done", action.reason, epoch=action.epoch, operation=operation)


class Counted(Enum):
    """What a supervisor counts of its own acts."""

    ELECTIONS = auto()
    REMOVALS = auto()
    REBALANCES = auto()
    REFUSALS = auto()
    STARTS = auto()  # of its broker


Counts = Mapping[tuple[Counted, int], int]  # with the number of the rule for refusals, else 0


def counted(action: a.StoreAction) -> tuple[Counted, int] | None:
    """As what an action counts that Redis has accepted."""
    if isinstance(action, a.EndOperation):
        if action.outcome == "refused":
            return Counted.REFUSALS, action.rule
        is_rebalance = action.operation.kind is OperationKind.REBALANCE and action.outcome == "done"
        return (Counted.REBALANCES, 0) if is_rebalance else None
    if isinstance(action, a.SetMaster):
        return Counted.ELECTIONS, 0
    return (Counted.REMOVALS, 0) if isinstance(action, a.RemoveMember) else None


@dataclass(frozen=True, slots=True)
class Moved:
    """The last move of the master label, from the history. `at` is Unix seconds."""

    was: str
    to: str
    at: float
    epoch: int


@dataclass(frozen=True, slots=True)
class Past:
    """A summary of the history. All ages are in seconds."""

    lost_seconds: Mapping[str, float] = field(default_factory=dict)  # since when a member has been lost
    stopped_seconds: Mapping[str, float] = field(default_factory=dict)  # since when it has been stopped on request
    restored_seconds: Mapping[str, float] = field(default_factory=dict)  # since it booted from an older copy
    minority_seconds: float | None = None  # since when no broker has seen a majority
    moved: Moved | None = None
    failed: Mapping[str, tuple[float, str]] = field(default_factory=dict)  # age and cause of a supervisor's failure
    retrying: frozenset[str] = frozenset()  # those of `failed` that were started again since
    foundings: int = 0  # begun since the last commit
    founding_end: str = ""  # why the last one that was given up ended


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The newest observation and what was decided on it; `tick_at` is monotonic seconds."""

    tick_at: float
    observation: Observation
    decision: Decision
    monitor: Decision | None
    said: Announcement  # what it announces, whether or not Redis receives it
    registered: bool
    bugs: int = 0  # unexpected errors since the start
    counts: Counts = field(default_factory=dict)  # since the start, too
    redis_seconds: Histogram = field(default_factory=Histogram)  # how long readings of Redis took
    recovery_seconds: Histogram = field(default_factory=Histogram)  # from a member's loss to full replication
    past: Past = field(default_factory=Past)
    events: tuple[Event, ...] = ()  # the newest, oldest first
    workload: WorkloadReport | None = None
    tasks: TaskHealth = field(default_factory=TaskHealth)
