"""What a data volume holds. These records are part of the model, which exports them."""

from dataclasses import dataclass
from enum import StrEnum

HANG_SECONDS = 10.0  # of one probe
SLOW_SECONDS = 0.5  # of several probes in a row
SUSPECT_DAYS = 7  # after a rebuild for damage, during which new damage points to the hardware


class Stage(StrEnum):
    """How far the data on a volume has come; written to the marker before the step it names."""

    FOUNDING = "founding"  # claimed a founding that is not committed: disposable
    JOINING = "joining"  # told to join; a member only once proven
    MEMBER = "member"  # proven member of a committed cluster: never emptied


class DiskKind(StrEnum):
    """What a volume holds."""

    BLANK = "blank"  # nothing of value, or an aborted founding or join without broker data
    UNCOMMITTED = "uncommitted"  # broker data of a founding or join that was never proven
    DATA = "data"  # a member's data
    UNMARKED = "unmarked"  # broker data that we did not make: adopt, never reset
    AMNESIC = "amnesic"  # the marker says member, the broker data is gone, an old copy, or damaged
    RENAMED = "renamed"  # nothing of this node name, but data or a member's marker of another one


class DiskState(StrEnum):
    """How a volume takes synced writes. The values are announced."""

    OK = "ok"
    SLOW = "slow"
    HANGING = "hanging"
    FAILED = "failed"
    UNKNOWN = "unknown"  # the probe was refused, for a reason that says nothing about the device


class Shortage(StrEnum):
    """What a volume lacks for a new file. The values are announced."""

    SPACE = "space"
    INODES = "inodes"
    QUOTA = "quota"


TOLERATED_STATES = (DiskState.OK, DiskState.SLOW, DiskState.UNKNOWN)  # in which a broker may run


@dataclass(frozen=True, slots=True)
class DiskHealth:
    """What the probes of a volume have shown."""

    state: str  # a `DiskState`, possibly of a later release
    path: str
    error: str = ""
    shortage: str | None = None  # a `Shortage`, if that is why the state is unknown

    @property
    def is_unusable(self) -> bool:
        return self.state not in TOLERATED_STATES

    def __str__(self) -> str:
        if self.shortage:
            return f"the disk of {self.path} has {self.error}"
        symptoms: dict[str, str] = {
            DiskState.SLOW: f"is slow: each synced write takes over {SLOW_SECONDS:g} s",
            DiskState.HANGING: f"hangs: a write has waited for over {HANG_SECONDS:g} s",
            DiskState.FAILED: f"fails: {self.error or 'writes return errors'}",
            DiskState.UNKNOWN: f"refuses a test write: {self.error}",
        }
        return f"the disk of {self.path} {symptoms.get(self.state, f'is {self.state}')}"


@dataclass(frozen=True, slots=True)
class FileCheck:
    """What the check before a boot has found. What a rebuild depends on is read only if one may follow."""

    loss: str = ""  # which file no longer has what was synced to it
    has_room: bool | None = None
    was_rebuilt_lately: bool | None = None


@dataclass(frozen=True, slots=True)
class Damage:
    evidence: str
    obstacle: str = ""  # why the member does not offer itself for a rebuild
    remedy: str = ""  # what removes that obstacle, if a rebuild cannot succeed before


@dataclass(frozen=True, slots=True)
class Marker:
    """Our record on the data volume (written atomically, before the step it names)."""

    cluster_id: str
    stage: Stage
    epoch: int
    host: str | None = None
    members: tuple[str, ...] = ()  # whom this node's broker last listed
    peers: tuple[tuple[str, str], ...] = ()  # (node name, management address) last known, for use without Redis
    hosts: tuple[tuple[str, str], ...] = ()  # (node name, host id) where each member's good disk was last seen
    missed: tuple[str, ...] | None = None  # members that did not run when its broker last ran with a majority
    generations: tuple[tuple[str, int], ...] = ()  # (node name, the highest generation heard of its disk)
    supervisors: tuple[tuple[str, str], ...] = ()  # (node name, address of its HTTP) last known, like `peers`
    version: str | None = None  # of the RabbitMQ that last finished a boot on this disk
    adopting: bool = False  # rmqcluster did not found the cluster, and the operator has not agreed to its adoption


@dataclass(frozen=True, slots=True)
class Disk:
    """What is on this member's volume. `epoch_high` is the highest epoch this volume ever saw.

    `generation` counts the boots and the seconds of the broker; None: no counter was written yet.
    """

    has_data: bool
    marker: Marker | None = None
    epoch_high: int = 0
    generation: int | None = None
    went_back: bool = False  # another disk remembers this one newer: it is an old copy
    others: tuple[str, ...] = ()  # node names that this volume belongs to, when it holds nothing of mine
    flags: frozenset[str] | None = None  # RabbitMQ's enabled feature flags; None unknown
    damage: Damage | None = None

    @property
    def is_given_up(self) -> bool:
        """Does its data count as lost, although it is there? It is moved aside when the node joins again."""
        return self.went_back or (self.damage is not None and not self.damage.obstacle)

    @property
    def kind(self) -> DiskKind:
        if self.is_given_up:
            return DiskKind.AMNESIC
        proven = self.marker is not None and self.marker.stage is Stage.MEMBER
        if self.has_data:
            if self.marker is None:
                return DiskKind.UNMARKED
            return DiskKind.DATA if proven else DiskKind.UNCOMMITTED
        if self.others:
            return DiskKind.RENAMED
        return DiskKind.AMNESIC if proven else DiskKind.BLANK

    @property
    def adopting(self) -> bool:
        """Is it data of a cluster that may not be changed yet?"""
        return self.marker.adopting if self.marker else self.has_data

    @property
    def cluster_id(self) -> str | None:
        return self.marker.cluster_id if self.marker else None


@dataclass(frozen=True, slots=True)
class DiskReport:
    """What a supervisor reports about its disk, for peers without Redis."""

    cluster_id: str | None = None
    generation: int | None = None
    generations: tuple[tuple[str, int], ...] = ()
