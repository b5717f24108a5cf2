"""Puts one point's objects into the storage, and its manifest last."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TypeVar

from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.storing.points import manifests, objects
from rmqcluster.backups.storing.points.bound import Bound
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.objects import Damaged, Stored
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.parallel import in_parallel
from rmqcluster.destinations.storage import Storage, StorageFailed, StorageFull
from rmqcluster.errors import CommandFailed

K = TypeVar("K")


class PointOvertaken(CommandFailed):
    """Another writer has taken a point's number."""


@dataclass(slots=True)
class VolumeRoom:
    """A local volume's room for one point."""

    bound: Bound
    usable_bytes: int
    used_bytes: int  # by earlier points
    fixed_bytes: int  # by those that never go: the newest, and those that a restore needs
    needed_bytes: int  # only by the latter
    shrink: Callable[[int], int]  # removes earlier points until they fit into a size, and returns what they take then


@dataclass(slots=True)
class Upload:
    """Every method that writes raises StorageFailed."""

    repository: Repository
    storage: Storage
    number: int
    origin: str
    room: VolumeRoom | None
    # These three belong to the writer, and outlast this point.
    lost: set[Stored]
    copies: dict[Stored, bytes]  # the encrypted objects of the newest documents
    queues: dict[str, tuple[HeldQueue, ...]]  # those of the last point that it has written, by their document's hash
    uploaded_bytes: int = 0

    def is_lost(self, stored: Stored) -> bool:
        return stored in self.lost

    def too_large(self, estimates: Mapping[K, int]) -> set[K]:
        room = self.room
        return room.bound.too_large(estimates, room.usable_bytes - room.needed_bytes) if room else set()

    def spare_bytes(self) -> int | None:
        """Return how much more fits once earlier points have made room, or None if there is no bound."""
        return self.room.usable_bytes - self.room.fixed_bytes - self.uploaded_bytes if self.room else None

    def require_fit(self, pack_bytes: int) -> None:
        """Raise PointTooLarge if a point's packs alone take too much, as they may after the limit was lowered."""
        if self.room is not None and pack_bytes > self.room.usable_bytes:
            raise self.room.bound.exceeded(self.room.usable_bytes)

    def add_pack(self, content: bytes) -> Stored:
        """Upload a pack. On a local volume, earlier points may have to go for it. Raises PointTooLarge."""
        data = objects.sealed(self.repository.key, content)
        if self.room is not None and not self._has_room(len(data)):
            self.room.used_bytes = self.room.shrink(self.room.usable_bytes - self.uploaded_bytes - len(data))
            if not self._has_room(len(data)):
                raise self.room.bound.exceeded(self.room.usable_bytes)
        return self._put(data)

    def add_pack_if_room(self, content: bytes) -> Stored | None:
        """Upload a pack that the point can do without."""
        data = objects.sealed(self.repository.key, content)
        try:
            return self._put(data) if self._has_room(len(data)) else None
        except StorageFull:
            return None

    def add_document(self, content: bytes) -> Stored:
        data = objects.sealed(self.repository.key, content)
        stored = self._put(data)
        self.copies[stored] = data
        return stored

    def read_document(self, stored: Stored) -> bytes:
        return self.repository.reader.content(stored, self.copies)

    def read_packs(self, packs: Sequence[Stored]) -> Iterator[bytes]:
        """Yield the content of each pack. Raises Damaged, and the next point then does without that pack."""
        is_small = sum(stored.size for stored in packs) < 2**24
        try:
            yield from in_parallel(self.repository.reader.content, packs, 8 if is_small else 1)
        except Damaged as error:
            self.lost |= {stored for stored in packs if stored.name == error.name}
            raise

    def publish(self, manifest: PointManifest, packs: Sequence[Stored]) -> None:
        """Write the manifest, once all that it needs is there. Raises Damaged or PointOvertaken."""
        needed = (*packs, *manifest.objects)
        missing = self._first_missing(needed)
        if self._highest_number() >= self.number:
            raise self._overtaken()
        if missing is not None:
            raise Damaged(self.storage, missing.name, "has vanished or changed while a point was being written")
        name = objects.point_name(self.number)
        data = objects.sealed(self.repository.key, manifests.encode(manifest))
        # A request that was repeated, because its answer was lost, finds its own object.
        if not self.storage.put_if_absent(name, data) and self.storage.get(name) != data:
            raise self._overtaken()
        # The number may have been free only because another writer's point has expired meanwhile, as have our packs.
        # But that writer may also have built on this point and pinned it, so a complete one stays.
        if self._highest_number() > self.number:
            if self._first_missing(needed) is not None:
                self.storage.delete(name)
            raise self._overtaken()
        if self.storage.get(objects.LABEL) is None:  # A share was unmounted, and this went to its mount point.
            self.storage.delete(name)
            raise Damaged(self.storage, objects.LABEL, "has vanished while a point was being written")
        if self.room is not None:
            self.room.bound.note_point()

    def _first_missing(self, needed: Sequence[Stored]) -> Stored | None:
        sizes = self.repository.sizes(objects.PACKS)
        return next((stored for stored in needed if sizes.get(stored.name) != stored.size), None)

    def _highest_number(self) -> int:
        return max(map(objects.number_of, self.repository.sizes(objects.POINTS)), default=0)

    def _overtaken(self) -> PointOvertaken:
        return PointOvertaken(
            f"point {self.number} was given up, because another process is writing to {self.storage}. "
            "If that goes on, give each cluster its own destination"
        )

    def _has_room(self, size_bytes: int) -> bool:
        return self.room is None or self.room.used_bytes + self.uploaded_bytes + size_bytes <= self.room.usable_bytes

    def _put(self, data: bytes) -> Stored:
        if self.room is not None and self._highest_number() >= self.number:  # Another writer has used that room.
            raise self._overtaken()
        stored = objects.new_reference(self.number, self.origin, data)
        try:
            self.storage.put(stored.name, data)
        except StorageFailed as error:
            # A first point may take hours, and would have to begin again.
            if isinstance(error, StorageFull) or not self.uploaded_bytes:
                raise
            self.storage.put(stored.name, data)
        self.uploaded_bytes += len(data)
        return stored
