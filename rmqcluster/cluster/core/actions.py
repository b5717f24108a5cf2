"""Everything that a decision can ask for, one frozen record each. `supervisor/agent/act.py` carries them out.

Store actions carry the condition under which Redis accepts them; it is checked in the same atomic step as
the write, so an action decided on an old reading does nothing.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from rmqcluster.cluster.core.model import Purpose, Stage
from rmqcluster.cluster.core.operations import Operation, OperationKind


@dataclass(frozen=True, slots=True)
class ClaimFounding:
    """Claim the founding: only if there is no record, no claim, no announced identity, and a blank majority."""


@dataclass(frozen=True, slots=True)
class AbandonClaim:
    """Give up my claim, if it is still mine."""

    reason: str


@dataclass(frozen=True, slots=True)
class CommitFounding:
    """Write the cluster record: only if my claim stands, there is no record, and no identity is announced."""

    cluster_id: str


@dataclass(frozen=True, slots=True)
class RestoreRecord:
    """Write the record that a majority of the disks carries: only if Redis still holds what was read."""

    cluster_id: str
    epoch: int
    replaces: str | None  # the cluster id read in Redis, None when there was no record


@dataclass(frozen=True, slots=True)
class TakeOwnership:
    """Make this instance the owner of its name: only if the owner is still the one that was read."""

    replaces: str | None


@dataclass(frozen=True, slots=True)
class TakeLease:
    """Take the monitor lease: only if it is free. The new epoch is above the stored one and `floor`."""

    floor: int


@dataclass(frozen=True, slots=True)
class StartOver:
    """Drop members, lease and operation that an older copy of Redis holds: only if a write that I knew of is missing.

    Cluster record, master label, pause and history stay; all members register again, under a higher epoch.
    """

    missed: str  # whose write
    written_at: float
    epoch: int  # the highest that I read
    text: str
    dropped: str = ""  # id of the operation that the copy holds


@dataclass(frozen=True, slots=True)
class ReleaseLease:
    reason: str
    minority: bool = False


@dataclass(frozen=True, slots=True)
class RemoveMember:
    """Take a node out of `members`: only under my lease, only while it is in there without a heartbeat."""

    node: str
    epoch: int
    reason: str


@dataclass(frozen=True, slots=True)
class SetMaster:
    """Move the master label: only under my lease, only if it still names `replaces`. Success also ends `operation`."""

    node: str
    replaces: str | None
    epoch: int
    reason: str
    operation: Operation | None = None


@dataclass(frozen=True, slots=True)
class LoadTables:
    """Check my broker's Mnesia, and load its tables from its own disk if a majority waits and no member has newer data.

    `missed`: member -> whom it missed when it last ran with a majority; None unknown.
    """

    missed: Mapping[str, frozenset[str] | None]


@dataclass(frozen=True, slots=True)
class StartOperation:
    """Write the operation record: only if there is none, and, with an `epoch`, only under my lease of that epoch.

    A member that was killed continues under the existing record if it is its subject.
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
    """Begin an operation that the lease holder may carry out: from now on it is mine alone.

    Only if the record is still this one and not begun, and, with an `epoch`, only under my lease of that
    epoch. Its deadline counts from here.
    """

    operation: Operation
    epoch: int = 0


@dataclass(frozen=True, slots=True)
class ReadyOperation:
    """The subject may join: only if the record is still this one."""

    operation: Operation


@dataclass(frozen=True, slots=True)
class RenewOperation:
    """Move the deadline to so many seconds from now: only if the record is still this one."""

    operation: Operation
    seconds: float


@dataclass(frozen=True, slots=True)
class EndOperation:
    """Delete the record: only if it is still this one. `outcome` is done, failed or refused."""

    operation: Operation
    outcome: str
    text: str
    rule: int = 0  # by which it ended or was carried out
    code: str = ""  # for those who decide by it


@dataclass(frozen=True, slots=True)
class ForgetName:
    """Delete the remaining keys of a forgotten node from Redis: only under my lease, only while it has no heartbeat."""

    node: str
    epoch: int


@dataclass(frozen=True, slots=True)
class OfferFounder:
    """Name the founder as master so that others can join it: only under my claim."""

    node: str


@dataclass(frozen=True, slots=True)
class Leave:
    """Delete my own heartbeat, registration, lease and master label, each only if it is mine."""

    final: bool  # also the announcement and the ownership of the name


@dataclass(frozen=True, slots=True)
class WriteMarker:
    cluster_id: str
    stage: Stage
    epoch: int
    adopting: bool = False


@dataclass(frozen=True, slots=True)
class RaiseEpoch:
    """Remember the highest epoch seen, on disk."""

    epoch: int


@dataclass(frozen=True, slots=True)
class RaiseGeneration:
    """Raise the generation of this disk to the highest that any member remembers."""

    generation: int


@dataclass(frozen=True, slots=True)
class GiveUpDisks:
    """Remember these generations, which the members' disks never had: each then counts as an old copy."""

    operation: Operation
    generations: tuple[tuple[str, int], ...]


@dataclass(frozen=True, slots=True)
class StartBroker:
    """Write the generated configuration and boot.

    `fresh` empties a disposable disk first; a member's is never emptied, and old or damaged data is moved aside.
    """

    purpose: Purpose
    cluster_id: str | None = None
    target: str | None = None
    epoch: int = 0
    fresh: bool = False


@dataclass(frozen=True, slots=True)
class StopBroker:
    """SIGTERM: the broker shuts down cleanly."""

    reason: str


@dataclass(frozen=True, slots=True)
class KillBroker:
    reason: str


@dataclass(frozen=True, slots=True)
class AbortBroker:
    """Close the broker's connections, then kill it: a process that waits for its disk would keep them open."""

    reason: str


@dataclass(frozen=True, slots=True)
class AcceptFiles:
    """Drop the evidence against the broker's files, so that it boots with them as they are."""


@dataclass(frozen=True, slots=True)
class JoinByCommand:
    """stop_app, join_cluster, start_app against `target`: only while this broker lists no other member."""

    target: str


@dataclass(frozen=True, slots=True)
class Provision:
    """Import accounts and definitions and grow replicas: only under my lease, re-read right before."""

    epoch: int
    cluster_id: str


@dataclass(frozen=True, slots=True)
class Inspect:
    """Inspect all queues and their replicas; reads only."""


@dataclass(frozen=True, slots=True)
class InspectFounding:
    """Ask my founding broker what it holds; reads only."""


@dataclass(frozen=True, slots=True)
class Perform:
    """Carry out an operation assigned to me; record and lease are read again right before. `part` counts steps."""

    operation: Operation
    epoch: int = 0  # of my lease, when it is done for the cluster
    part: int = 1


@dataclass(frozen=True, slots=True)
class SetAside:
    """Move a forgotten member's data into a dated directory beside it, so that the disk is blank."""

    operation: Operation


@dataclass(frozen=True, slots=True)
class Report:
    """Write an event about a member that has no heartbeat though its broker may run, once until it has one again."""

    node: str
    text: str


@dataclass(frozen=True, slots=True)
class ExitProcess:
    code: int
    reason: str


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
    | EndOperation
    | ForgetName
    | OfferFounder
    | Leave
)
