"""What is known about a restore point without reading its contents. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.cluster.core.points import Gap


class RowCount(NamedTuple):
    """The number of rows in one section of a backup."""

    total: int
    # The rows that do not come from provisioning. They are counted separately because an emptied cluster gets the
    # provisioned rows back, and those may be the majority.
    unprovisioned: int


@dataclass(frozen=True, slots=True)
class Pin:
    """Keeps the point `number`, because it is the last one before a loss. Later points carry the pin."""

    number: int
    reason: str  # for the operator, such as "before the purge of orders"
    messages: int = 0  # how many were lost
    since_seconds: float = 0  # the `running_seconds` of the first point that carried it; the writer sets this


@dataclass(frozen=True, slots=True)
class PointSummary:
    number: int  # Later points of a repository have higher numbers. Some numbers are skipped.
    manifest: Manifest  # its time, cluster, versions and task database
    counts: Mapping[str, RowCount] = field(default_factory=dict)  # of its definitions, by section
    messages: int = 0
    message_bytes: int = 0
    gaps: tuple[Gap, ...] = ()
    has_directory: bool = False
    uploaded_bytes: int = 0  # what it has added to the repository, apart from its manifest
    running_seconds: float = 0  # its time on the clock by which points expire; see `expiry.py`
    pins: tuple[Pin, ...] = ()  # Each point repeats those that still hold, so the newest has them all.
    kept: tuple[int, ...] = ()  # earlier points that have what this one lacks; they stay while it is the newest
    previous: int | None = None  # the number of the point that it went on from, if it says so

    @property
    def at(self) -> datetime:
        return self.manifest.at

    @property
    def cluster_id(self) -> str:
        return self.manifest.cluster_id
