"""Operations: the one disruptive act that the cluster allows at a time, and a row for each kind of them.

What else a kind takes, and where, is in `docs/adding-an-operation.md`.
"""

from dataclasses import dataclass
from enum import Enum, StrEnum
from uuid import NAMESPACE_OID, uuid5

from rmqcluster.base.config.policy import Policy

STOPPING_TAKES_SECONDS = 3.0  # of the stop budget: once its statistics have ended, RabbitMQ 3.10.8 needs 1 s when idle
CATCH_UP_SECONDS = 60.0  # how long a forget waits for replicas on running members before it is refused
FORGET_SECONDS = 310.0 + CATCH_UP_SECONDS  # its last attempt begins up to 10 s after them
GROW_SECONDS = 600.0
COMMAND_SECONDS = 300.0
RELOCATE_SECONDS = 300.0  # how long one operation moves replicas; the next one continues
UNFINISHED = "more replicas have to move than one operation has time for"
# Codes of refusals that no waiting helps: of a drain, and of a switch of the cookie.
TOO_FEW_REPLICAS, NO_KEYRING = "too-few-replicas", "no-keyring"
LATE = "it was requested long before it was read here and may have been carried out: repeat it if it is still wanted"


class OperationKind(StrEnum):
    JOIN = "join"
    REPLACE = "replace"  # a member whose disk is gone: forget the old member, join the new one, grow its replicas
    REJOIN = "rejoin"  # a forgotten member moves its old data aside and joins as a new one
    FORGET = "forget"
    GROW = "grow"
    REBALANCE = "rebalance"
    PRUNE = "prune"  # what was provisioned and is no longer configured
    APPLY = "apply"  # definitions that a command has handed to the brokers; `why` identifies them
    STOP = "stop"
    DRAIN = "drain"
    REVIVE = "revive"
    FAILOVER = "failover"
    RECOVER = "recover"
    ACCEPT = "accept"  # an old copy of a disk is accepted: the newer one is gone for good
    RETIRE = "retire"  # a running member hands its replicas over and leaves for good
    SPREAD = "spread"  # replicas are spread evenly over the members, then the leaders
    ADOPT = "adopt"  # a cluster that rmqcluster did not found may be changed from now on
    CONVERT = "convert"  # queues get another type or other arguments, and keep their messages
    MIGRATE = "migrate"  # a migration begins or ends; forwarding in between is no operation
    REPAIR_STREAMS = "repair-streams"
    RESTART_LISTENERS = "restart-listeners"
    RESTART_REPLICAS = "restart-replicas"
    RESTART_VHOSTS = "restart-vhosts"
    RESTART_SHOVELS = "restart-shovels"
    RESTART_FEDERATION = "restart-federation"
    REBUILD_REPLICA = "rebuild-replica"
    RESTART_BROKER = "restart-broker"


@dataclass(frozen=True, slots=True)
class Operation:
    """The one disruptive act of the cluster: lock and request in one record, which outlives its writer (S5).

    It ends when it is done, or at its deadline, which is the worst case of the commands behind it.
    """

    id: str
    kind: OperationKind
    subject: str  # node name; "" for the whole cluster
    executor: str  # node whose supervisor carries it out; "" for the lease holder
    by: str  # who requested it, as text
    epoch: int
    since: float  # Unix seconds, by the clock of Redis
    seconds: float  # from `since` to the deadline
    consent: bool = False  # the operator accepted the loss of data
    target: str | None = None  # the new master of a failover
    why: str = ""
    ready: bool = False  # for a join: nothing lists the subject's old self any more, so it may boot
    lost: frozenset[str] | None = None  # for a recover or an accept: the members whose disks the operator gave up;
    # for a retire: all members that leave


class By(Enum):
    """The executor of an operation."""

    SUBJECT = "its subject's supervisor, whatever its broker does"
    SERVING = "its subject's supervisor, on a broker that serves"
    MONITOR = "the lease holder"
    COMMAND = "the command that requested it, which renews its record"


@dataclass(frozen=True, slots=True)
class Kind:
    """One row.

    `seconds` is the sum of the worst cases of the broker commands behind it, since many of them ignore `--timeout`.
    With what `deadline_seconds` adds it is the deadline: when that has passed, nothing of it runs any more.
    """

    by: By
    words: str
    seconds: float = COMMAND_SECONDS
    joins: bool = False  # ends when the subject is a registered member and its replicas are there
    destructive: bool = False  # cannot be undone: never done because something is unknown
    repairs: bool = False  # has a row in `core.repairs`: its tries are counted, and its end is notified

    @property
    def by_subject(self) -> bool:
        """Not by the lease holder."""
        return self.by is not By.MONITOR


KINDS = {
    OperationKind.JOIN: Kind(By.SUBJECT, "a blank node joins", joins=True),
    OperationKind.REPLACE: Kind(
        By.MONITOR,
        "a member whose disk is gone is replaced",
        FORGET_SECONDS + COMMAND_SECONDS,
        joins=True,
        destructive=True,
    ),
    OperationKind.REJOIN: Kind(By.SUBJECT, "a forgotten member joins again", joins=True, destructive=True),
    OperationKind.FORGET: Kind(By.MONITOR, "a node is removed from the cluster", FORGET_SECONDS, destructive=True),
    OperationKind.GROW: Kind(By.MONITOR, "replicas are added", GROW_SECONDS),
    OperationKind.REBALANCE: Kind(By.MONITOR, "queue leaders are rebalanced"),
    OperationKind.PRUNE: Kind(By.MONITOR, "what is no longer configured is removed"),
    OperationKind.APPLY: Kind(By.MONITOR, "definitions are applied", GROW_SECONDS),
    OperationKind.STOP: Kind(By.SUBJECT, "a member stops", 12.0),
    OperationKind.DRAIN: Kind(By.SERVING, "a member goes into maintenance"),
    OperationKind.REVIVE: Kind(By.SERVING, "a member comes back from maintenance"),
    OperationKind.FAILOVER: Kind(By.MONITOR, "the master label moves"),
    OperationKind.RECOVER: Kind(
        By.SUBJECT, "a member continues alone after the majority was lost", 2 * GROW_SECONDS, destructive=True
    ),
    OperationKind.ACCEPT: Kind(By.SUBJECT, "an old or damaged disk is accepted", destructive=True),
    OperationKind.RETIRE: Kind(By.SERVING, "a member leaves for good", 3 * RELOCATE_SECONDS, destructive=True),
    OperationKind.SPREAD: Kind(By.MONITOR, "replicas are spread over the members", 2 * RELOCATE_SECONDS),
    OperationKind.ADOPT: Kind(By.MONITOR, "the cluster is adopted", 60.0),
    OperationKind.CONVERT: Kind(By.COMMAND, "queues are converted; clients of their vhost wait", 20.0),
    OperationKind.MIGRATE: Kind(By.COMMAND, "a migration from another broker begins or ends", 20.0),
    OperationKind.RESTART_BROKER: Kind(By.COMMAND, "a broker that hangs is ended", 20.0),
    OperationKind.REPAIR_STREAMS: Kind(By.MONITOR, "the stream coordinator gets another leader", repairs=True),
    OperationKind.RESTART_LISTENERS: Kind(By.MONITOR, "listeners that have died are started", repairs=True),
    OperationKind.RESTART_REPLICAS: Kind(By.MONITOR, "replicas that have stopped are started", repairs=True),
    OperationKind.RESTART_VHOSTS: Kind(By.MONITOR, "vhosts that are down are started", repairs=True),
    OperationKind.RESTART_SHOVELS: Kind(By.MONITOR, "a shovel plugin that has stopped is started", repairs=True),
    OperationKind.RESTART_FEDERATION: Kind(By.MONITOR, "a federation plugin that has stopped is started", repairs=True),
    OperationKind.REBUILD_REPLICA: Kind(
        By.MONITOR, "a crashing or damaged replica is rebuilt from the others", destructive=True, repairs=True
    ),
}
JOINS = frozenset(kind for kind, row in KINDS.items() if row.joins)
ON_A_SERVING_BROKER = frozenset(kind for kind, row in KINDS.items() if row.by is By.SERVING)


def deadline_seconds(kind: OperationKind, policy: Policy) -> float:
    """How long an operation of this kind may take at most."""
    row = KINDS[kind]
    joining = policy.slow_boot_seconds + 20.0 if row.joins else 0.0
    return row.seconds + joining + (policy.stop_seconds if kind is OperationKind.STOP else 0.0)


def executor_of(kind: OperationKind, subject: str) -> str:
    """The `executor` that the record names."""
    return subject if KINDS[kind].by_subject else ""


def recovered_id(operation: Operation) -> str:
    """The id of the cluster that a member continues alone; the same for the same request."""
    return uuid5(NAMESPACE_OID, operation.id).hex


def step(operation: Operation, part: int) -> str:
    """What `Observation.handled` remembers of one step of an operation; the first step is the operation's id."""
    return operation.id if part == 1 else f"{operation.id}/{part}"


def is_repair(operation: Operation) -> bool:
    """Has the monitor begun it to heal a fault? Then its end is notified."""
    is_unasked = operation.kind is OperationKind.REPLACE and not operation.consent and bool(operation.why)
    return is_unasked or KINDS[operation.kind].repairs


def is_automatic(operation: Operation) -> bool:
    """Has a supervisor requested it, which would do so again at once? The monitor always records why."""
    return operation.kind in (OperationKind.JOIN, OperationKind.STOP) or bool(operation.why)


def in_words(operation: Operation) -> str:
    """`replace rabbit@b (by operator ann@host)`."""
    what = f"{operation.kind} {operation.subject}".strip()
    return f"{what} (by {operation.by})"
