"""Small records that the supervisor, the store and the status pass to each other.

They are here so that those packages need not import each other. The records on which rules decide are in `model.py`.
"""

import math
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import Enum, auto

from rmqcluster.cluster.core import actions
from rmqcluster.cluster.core.model import Announcement, Decision, Observation, Purpose, View
from rmqcluster.cluster.core.operations import Operation, OperationKind, is_repair
from rmqcluster.cluster.core.queues.purges import QueueLoss
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.task_health import TaskHealth
from rmqcluster.cluster.core.workload.report import WorkloadReport

# The values of `Decision.state` and `Announcement.state` that several packages have to recognise.
STOPPING = "stopping"  # the member was asked to stop
NO_MAJORITY = "without majority"  # its broker has paused itself (`pause_minority`)
FROZEN = "frozen"  # its broker does not answer, and a serving majority has given it up
UNRESPONSIVE = "unresponsive"  # shown for any other member whose broker does not answer its supervisor
EXITING = "exiting"  # its broker is shutting down before it has finished booting
REPLACING = "replacing"  # it keeps its broker down until its old membership is forgotten
OLD_DISK = "old disk"  # it waits to be replaced, because its data is an old copy
DAMAGED = "damaged"  # it waits to be replaced, because its files are damaged
DISK_FAILED = "disk failed"  # its disk hangs, or answers with errors
SET_ASIDE = "set aside"  # its broker is kept down, because it limps

INNER_EVENT_FIELDS = ("key", "losses")

# The actions that the store writes together with an event in the history; `SetMaster` only if it ends an
# operation.
LoggedAction = actions.StartOperation | actions.EndOperation | actions.SetMaster | actions.StartOver


@dataclass(frozen=True, slots=True)
class Histogram:
    """An immutable histogram of durations in seconds, for the metrics.

    `bounds` are the upper bounds of the buckets, in rising order. `counts` maps a bound to the number of durations in
    that bucket alone, so it is not cumulative. Durations above all bounds are counted under infinity.
    """

    bounds: tuple[float, ...] = ()
    counts: Mapping[float, int] = field(default_factory=dict)
    sum_seconds: float = 0.0

    def plus(self, seconds: float) -> "Histogram":
        """Return a copy that also counts this duration."""
        bound = next((upper for upper in self.bounds if seconds <= upper), math.inf)
        counts = {**self.counts, bound: self.counts.get(bound, 0) + 1}
        return Histogram(self.bounds, counts, self.sum_seconds + seconds)


@dataclass(frozen=True, slots=True)
class Identity:
    """The facts that identify this supervisor, which are fixed for the life of its process."""

    me: str  # its node name
    instance: str  # the id of this run of the supervisor
    host: str | None = None  # the id of its machine
    management: str | None = None  # "host:port" of its broker's management API
    http: str | None = None  # "host:port" of its own HTTP server
    predecessor: str | None = None  # the instance that held the data directory's lock before
    wanted_stamp: str | None = None  # the stamp of what it is configured to provision
    origin: str = ""  # the hashes of its settings and its definitions file (see `differences.py`)
    applications: str = ""  # the hashes of its other settings and its applications' accounts
    notifies: bool | None = None  # whether its notifications have a receiver


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A supervisor's periodic write to Redis: its announcement, and which keys to renew with it.

    With `registered`, the heartbeat key is written too, and the node is added to the members. `keep_lease` and
    `keep_claim` renew the lease and the claim, but only if this instance holds them.
    """

    announcement: Announcement
    registered: bool
    keep_lease: bool
    keep_claim: bool
    operation: Operation | None = None  # the operation that this member carries out, to restore it if Redis lost it
    # The time until its deadline. It is left out of comparisons, because it falls with every tick.
    operation_left_seconds: float = field(default=0.0, compare=False)
    # The time of this member's last write that it has read back. A Redis that has gone back to before that write
    # refuses the heartbeat.
    written_at: float = 0.0
    renews: str = ""  # the id of the operation whose record is renewed


@dataclass(frozen=True, slots=True)
class Event:
    """One entry in the cluster's history: who did what, by which rule, and in which epoch."""

    actor: str
    kind: str
    text: str
    rule: int = 0
    epoch: int = 0
    operation: str = ""  # the id of the operation that it concerns
    at: float = 0.0  # Unix seconds; the store fills this in when it reads the event
    id: str = ""
    code: str = ""  # a `Code`, possibly of a later release
    values: tuple[str, ...] = ()  # the details that belong to that code, which `Code` lists
    # "MILLISECONDS-NUMBER": when its member saw it, and what tells it from all others, whether or not Redis gets it.
    key: str = ""
    losses: tuple[QueueLoss, ...] = ()  # the largest of those that it reports

    def as_json(self) -> dict[str, object]:
        """Return the fields that programs get. They name no account."""
        return {name: value for name, value in asdict(self).items() if name not in INNER_EVENT_FIELDS}

    @property
    def shown_kind(self) -> str:
        """The kind to show to the operator.

        An interrupted operation is stored as `failed`, which readers of the history take for its end.
        """
        return "interrupted" if self.code == Code.INTERRUPTED else self.kind


@dataclass(frozen=True, slots=True)
class Boot:
    """The parameters of one boot of the broker, from which its configuration is generated."""

    purpose: Purpose
    cluster_id: str | None = None
    target: str | None = None  # the member through which it joins
    committed: bool = False  # a committed cluster exists already
    adopting: bool = False  # the cluster is not adopted yet, so no setting may change accounts or replicas
    has_khepri: bool | None = None  # None for a founder or joiner, whose metadata store is chosen during the boot


@dataclass(frozen=True, slots=True)
class BrokerFacts:
    """One reading of this member's own broker. A field is None if it is unknown.

    What was provisioned (`stamp`, `covers`) is read only by a command against the broker, and not by every probe.
    """

    view: View | None = None
    stamp: str | None = None  # the stamp that the broker has stored; "" if there is none
    broker_cluster_id: str | None = None  # RabbitMQ's own id of the cluster
    covers: tuple[str, ...] = ()  # the origins that count as provisioned by `stamp` (see `differences.py`)
    is_drained: bool | None = None
    is_full: bool | None = None  # it has reached its `connection_max`; also None if it has no such limit


def event_for(action: LoggedAction, node: str) -> Event:
    """Return the history's event for an action of `node` that begins, ends or drops an operation.

    The store writes both in one step, so that neither exists without the other.
    """
    if isinstance(action, actions.StartOver):
        return Event(node, "StartOver", action.text, epoch=action.epoch, operation=action.dropped)
    if isinstance(action, actions.StartOperation):
        target_suffix = f" to {action.target}" if action.target else ""
        reason_suffix = f": {action.why}" if action.why else ""
        text = f"{action.kind} {action.subject}".strip() + target_suffix + reason_suffix
        begun = Event(action.by, "operation", text, epoch=action.epoch, operation=action.id)
        return replace(begun, code=Code.OPERATION, values=(action.kind, action.subject))
    if isinstance(action, actions.EndOperation):
        ended = action.operation
        code = Code.REPAIR if is_repair(ended) and action.outcome != "refused" else action.code
        return Event(node, action.outcome, action.text, action.rule, ended.epoch, ended.id, code=code)
    operation_id = action.operation.id if action.operation is not None else ""
    return Event(node, "done", action.reason, epoch=action.epoch, operation=operation_id)


class Counted(Enum):
    """The events that a supervisor counts for its metrics."""

    ELECTIONS = auto()  # moves of the master label
    REMOVALS = auto()  # members that it has unregistered
    REBALANCES = auto()
    REFUSALS = auto()  # operations that it has refused
    STARTS = auto()  # starts of its broker


Counts = Mapping[tuple[Counted, int], int]  # keyed by the counter and a rule's number, which is 0 except for refusals


def counted(action: actions.StoreAction) -> tuple[Counted, int] | None:
    """Return the key in `Counts` to raise once Redis has accepted this action, or None if it is not counted."""
    if isinstance(action, actions.EndOperation):
        if action.outcome == "refused":
            return Counted.REFUSALS, action.rule
        is_rebalance = action.operation.kind is OperationKind.REBALANCE and action.outcome == "done"
        return (Counted.REBALANCES, 0) if is_rebalance else None
    if isinstance(action, actions.SetMaster):
        return Counted.ELECTIONS, 0
    return (Counted.REMOVALS, 0) if isinstance(action, actions.RemoveMember) else None


@dataclass(frozen=True, slots=True)
class Moved:
    """The last move of the master label according to the history, from `was` to `to`. `at` is in Unix seconds."""

    was: str
    to: str
    at: float
    epoch: int


@dataclass(frozen=True, slots=True)
class Past:
    """A summary of the cluster's history, for the status. All ages are in seconds, and mappings are keyed by node."""

    lost_seconds: Mapping[str, float] = field(default_factory=dict)  # how long ago a member was lost
    stopped_seconds: Mapping[str, float] = field(default_factory=dict)  # how long ago it was stopped on request
    restored_seconds: Mapping[str, float] = field(default_factory=dict)  # how long ago it booted from an old copy
    # How long ago the lease was given up for lack of a majority; None if it was not, or has been taken again
    # since.
    minority_seconds: float | None = None
    moved: Moved | None = None
    failed: Mapping[str, tuple[float, str]] = field(default_factory=dict)  # age and cause of a supervisor's failure
    retrying: frozenset[str] = frozenset()  # the nodes in `failed` that have been started again since
    foundings: int = 0  # how many foundings have begun since the last commit
    founding_end: str = ""  # why the last abandoned founding ended


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The result of a supervisor's latest tick, which other threads read to serve the status and the metrics."""

    tick_at: float  # monotonic seconds
    observation: Observation
    decision: Decision  # the decision of the member's rules
    monitor: Decision | None  # the decision of the lease holder's rules, if they ran
    said: Announcement  # what it announces, whether or not Redis receives it
    registered: bool
    bugs: int = 0  # unexpected errors since the start
    counts: Counts = field(default_factory=dict)  # also since the start
    redis_seconds: Histogram = field(default_factory=Histogram)  # how long readings of Redis took
    # How long it took from a member's loss until all queues were fully replicated.
    recovery_seconds: Histogram = field(default_factory=Histogram)
    past: Past = field(default_factory=Past)
    events: tuple[Event, ...] = ()  # the newest events of the history, oldest first
    workload: WorkloadReport | None = None
    tasks: TaskHealth = field(default_factory=TaskHealth)
