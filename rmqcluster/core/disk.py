"""What a data volume holds. These records are part of the model, which exports them."""

from dataclasses import dataclass
from enum import StrEnum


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
    AMNESIC = "amnesic"  # the marker says member, the broker data is gone, or is an old copy
    RENAMED = "renamed"  # nothing of this node name, but data or a member's marker of another one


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

    @property
    def kind(self) -> DiskKind:
        if self.went_back:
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
