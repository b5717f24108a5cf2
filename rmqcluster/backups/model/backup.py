"""What a restore reads: a backup file (`archive.Archive`) or a restore point (`points.point.Point`)."""

from collections.abc import Collection, Iterator
from typing import Protocol

from rmqcluster.backups.model.batches import Batch, SavedQueue
from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.model.manifest import Manifest


class Backup(Protocol):
    @property
    def manifest(self) -> Manifest: ...

    @property
    def contents(self) -> Inventory: ...

    @property
    def saved_queues(self) -> tuple[SavedQueue, ...] | None:
        """The index of its messages, or None if it was taken without them."""

    @property
    def directory(self) -> bytes | None:
        """The cluster's sealed directory, or None if it has none."""

    @property
    def checksum(self) -> str:
        """Tells it from every other backup, so that an interrupted restore continues only from the same one."""

    def exists(self) -> bool:
        """Tell whether it has not been removed since it was opened. Raises CommandFailed."""

    def batches(self, queues: Collection[int] | None = None) -> Iterator[Batch]:
        """Yield the batches of all queues, or of those with these numbers, always in the same order.

        Raises CommandFailed if one cannot be read.
        """

    def count_messages(self) -> list[int]:
        """Return each saved queue's number of messages, having checked those that need no download.

        Raises UnusableBackup.
        """

    def dump(self) -> Iterator[bytes]:
        """Yield the SQL dump of the task database in chunks. Raises CommandFailed if it cannot be read."""
