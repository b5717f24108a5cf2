"""Keeps a local volume's repository within its limit, and within what its disk can spare."""

from collections.abc import Mapping
from typing import TypeVar

from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.config.table import BACKUP_LOCAL_LIMIT, BACKUP_TO
from rmqcluster.destinations.storage import Storage
from rmqcluster.errors import CommandFailed

K = TypeVar("K")
# The rest is for the next point's documents, so that a point without messages can always be written.
USABLE_SHARE = 0.9
# For this many points after one was too large, messages are admitted more cautiously.
CAUTIOUS_POINTS = 60
# Unless the operator has chosen a limit, points get this share of their disk. Undoing a purge needs twice its size.
DISK_SHARE = 0.25
# Nor do they then take more than this share of the room that the disk has for them, so they give way as a broker grows.
ROOM_SHARE = 0.5
DEFAULT_BYTES_MIN = 2 * 2**30  # Neither share lowers the default below this.


class PointTooLarge(CommandFailed):
    """A point does not fit into a local volume, even beside nothing but the previous one."""


def default_limit_bytes(disk_bytes: int) -> int:
    """Return the limit of a volume on a disk of this size."""
    return max(DEFAULT_BYTES_MIN, int(disk_bytes * DISK_SHARE))


class Bound:
    """`is_chosen` says that the operator has set the limit."""

    def __init__(self, storage: Storage, limit_bytes: int, *, is_chosen: bool = True) -> None:
        self._storage = storage
        self._is_chosen = is_chosen
        self._limit_bytes = limit_bytes
        self._admitted_bytes: int | None = None  # the estimated size of what was admitted since the last point
        self._cautious_bytes = limit_bytes
        self._cautious_points = 0

    def usable_bytes(self, sizes: Mapping[str, int]) -> int:
        """Return how much the repository may take, given the sizes of its objects. Raises StorageFailed."""
        allowed = self._limit_bytes
        if (spare_bytes := self._storage.spare_bytes()) is not None:
            room_bytes = sum(sizes.values()) + spare_bytes
            share_bytes = room_bytes if self._is_chosen else max(DEFAULT_BYTES_MIN, int(room_bytes * ROOM_SHARE))
            allowed = min(allowed, room_bytes, share_bytes)
        return int(max(allowed, 0) * USABLE_SHARE)

    def too_large(self, estimates: Mapping[K, int], usable_bytes: int) -> set[K]:
        """Return the keys to leave out, the largest first, so that the rest fits."""
        capacity = min(usable_bytes, self._cautious_bytes) if self._cautious_points else usable_bytes
        admitted_bytes = sum(estimates.values())
        left_out = set()
        for key in sorted(estimates, key=estimates.__getitem__, reverse=True):
            if admitted_bytes > capacity:
                left_out.add(key)
                admitted_bytes -= estimates[key]
        self._admitted_bytes = admitted_bytes
        return left_out

    def exceeded(self, usable_bytes: int) -> PointTooLarge:
        """Return the error for a point that has not fitted. If estimates had admitted it, the next gets half."""
        if self._admitted_bytes is not None:
            self._cautious_bytes = self._admitted_bytes // 2
            self._cautious_points = CAUTIOUS_POINTS
        return PointTooLarge(
            f"a point does not fit into the {size_in_words(usable_bytes)} that {self._storage} has for messages. "
            f"Set {BACKUP_TO.name}, or raise {BACKUP_LOCAL_LIMIT.name} and make room on that disk"
        )

    def note_point(self) -> None:
        self._admitted_bytes = None
        self._cautious_points = max(0, self._cautious_points - 1)
