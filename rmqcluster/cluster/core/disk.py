"""Records that describe a member's data volume: what it holds, and how healthy it is.

Most callers import them through `model.py`. A *probe* is a small synced write with which the supervisor tests the
volume.
"""

from dataclasses import dataclass
from enum import StrEnum

HANG_SECONDS = 10.0  # a disk hangs if one probe takes this long
SLOW_SECONDS = 0.5  # a disk is slow if several probes in a row take this long
SUSPECT_DAYS = 7  # damage within this time after a rebuild for damage points to faulty hardware


class Stage(StrEnum):
    """How far a volume has come towards membership. The marker gets a stage before the step that it names begins."""

    FOUNDING = "founding"  # it has claimed a founding that is not committed, so its data may be discarded
    JOINING = "joining"  # it was told to join, and is a member only once that is confirmed
    MEMBER = "member"  # it is a confirmed member of a committed cluster, and is never emptied


class DiskKind(StrEnum):
    """What a volume holds, as `Disk.kind` concludes it from the marker and the broker's data."""

    BLANK = "blank"  # nothing of value, or an aborted founding or join without broker data
    UNCOMMITTED = "uncommitted"  # broker data of a founding or join that was never confirmed
    DATA = "data"  # a member's data
    UNMARKED = "unmarked"  # broker data that rmqcluster did not create; it is adopted, and never reset
    AMNESIC = "amnesic"  # a member's volume whose broker data is gone, or any whose data `is_given_up`
    RENAMED = "renamed"  # nothing of this node name, but the data or the member's marker of another name


CLUSTER_DATA = (DiskKind.DATA, DiskKind.UNMARKED)  # the kinds of disk that have a cluster's data


class DiskState(StrEnum):
    """How a volume responds to probes. The values are announced."""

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


TOLERATED_STATES = (DiskState.OK, DiskState.SLOW, DiskState.UNKNOWN)  # the states in which a broker may run


@dataclass(frozen=True, slots=True)
class DiskHealth:
    """What the probes of a volume have shown."""

    state: str  # a `DiskState`, or a value that only a later release knows
    path: str
    error: str = ""
    shortage: str | None = None  # a `Shortage`, if that is why the state is unknown

    @property
    def is_unusable(self) -> bool:
        """Whether the disk hangs or fails. A state that only a later release knows counts as unusable too."""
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
    """The result of checking the broker's files before a boot.

    `has_room` and `was_rebuilt_lately` decide whether the member may be rebuilt from the others. They are read only if
    a rebuild may follow, and are None otherwise.
    """

    loss: str = ""  # which file no longer has what was synced to it; "" if none
    has_room: bool | None = None  # a second copy of the data would fit on the volume
    was_rebuilt_lately: bool | None = None  # damaged data was moved aside within the last `SUSPECT_DAYS`


@dataclass(frozen=True, slots=True)
class Damage:
    """The finding that a member's files are damaged. Without an `obstacle`, it is rebuilt from the other members."""

    evidence: str
    obstacle: str = ""  # why the member does not offer itself for a rebuild
    remedy: str = ""  # how to remove that obstacle, if no rebuild can succeed until then


@dataclass(frozen=True, slots=True)
class Marker:
    """The contents of `marker.json`, rmqcluster's own record on the data volume.

    It is written atomically, before the step that its `stage` names. It also keeps what the member has to know about
    its peers while Redis is unreachable or empty.
    """

    cluster_id: str
    stage: Stage
    epoch: int
    host: str | None = None
    members: tuple[str, ...] = ()  # the members that this node's broker last listed
    peers: tuple[tuple[str, str], ...] = ()  # each node's name and the last known address of its management API
    hosts: tuple[tuple[str, str], ...] = ()  # each node's name and the id of the host that last had its good disk
    missed: tuple[str, ...] | None = None  # the members that were down when the broker last ran with a majority
    generations: tuple[tuple[str, int], ...] = ()  # each node's name and the highest generation heard of its disk
    supervisors: tuple[tuple[str, str], ...] = ()  # each node's name and its supervisor's last known HTTP address
    version: str | None = None  # the RabbitMQ version that last finished a boot on this disk
    adopting: bool = False  # rmqcluster did not found the cluster, and the operator has not agreed to its adoption
    damage: str = ""  # the damage on which boots have kept failing, until one succeeds


@dataclass(frozen=True, slots=True)
class Disk:
    """What is on this member's volume."""

    has_data: bool  # the broker has data here under this node name
    marker: Marker | None = None
    epoch_high: int = 0  # the highest epoch that this volume has ever recorded
    generation: int | None = None  # see `generations.py`; None if no counter has been written yet
    went_back: bool = False  # it is an old copy: another disk remembers a higher generation for it
    others: tuple[str, ...] = ()  # the node names that the volume belongs to, if it holds nothing of this node
    flags: frozenset[str] | None = None  # RabbitMQ's enabled feature flags; None if unknown
    damage: Damage | None = None

    @property
    def is_given_up(self) -> bool:
        """Whether the data counts as lost although it is there. It is moved aside when the node joins again.

        That is so for an old copy, and for damaged data if there is no obstacle to rebuilding it.
        """
        return self.went_back or (self.damage is not None and not self.damage.obstacle)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether its marker is that of a founding or a join, from before the node became a member."""
        return self.marker is not None and self.marker.stage is not Stage.MEMBER

    @property
    def kind(self) -> DiskKind:
        if self.is_given_up:
            return DiskKind.AMNESIC
        is_member = self.marker is not None and self.marker.stage is Stage.MEMBER
        if self.has_data:
            if self.marker is None:
                return DiskKind.UNMARKED
            return DiskKind.DATA if is_member else DiskKind.UNCOMMITTED
        if self.others:
            return DiskKind.RENAMED
        return DiskKind.AMNESIC if is_member else DiskKind.BLANK

    @property
    def adopting(self) -> bool:
        """Whether the data belongs to a cluster that is not adopted yet. All data without a marker counts as such."""
        return self.marker.adopting if self.marker else self.has_data

    @property
    def cluster_id(self) -> str | None:
        return self.marker.cluster_id if self.marker else None


@dataclass(frozen=True, slots=True)
class DiskReport:
    """What a supervisor says about its disk when a peer asks it directly, as peers do while Redis is unreachable."""

    cluster_id: str | None = None
    generation: int | None = None
    generations: tuple[tuple[str, int], ...] = ()  # the highest generation that it has recorded for each node
