"""Finds the points that a local volume has set aside; see `deciding/copying.py`. It never writes.

aside/NAME/       a repository of its own
aside/NAME.since  the running clock of the volume's other points at that time. It is written first, and deleted last
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.backups.storing.points.objects import POINTS
from rmqcluster.base.parallel import in_parallel
from rmqcluster.destinations.storage import ReadableStorage, StorageFailed

ASIDE = "aside"
MARK = ".since"
_MARK_NAME = re.compile(rf"({ASIDE}/[0-9]+-[0-9]+){re.escape(MARK)}")


@dataclass(frozen=True, slots=True)
class AsideStorage:
    """One folder of a volume. See `ReadableStorage`."""

    volume: ReadableStorage
    folder: str

    def __str__(self) -> str:
        return f"{self.volume} ({self.folder})"

    def get(self, name: str) -> bytes | None:
        return self.volume.get(f"{self.folder}/{name}")

    def list(self, folder: str) -> dict[str, int]:
        sizes = self.volume.list(f"{self.folder}/{folder}")
        return {name.removeprefix(f"{self.folder}/"): size for name, size in sizes.items()}

    def close(self) -> None:
        """Do nothing, since the connection is the volume's."""


def folders(volume: ReadableStorage) -> list[str]:
    """Return the folders with points that were set aside. Raises StorageFailed."""
    return sorted(match[1] for name in volume.list(ASIDE) if (match := _MARK_NAME.fullmatch(name)))


def since(volume: ReadableStorage, folder: str) -> int | None:
    """Return the running clock at which a folder was set aside, or None if its mark is missing or damaged."""
    with suppress(ValueError):
        return int(volume.get(folder + MARK) or b"")
    return None


def manifest_names(volume: ReadableStorage) -> set[str]:
    """Return the names of the points that were set aside, which are the same on each host. Raises StorageFailed."""
    return {name for folder in folders(volume) for name in volume.list(f"{folder}/{POINTS}")}


def in_volumes(volumes: Sequence[ReadableStorage]) -> list[ReadableStorage]:
    """Return what these volumes have set aside. One that cannot be read is named when its own points are listed."""

    def of(volume: ReadableStorage) -> list[ReadableStorage]:
        with suppress(StorageFailed):
            return [AsideStorage(volume, folder) for folder in folders(volume)]
        return []

    return [storage for found in in_parallel(of, volumes) for storage in found]
