"""The room that a backup leaves on a disk which it may share with a member. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from rmqcluster.cluster.core.queues.room import MOVER_MARGIN_BYTES, RESERVE

# A member's disk may be the backup's if their free space differs by less than this. A member's figure lags.
SAME_DISK_BYTES = 2**30


class DiskSpace(NamedTuple):
    node: str
    free_bytes: int
    limit_bytes: int  # the free space at which its alarm blocks all publishers
    replay_bytes: int = 0  # what its replay log takes, and gives up once the disk fills

    @property
    def spare_bytes(self) -> int:
        return self.free_bytes + self.replay_bytes - self.limit_bytes


def reserved_bytes(free_bytes: int, disks: Sequence[DiskSpace]) -> int:
    """Return the space to leave on the backup's disk, so that a member which may share it raises no alarm."""
    limits = [disk.limit_bytes for disk in _alike(free_bytes, disks)]
    return round(max(limits, default=0) * (1 + RESERVE)) + MOVER_MARGIN_BYTES


def yielding_bytes(free_bytes: int, disks: Sequence[DiskSpace]) -> int:
    """Return the space that the replay log of a member would give up, if that shares the backup's disk."""
    return min((disk.replay_bytes for disk in _alike(free_bytes, disks)), default=0)


def _alike(free_bytes: int, disks: Sequence[DiskSpace]) -> list[DiskSpace]:
    return [disk for disk in disks if abs(disk.free_bytes - free_bytes) < SAME_DISK_BYTES]
