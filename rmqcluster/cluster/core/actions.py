"""A supervisor's actions, as frozen records. Rules return most, and `supervisor/agent/act.py` carries them out.

Those in `StoreAction` are writes to Redis. Most have a condition, which is checked in the same atomic step as the
write, so an action that was decided on an outdated reading does nothing. `cluster/store` has the exact conditions; the
docstrings here give the main ones. The other actions write to the history, or act on the member's disk, its process or
its broker, and through that broker on the cluster.

"Our lease" means that this instance holds the lease, with the action's `epoch`. A `reason` is text for the log and the
history.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from rmqcluster.cluster.core.model import Purpose, Stage
from rmqcluster.cluster.core.operations import Operation, OperationKind

INSPECTION = "look"  # what a member is `busy` with while it carries out `Inspect`


@dataclass(frozen=True, slots=True)
class ClaimFounding:
    """Claim the right to found the cluster.

    This requires that Redis has no cluster record and no other claim, that no node announces a disk of an existing
    cluster, and that a majority of the nodes has announced itself.
    """


@dataclass(frozen=True, slots=True)
class AbandonClaim:
    """Give up the claim to found the cluster, if this instance still holds it."""

    reason: str


@dataclass(frozen=True, slots=True)
class CommitFounding:
    """Write the cluster record, which completes the founding.

    This requires that our claim still stands, that there is no record, and that no node announces a disk of an existing
    cluster.
    """

    cluster_id: str


@dataclass(frozen=True, slots=True)
class RestoreRecord:
    """Write the cluster record on which a majority of the disks agrees, if Redis still holds what was read."""

    cluster_id: str
    epoch: int
    replaces: str | None  # the cluster id that was read in Redis; None if there was no record


@dataclass(frozen=True, slots=True)
class TakeOwnership:
    """Make this instance the owner of its node name, if the owner is still the one that was read."""

    replaces: str | None  # the instance that was read as the owner; None if there was none


@dataclass(frozen=True, slots=True)
class TakeLease:
    """Take the lease if it is free, with a new epoch that is above both the stored one and `floor`."""

    floor: int


@dataclass(frozen=True, slots=True)
class StartOver:
    """Delete all that says who is alive or may act from a Redis that has gone back to an older copy.

    This requires that the write by which that was noticed is still missing. The cluster record, the master label, a
    pause and the history stay. All members then register again, under a higher epoch.
    """

    missed: str  # the node whose write is missing
    written_at: float  # the time of that write, by Redis' clock
    epoch: int  # the highest epoch that this member has read
    text: str
    dropped: str = ""  # the id of the operation that the older copy holds


@dataclass(frozen=True, slots=True)
class ReleaseLease:
    """Give up the lease, if this instance holds it."""

    reason: str
    minority: bool = False  # it is given up for lack of a majority, which the history then records


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """Unregister a node in Redis. This requires our lease, and that the node is registered but has no heartbeat."""

    node: str
    epoch: int
    reason: str


@dataclass(frozen=True, slots=True)
class SetMaster:
    """Move the master label to `node`. This requires our lease, and that the label still names `replaces`.

    If an `operation` requested the move, it ends in the same write.
    """

    node: str
    replaces: str | None
    epoch: int
    reason: str
    operation: Operation | None = None


@dataclass(frozen=True, slots=True)
class LoadTables:
    """Check the booting broker's Mnesia tables, and load them from its own disk if that is safe.

    It is safe if a majority of the members is waiting for the tables and none has newer data; see `mnesia.py`. `missed`
    has, for each member, the members that were down when it last ran with a majority, or None if unknown.
    """

    missed: Mapping[str, frozenset[str] | None]


@dataclass(frozen=True, slots=True)
class StartOperation:
    """Write the record of a new operation, unless another is under way. With an `epoch`, this requires our lease.

    It is also refused during a roll call. Just after Redis went back to an older copy, only a `recover` is accepted.
    `Operation` explains the fields.
    """

    kind: OperationKind
    subject: str
    seconds: float
    by: str
    executor: str = ""
    epoch: int = 0
    consent: bool = False
    target: str | None = None
    why: str = ""
    id: str = ""  # chosen by the store when empty
    lost: frozenset[str] | None = None


@dataclass(frozen=True, slots=True)
class ClaimOperation:
    """Take on an operation that is meant for the lease holder, so that no later lease holder carries it out too.

    This requires that the record is still that of `operation` and names no other node as its executor, and with an
    `epoch` also our lease. The deadline counts from now.
    """

    operation: Operation
    epoch: int = 0


@dataclass(frozen=True, slots=True)
class ReadyOperation:
    """Tell the subject of a join that it may boot, if the record is still that of `operation`."""

    operation: Operation


@dataclass(frozen=True, slots=True)
class ClaimGrowth:
    """Become the `grower` of a join, so that no other member adds its replicas or ends it meanwhile.

    This requires our lease, and that the record is still that of `operation` and names no other grower.
    """

    operation: Operation
    epoch: int


@dataclass(frozen=True, slots=True)
class ReleaseGrowth:
    """Clear the `grower` of a join, if the record is still that of `operation` and names the same one."""

    operation: Operation


@dataclass(frozen=True, slots=True)
class RenewOperation:
    """Move the deadline to `seconds` from now, if the record is still that of `operation`."""

    operation: Operation
    seconds: float


@dataclass(frozen=True, slots=True)
class EndOperation:
    """Delete the record if it is still that of `operation`, and no other node has claimed it since.

    `outcome` is "done", "failed" or "refused".
    """

    operation: Operation
    outcome: str
    text: str
    rule: int = 0  # the number of the rule that ended the operation or carried it out
    code: str = ""  # identifies the outcome for programs, which must not match `text`
    if_unchanged: bool = False  # the record also stays if it was renewed since it was read


@dataclass(frozen=True, slots=True)
class ForgetName:
    """Delete a forgotten node's remaining keys from Redis. This requires our lease, and that it has no heartbeat."""

    node: str
    epoch: int


@dataclass(frozen=True, slots=True)
class OfferFounder:
    """Name the founder as master, so that others can join it. This requires our claim."""

    node: str


@dataclass(frozen=True, slots=True)
class Leave:
    """Delete this member's heartbeat and registration, and the lease, claim and master label if it holds them."""

    final: bool  # also withdraw the announcement, give up the node name, and end its own `stop` operation


@dataclass(frozen=True, slots=True)
class WriteMarker:
    """Record on this member's disk which cluster it belongs to, and at which stage it is."""

    cluster_id: str
    stage: Stage
    epoch: int
    adopting: bool = False


@dataclass(frozen=True, slots=True)
class RaiseEpoch:
    """Record on this member's disk the highest epoch that it has seen."""

    epoch: int


@dataclass(frozen=True, slots=True)
class RaiseGeneration:
    """Raise this disk's generation above what any member remembers, so that it no longer counts as an old copy."""

    generation: int


@dataclass(frozen=True, slots=True)
class GiveUpDisks:
    """Record generations for other members that their disks never had, so that each then counts as an old copy."""

    operation: Operation
    generations: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class StartBroker:
    """Write the generated configuration, and boot the broker. A joiner joins through the member `target`.

    With `fresh`, the broker starts without data. The data of an unfinished founding or join is deleted for that. A
    member's data is never deleted: if it is an old copy or damaged, it is moved aside.
    """

    purpose: Purpose
    cluster_id: str | None = None
    target: str | None = None
    epoch: int = 0
    fresh: bool = False


@dataclass(frozen=True, slots=True)
class StopBroker:
    """Send SIGTERM to the broker, which then shuts down cleanly."""

    reason: str


@dataclass(frozen=True, slots=True)
class KillBroker:
    """Send SIGKILL to the broker."""

    reason: str


@dataclass(frozen=True, slots=True)
class AbortBroker:
    """Close the broker's connections, and then kill it.

    A process that waits for its disk outlives SIGKILL, and would keep its connections open.
    """

    reason: str


@dataclass(frozen=True, slots=True)
class StepAside:
    """Remember that this member is set aside, and hand over its queue leaders if there is time for that."""

    count: int  # how often it has been set aside in quick succession, this time included
    hand_over_seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class ComeBack:
    """Remember that this member is no longer set aside."""


@dataclass(frozen=True, slots=True)
class AcceptFiles:
    """Discard the evidence that the broker's files are damaged, so that it boots with them as they are."""


@dataclass(frozen=True, slots=True)
class JoinByCommand:
    """Join `target` with `stop_app`, `join_cluster` and `start_app`, unless this broker lists another member."""

    target: str


@dataclass(frozen=True, slots=True)
class Provision:
    """Create the accounts, and apply the definitions. Our lease is checked again right before."""

    epoch: int
    cluster_id: str


@dataclass(frozen=True, slots=True)
class Inspect:
    """Inspect all queues and their replicas. This changes nothing."""


@dataclass(frozen=True, slots=True)
class InspectFounding:
    """Ask this member's founding broker which accounts, virtual hosts and queues it holds. This changes nothing."""


@dataclass(frozen=True, slots=True)
class Perform:
    """Carry out one step of an operation, as its subject or as the lease holder.

    The operation's record is read again right before, and with an `epoch` so is the lease.
    """

    operation: Operation
    epoch: int = 0  # the epoch of our lease, if this member acts as the lease holder
    part: int = 1  # the number of the step


@dataclass(frozen=True, slots=True)
class ArchiveData:
    """Move data that the operator has given up into a dated directory beside it, so that the disk is blank.

    That is the data of a forgotten member, of another cluster, or of another node name.
    """

    operation: Operation


@dataclass(frozen=True, slots=True)
class Report:
    """Write an event about a member that has no heartbeat although its broker may be running.

    The member is reported only once, until it has had a heartbeat again.
    """

    node: str
    text: str


@dataclass(frozen=True, slots=True)
class ExitProcess:
    """End the supervisor with this exit code."""

    code: int
    reason: str


# The actions that are writes to Redis, most of them with a condition.
StoreAction = (
    ClaimFounding
    | AbandonClaim
    | CommitFounding
    | RestoreRecord
    | TakeOwnership
    | TakeLease
    | StartOver
    | ReleaseLease
    | RemoveMember
    | SetMaster
    | StartOperation
    | ClaimOperation
    | RenewOperation
    | ReadyOperation
    | ClaimGrowth
    | ReleaseGrowth
    | EndOperation
    | ForgetName
    | OfferFounder
    | Leave
)
