"""Operations, the disruptive actions of which the cluster allows one at a time, and the table of their kinds.

An operation's *subject* is the member that it concerns. `docs/architecture.md` lists what else a new kind needs.
"""

from dataclasses import dataclass
from enum import Enum, StrEnum
from uuid import NAMESPACE_OID, uuid5

from rmqcluster.base.config.policy import Policy

# The least part of a stop's time limit that is kept for the shutdown itself, and not spent on moving leaders. Once its
# statistics have ended, an idle RabbitMQ 3.10.8 needs 1 s.
STOPPING_TAKES_SECONDS = 3.0
CATCH_UP_SECONDS = 60.0  # how long a forget waits for replicas on running members to catch up before it is refused
FORGET_SECONDS = 310.0 + CATCH_UP_SECONDS  # the last attempt may begin up to 10 s after that wait
GROW_SECONDS = 600.0
COMMAND_SECONDS = 300.0
RELOCATE_SECONDS = 300.0  # how long one operation moves replicas; the next one continues its work
UNFINISHED = "more replicas have to move than one operation has time for"
# The codes of refusals that waiting does not resolve: of a drain, and of a switch to a new cookie.
TOO_FEW_REPLICAS = "too-few-replicas"
FEDERATION_AT_RISK = "federation-at-risk"
NO_KEYRING = "no-keyring"
# The reason for refusing an operation whose record may be an old one (`evidence.operation_read_late`).
LATE = "it was requested long before it was read here and may have been carried out: repeat it if it is still wanted"


class OperationKind(StrEnum):
    """The kinds of operation. `KINDS` describes each. The values are stored and announced."""

    JOIN = "join"
    REPLACE = "replace"  # a member whose disk is gone: forget the old member, join the new one, grow its replicas
    REJOIN = "rejoin"  # a forgotten member moves its old data aside and joins as a new one
    FORGET = "forget"
    GROW = "grow"
    REBALANCE = "rebalance"
    PRUNE = "prune"  # removes what was provisioned and is no longer configured
    APPLY = "apply"  # applies definitions that a command has handed to the brokers; `why` identifies them
    STOP = "stop"
    DRAIN = "drain"
    REVIVE = "revive"
    FAILOVER = "failover"
    RECOVER = "recover"
    ACCEPT = "accept"  # a member boots with an old copy of its disk, or with damaged files
    RETIRE = "retire"  # a running member hands its replicas over and leaves for good
    SPREAD = "spread"  # replicas are spread evenly over the members, then the leaders
    ADOPT = "adopt"  # a cluster that rmqcluster did not found may be changed from now on
    CONVERT = "convert"  # queues get another type or other arguments, and keep their messages
    MIGRATE = "migrate"  # a migration begins or ends; the forwarding in between is not an operation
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
    """The record in Redis of the operation under way, which both requests it and locks out all others.

    The record outlives whoever wrote it, so that nothing else begins while a timed-out command may still be running
    (promise S5 in `docs/promises.md`). Members renew it while the operation advances (`renewal.py`). Each renewal also
    moves its deadline, at which Redis drops it even if nobody can tell what its owner is doing.
    """

    id: str
    kind: OperationKind
    subject: str  # the node that it concerns; "" for the whole cluster
    # The node whose supervisor carries it out. For an operation of the lease holder, it is "" until one has
    # claimed it.
    executor: str
    by: str  # who requested it, as text
    epoch: int
    since: float  # Unix seconds, by Redis' clock
    seconds: float  # the time from `since` to the deadline
    consent: bool = False  # the operator accepted the loss of data, or that a drain stops the broker
    target: str | None = None  # the new master of a failover
    why: str = ""  # the lease holder's reason for beginning it, or what a command's operation works on
    ready: bool = False  # for a join: nothing lists an earlier member of that name any more, so the subject may boot
    # For a recover or an accept, the members whose disks the operator has given up. For a retire, all members that
    # leave.
    lost: frozenset[str] | None = None
    grower: str = ""  # for a join: the member whose command may be adding the subject's replicas
    renewals: int = 0


@dataclass(frozen=True, slots=True)
class OperationWatch:
    """What one member has seen of the current operation over time. Times are monotonic seconds."""

    record: Operation  # as it was last read
    renewed_at: float  # when it was last seen to change
    advanced_at: float  # when the operation last made progress
    milestones: frozenset[str] = frozenset()  # the stages that it has reached
    beats: frozenset[tuple[str, int]] = frozenset()  # each instance, and the number of its heartbeat at `renewed_at`
    expires_at: float = 0.0


class By(Enum):
    """Who carries out an operation."""

    SUBJECT = "its subject's supervisor, whatever its broker does"
    SERVING = "its subject's supervisor, on a broker that serves"
    MONITOR = "the lease holder"
    COMMAND = "the command that requested it, which renews its record"


@dataclass(frozen=True, slots=True)
class Kind:
    """The properties of one kind of operation: a row of `KINDS`.

    `seconds` sets a new record's deadline. It is the sum of the worst cases of the broker's commands. For the kinds
    that a command carries out, it is short.
    """

    by: By
    words: str  # how `status` describes it
    seconds: float = COMMAND_SECONDS
    joins: bool = False  # it ends when the subject is a registered member and has its replicas
    destructive: bool = False  # it cannot be undone, so it is never begun because something is unknown
    repairs: bool = False  # it has a row in `repairs.py`: its tries are counted, and its end is notified

    @property
    def by_subject(self) -> bool:
        """Whether anybody but the lease holder carries it out. That includes a command."""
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


def stop_preparation_seconds(policy: Policy) -> float:
    """Return how long a member may spend on moving its leaders before a stop. A full broker needs the rest to exit."""
    return policy.stop_seconds - max(STOPPING_TAKES_SECONDS, policy.stop_seconds / 3)


def deadline_seconds(kind: OperationKind, policy: Policy) -> float:
    """Return the time until a new record's deadline, which allows for a joiner's boot or a member's shutdown."""
    row = KINDS[kind]
    boot_seconds = policy.slow_boot_seconds + 20.0 if row.joins else 0.0
    return row.seconds + boot_seconds + (policy.stop_seconds if kind is OperationKind.STOP else 0.0)


def renewal_seconds(kind: OperationKind, policy: Policy) -> float:
    """Return the time from a renewal to the record's deadline, which outlasts any single command."""
    return min(COMMAND_SECONDS, deadline_seconds(kind, policy))


def patience_seconds(kind: OperationKind, policy: Policy) -> float:
    """Return how long an operation is continued without progress. Nothing else could help where `recover` runs."""
    return deadline_seconds(kind, policy) if kind is OperationKind.RECOVER else COMMAND_SECONDS


def executor_of(kind: OperationKind, subject: str) -> str:
    """Return the `executor` for a new record: the subject, or "" if the lease holder carries the operation out."""
    return subject if KINDS[kind].by_subject else ""


def recovered_id(operation: Operation) -> str:
    """Return the new cluster id under which a member continues alone after this `recover`.

    It is derived from the operation's id, so a repeated attempt gets the same one.
    """
    return uuid5(NAMESPACE_OID, operation.id).hex


def step(operation: Operation, part: int) -> str:
    """Return the key under which `Observation.handled` records step number `part` of an operation."""
    return operation.id if part == 1 else f"{operation.id}/{part}"


def is_repair(operation: Operation) -> bool:
    """Tell whether the lease holder began this operation to heal a fault, in which case its end is notified.

    Those are the kinds marked `repairs`, and a `replace` that the operator did not request.
    """
    is_unasked = operation.kind is OperationKind.REPLACE and not operation.consent and bool(operation.why)
    return is_unasked or KINDS[operation.kind].repairs


def is_automatic(operation: Operation) -> bool:
    """Tell whether a supervisor requested this operation, and so would request it again at once after a refusal.

    A join or a stop is requested by its subject. The lease holder's own requests are recognised by their `why`, which
    it always sets. Of the operator's requests that a supervisor carries out, only an `apply` has one.
    """
    if operation.kind is OperationKind.APPLY:
        return False
    return operation.kind in (OperationKind.JOIN, OperationKind.STOP) or bool(operation.why)


def is_upkeep(operation: Operation) -> bool:
    """Tell whether this is routine work that the lease holder began by itself: a rebalance, a grow or a repair.

    A replacement is not, because it takes long and changes the members.
    """
    kind = KINDS[operation.kind]
    return kind.by is By.MONITOR and not kind.joins and is_automatic(operation)


def in_words(operation: Operation) -> str:
    """Describe an operation, as in "replace rabbit@b (by operator ann@host)"."""
    request = f"{operation.kind} {operation.subject}".strip()
    return f"{request} (by {operation.by})"
