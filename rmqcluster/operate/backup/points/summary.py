"""What is known about a restore point without reading its contents. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from rmqcluster.operate.backup.archive import Manifest
from rmqcluster.operate.backup.batches import SavedQueue

GAPS_MAX = 20


@dataclass(frozen=True, slots=True)
class Pin:
    """Keeps the point `number`, because it is the last one before a loss. A later point carries the pin."""

    number: int
    reason: str  # for the operator, such as "before the purge of orders"


@dataclass(frozen=True, slots=True)
class PointSummary:
    number: int  # Later points of a repository have higher numbers. Some numbers are skipped.
    manifest: Manifest  # its time, cluster, versions and task database
    counts: Mapping[str, int] = field(default_factory=dict)  # of each kind of definition in `contents.COUNTED`
    messages: int = 0
    message_bytes: int = 0
    gaps: tuple[SavedQueue, ...] = ()  # the first `GAPS_MAX` queues whose messages it lacks, the largest first
    gap_count: int = 0  # the number of all such queues
    left_out: int = 0  # the messages that they are known to have had
    other_gaps: tuple[str, ...] = ()  # whatever else it lacks, in words, such as the task database
    has_directory: bool = False
    uploaded_bytes: int = 0  # what it has added to the repository, apart from its manifest
    pins: tuple[Pin, ...] = ()  # of earlier points; each point repeats those that still hold

    @property
    def at(self) -> datetime:
        return self.manifest.at

    @property
    def cluster_id(self) -> str:
        return self.manifest.cluster_id
