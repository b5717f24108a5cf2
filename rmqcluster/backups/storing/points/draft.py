"""A restore point while it is being written."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TypeVar

from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.deciding.retention import count_rows
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.model.summary import Pin, PointSummary
from rmqcluster.backups.model.tasks import HeldTasks
from rmqcluster.backups.storing.points.deltas import as_text
from rmqcluster.backups.storing.points.documents import store_document
from rmqcluster.backups.storing.points.manifests import Document, PointManifest
from rmqcluster.backups.storing.points.packs import (
    PACK_BYTES,
    Pack,
    by_pack,
    pack_of,
    packed,
    unpacked,
    worth_rewriting,
)
from rmqcluster.backups.storing.points.point import PACK_LIST, QUEUES, Point, PointContents
from rmqcluster.backups.storing.points.upload import Upload
from rmqcluster.errors import CommandFailed

K = TypeVar("K")
REWRITE_BYTES = 2 * PACK_BYTES  # what a point may read to rewrite packs, besides twice what it has stored
BLOBS_PER_PACK = 50_000


class Draft:
    """Takes blobs, and then everything else. It holds at most one pack in memory.

    A draft that is dropped, or whose `commit` has failed, needs no cleaning up: the writer's next call does that.
    """

    def __init__(self, upload: Upload, previous: Point | None, newest: PointSummary | None) -> None:
        self.number = upload.number
        self.previous = previous  # None if there is no point whose documents are intact
        self._newest = newest
        self._upload = upload
        self._packs = [pack for pack in previous.packs if not upload.is_lost(pack.stored)] if previous else []
        self._first_blob = self._next_blob = previous.stored.next_blob if previous else 0
        self._pending: dict[int, bytes] = {}
        self._pending_bytes = 0
        self._stored_bytes = 0

    def has(self, blob: Blob) -> bool:
        """Tell whether this point can refer to a blob. If not, its pack is lost, and its source must be read again."""
        return self._first_blob <= blob.number < self._next_blob or pack_of(blob, self._packs) is not None

    def held_queues(self) -> dict[QueueName, HeldQueue]:
        """Return the previous point's queues, except those of which something is lost."""
        queues = self.previous.queues if self.previous else ()
        return {queue.key: queue for queue in queues if all(map(self.has, queue.blobs))}

    def held_tasks(self) -> HeldTasks | None:
        """Return the previous point's task database, without what is lost."""
        tasks = self.previous.tasks if self.previous else None
        return None if tasks is None else tasks.without({blob for blob in tasks.blobs() if not self.has(blob)})

    def too_large(self, estimates: Mapping[K, int]) -> set[K]:
        """Return what to leave out, so that the rest fits into a local volume. `estimates` has each whole size."""
        return self._upload.too_large(estimates)

    def spare_bytes(self) -> int | None:
        """Return how much more a local volume can take for this point, or None for another destination."""
        spare_bytes = self._upload.spare_bytes()
        return None if spare_bytes is None else spare_bytes - self._pending_bytes

    def store(self, data: bytes) -> Blob:
        """Raises StorageFailed or PointTooLarge."""
        if self._pending_bytes + len(data) > PACK_BYTES or len(self._pending) >= BLOBS_PER_PACK:
            self._flush()
        blob = Blob(self._next_blob, len(data))
        self._pending[blob.number] = bytes(data)
        self._next_blob += 1
        self._pending_bytes += blob.size
        self._stored_bytes += blob.size
        return blob

    def commit(
        self, contents: PointContents, every_seconds: float, pins: Iterable[Pin] = (), kept: Collection[int] = ()
    ) -> PointSummary:
        """Complete the point. `pins` are the new ones; for `kept`, see `PointSummary`.

        Raises Damaged, PointOvertaken, PointTooLarge or StorageFailed. After the last, the point may still exist.
        """
        self._flush()
        packs = self._needed_packs(contents.blobs())
        self._upload.require_fit(sum(pack.stored.size for pack in packs))
        documents = contents.documents() | {PACK_LIST: [pack.as_json() for pack in packs]}
        stored = {name: self._store_document(name, as_text(document)) for name, document in documents.items()}
        running_seconds = expiry.running_seconds(self._newest, contents.manifest.at, every_seconds)
        summary = PointSummary(
            number=self.number,
            manifest=contents.manifest,
            counts=count_rows(contents.inventory),
            messages=sum(queue.saved.messages for queue in contents.queues),
            message_bytes=sum(queue.saved.bytes for queue in contents.queues),
            gaps=tuple(contents.gaps),
            has_directory=contents.directory is not None,
            uploaded_bytes=self._upload.uploaded_bytes,
            running_seconds=running_seconds,
            pins=expiry.carried_pins(self._newest.pins if self._newest else (), pins, running_seconds),
            kept=tuple(sorted(kept)),
            previous=self._newest.number if self._newest else None,
        )
        self._upload.publish(PointManifest(summary, stored, self._next_blob), [pack.stored for pack in packs])
        self._upload.queues[stored[QUEUES].sha256] = tuple(contents.queues)
        return summary

    def _flush(self) -> None:
        if self._pending:
            stored = self._upload.add_pack(packed(self._pending))
            self._packs.append(Pack(stored, min(self._pending), max(self._pending), self._pending_bytes))
            self._pending, self._pending_bytes = {}, 0

    def _needed_packs(self, blobs: Iterable[Blob]) -> list[Pack]:
        """Return the packs that have these blobs, after replacing some that are wasteful."""
        try:
            needed = by_pack(blobs, self._packs)
        except KeyError as error:
            raise CommandFailed(f"point {self.number} was not completed: its blob {error} is in no pack") from error
        packs = set(needed)
        for group in worth_rewriting(needed, self.number, REWRITE_BYTES + 2 * self._stored_bytes):
            if (replacement := self._rewritten({pack: needed[pack] for pack in group})) is not None:
                packs = packs - set(group) | {replacement}
        return sorted(packs, key=lambda pack: pack.first)

    def _rewritten(self, group: Mapping[Pack, Sequence[Blob]]) -> Pack | None:
        """Copy these blobs into one new pack. Return None if there is no room for it."""
        copies: dict[int, bytes] = {}
        for pack, content in zip(group, self._upload.read_packs([pack.stored for pack in group]), strict=True):
            blobs = unpacked(content)
            copies |= {blob.number: blobs[blob.number] for blob in group[pack]}
        stored = self._upload.add_pack_if_room(packed(copies))
        return None if stored is None else Pack(stored, min(copies), max(copies), sum(map(len, copies.values())))

    def _store_document(self, name: str, text: str) -> Document:
        previous = self.previous.stored.documents.get(name) if self.previous else None
        return store_document(text, previous, self._upload.read_document, self._upload.add_document)
