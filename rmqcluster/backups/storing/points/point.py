"""A restore point: what goes into one, and how a restore reads it."""

import base64
import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

from rmqcluster.backups.model import held
from rmqcluster.backups.model.batches import Batch, SavedQueue, parse_index
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.contents import Inventory, QueueName, parse_contents
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.tasks import HeldTasks
from rmqcluster.backups.storing.points import manifests
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.object_reader import ObjectReader
from rmqcluster.backups.storing.points.objects import Stored, point_name, unsealed
from rmqcluster.backups.storing.points.packs import PACK_BYTES, Pack, by_pack, pack_of, unpacked
from rmqcluster.base.parallel import PARALLEL_CALLS
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.points import Gap
from rmqcluster.deploy.backups.keys import Undecryptable
from rmqcluster.errors import CommandFailed

T = TypeVar("T")
# The names of a point's documents.
DEFINITIONS = "definitions"
INDEX = "index"  # repeats a small part of QUEUES, which is all that a list of points needs
QUEUES = "queues"
TASKS = "tasks"
DIRECTORY = "directory"
PACK_LIST = "packs"
LOSSES = "losses"  # A point lacks it if an earlier release has made it, or no detector of losses has answered.
READ_AHEAD_BYTES = 2 * PACK_BYTES


@dataclass(frozen=True, slots=True)
class PointContents:
    """Everything that goes into a new point."""

    manifest: Manifest
    inventory: Inventory
    queues: Sequence[HeldQueue] = ()  # also those whose messages it lacks
    tasks: HeldTasks | None = None
    directory: bytes | None = None  # sealed
    gaps: Sequence[Gap] = ()
    loss_record: LossRecord | None = None

    def blobs(self) -> list[Blob]:
        return [blob for queue in self.queues for blob in queue.blobs] + (self.tasks.blobs() if self.tasks else [])

    def documents(self) -> dict[str, Any]:
        """Return every document except the list of packs."""
        rows = [queue.as_json() for queue in self.queues]
        losses = {} if self.loss_record is None else {LOSSES: self.loss_record.as_json()}
        return losses | {
            DEFINITIONS: {"definitions": self.inventory.definitions, "queues": self.inventory.queue_rows()},
            INDEX: [row["saved"] for row in rows],
            QUEUES: rows,
            TASKS: None if self.tasks is None else [self.tasks.head(), self.tasks.stretches],
            DIRECTORY: None if self.directory is None else base64.b64encode(self.directory).decode(),
        }


class Point:
    """An open restore point, which is a `Backup`. Its documents are parsed when they are first used.

    Whatever reads it raises CommandFailed, and in particular Damaged or StorageFailed.
    """

    def __init__(self, reader: ObjectReader, stored: PointManifest, fetched: Mapping[Stored, bytes]) -> None:
        self._reader = reader
        self._fetched = fetched
        self.stored = stored
        self.summary = stored.summary

    def __str__(self) -> str:
        return f"point {self.summary.number} in {self._reader.storage}"

    @property
    def manifest(self) -> Manifest:
        return self.summary.manifest

    @cached_property
    def checksum(self) -> str:
        return hashlib.sha256(manifests.encode(self.stored)).hexdigest()

    @cached_property
    def contents(self) -> Inventory:
        manifest = self.manifest
        flags = {"internal_exchanges_included": manifest.internal_exchanges_included, "is_exact": manifest.is_exact}
        return self._parsed(DEFINITIONS, lambda found: parse_contents(found | flags))

    @cached_property
    def saved_queues(self) -> tuple[SavedQueue, ...] | None:
        return self._parsed(INDEX, parse_index) if self.manifest.messages_included else None

    @cached_property
    def queues(self) -> tuple[HeldQueue, ...]:
        return self._parsed(QUEUES, lambda rows: tuple(map(HeldQueue.from_json, rows)))

    @cached_property
    def tasks(self) -> HeldTasks | None:
        return self._parsed(TASKS, lambda found: None if found is None else HeldTasks.from_json(*found))

    @cached_property
    def directory(self) -> bytes | None:
        """The sealed directory."""
        return self._parsed(DIRECTORY, lambda text: None if text is None else base64.b64decode(text))

    @cached_property
    def packs(self) -> tuple[Pack, ...]:
        return self._parsed(PACK_LIST, lambda rows: tuple(map(Pack.from_json, rows)))

    def exists(self) -> bool:
        """Tell whether its manifest is still there. Once it has been set aside, another point may have its number."""
        name = point_name(self.summary.number)
        if (data := self._reader.get(name)) is not None:
            with suppress(Undecryptable, ValueError):
                return manifests.decode(unsealed(self._reader.key, data), name, self._reader.storage) == self.stored
        return False

    def damaged_parts(self, sizes: Mapping[str, int]) -> tuple[frozenset[QueueName], bool]:
        """Return the queues that need a pack which is not among these `sizes`, and whether the task database does."""
        intact = [pack for pack in self.packs if sizes.get(pack.stored.name) == pack.stored.size]

        def lacks_any(blobs: Iterable[Blob]) -> bool:
            return any(pack_of(blob, intact) is None for blob in blobs)

        queues = frozenset(queue.key for queue in self.queues if lacks_any(queue.blobs))
        return queues, self.tasks is not None and lacks_any(self.tasks.blobs())

    def check_documents(self) -> None:
        """Raise Damaged now if an object of a document is."""
        for stored in self.stored.objects:
            if stored not in self._fetched:
                self._reader.fetch(stored)

    def batches(self, queues: Collection[int] | None = None) -> Iterator[Batch]:
        """Yield the batches of all queues, or of those with these numbers in the index. Only their packs are read."""
        chosen = self.queues if queues is None else [self.queues[number] for number in queues]
        read = self._blob_reader(blob for queue in chosen for blob in queue.blobs)
        yield from held.batches(self.queues, read, None if queues is None else set(queues))

    def records(self, key: QueueName) -> Iterator[tuple[int, memoryview]]:
        """Yield the index and record of each message in a quorum queue's parts, also of some that had left it."""
        (queue,) = (each for each in self.queues if each.key == key)
        read = self._blob_reader(part.blob for part in queue.parts)
        for part in queue.parts:
            yield from ((index, record) for index, _, _, record in held.rows_of(read(part.blob)))

    def count_messages(self) -> list[int]:
        """Return each queue's number of messages. This reads none of them."""
        return [queue.messages for queue in self.saved_queues or ()]

    def dump(self) -> Iterator[bytes]:
        if self.tasks is None:
            raise CommandFailed(f"{self} has no task database")
        yield from self.tasks.dump(self.tasks_reader())

    def tasks_reader(self) -> Callable[[Blob], bytes]:
        """Return the function that reads the blobs of the task database."""
        return self._blob_reader(self.tasks.blobs() if self.tasks else ())

    def _blob_reader(self, blobs: Iterable[Blob]) -> Callable[[Blob], bytes]:
        return BlobReader(self._reader, list(by_pack(blobs, self.packs))).read

    def _parsed(self, name: str, parse: Callable[[Any], T]) -> T:
        try:
            return parse(parse_json(self._reader.text(self.stored.documents[name], self._fetched)))
        except (KeyError, TypeError, ValueError) as error:
            raise CommandFailed(f"the {name} of {self} cannot be read ({printable(str(error), 200)})") from error


class BlobReader:
    """Reads blobs from `packs`. It keeps one of them open, and fetches the next few with it."""

    def __init__(self, reader: ObjectReader, packs: Sequence[Pack]) -> None:
        self._reader = reader
        self._packs = packs
        self._positions = {pack: position for position, pack in enumerate(packs)}
        self._fetched: dict[Stored, bytes] = {}
        self._blobs: dict[int, bytes] = {}

    def read(self, blob: Blob) -> bytes:
        if blob.number not in self._blobs and (pack := pack_of(blob, self._packs)) is not None:
            self._blobs = {}
            if pack.stored not in self._fetched:
                self._fetched = {}
                self._fetched = self._reader.fetch_intact(self._upcoming(pack))
            self._blobs = unpacked(self._reader.content(pack.stored, self._fetched))
        data = self._blobs.get(blob.number)
        if data is None or len(data) != blob.size:
            raise CommandFailed(f"a point in {self._reader.storage} was written wrongly: it lacks blob {blob.number}")
        return data

    def _upcoming(self, first: Pack) -> Iterator[Stored]:
        position = self._positions[first]
        size_bytes = 0
        for pack in self._packs[position : position + 4 * PARALLEL_CALLS]:
            if size_bytes < READ_AHEAD_BYTES:
                yield pack.stored
            size_bytes += pack.stored.size
