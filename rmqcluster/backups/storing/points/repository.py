"""Lists and opens the restore points in a storage. It never writes."""

import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import pairwise

from rmqcluster.backups.deciding.rescues import Candidate
from rmqcluster.backups.model.batches import SavedQueue, parse_index
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.losses import LossRecord
from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.backups.storing.points import manifests, objects
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.object_reader import ObjectReader
from rmqcluster.backups.storing.points.objects import Damaged, ForeignRepository, NewerPointFormat
from rmqcluster.backups.storing.points.point import INDEX, LOSSES, PACK_LIST, Point
from rmqcluster.base.parallel import in_parallel
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.backups.keys import KEY_FILE, BackupKey, Undecryptable
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import CommandFailed

Finding = PointManifest | Damaged | NewerPointFormat | None  # None for an abandoned number
_READ_TOGETHER = 32


@dataclass(frozen=True)
class PointListing:
    """The manifests of a repository at one moment."""

    findings: Mapping[int, Finding]  # in the order of their numbers
    sizes: Mapping[str, int]  # of the manifests, by name
    is_labelled: bool  # whether the repository has an intact label with our key
    founder: str = ""  # the id of the cluster that has written that label, if it says so

    @cached_property
    def manifests(self) -> Sequence[PointManifest]:
        return [found for found in self.findings.values() if isinstance(found, PointManifest)]

    @cached_property
    def points(self) -> Sequence[PointSummary]:
        """The points that can be read, the oldest first."""
        return [manifest.summary for manifest in self.manifests]

    @property
    def problems(self) -> dict[int, CommandFailed]:
        """What is wrong with each of the others."""
        return {number: found for number, found in self.findings.items() if isinstance(found, CommandFailed)}

    @property
    def pinned(self) -> dict[int, str]:
        """Why each pinned point is kept."""
        return {pin.number: pin.reason for newest in self.points[-1:] for pin in newest.pins}

    @property
    def highest_number(self) -> int:
        return max(self.findings, default=0)

    def only(self, points: Iterable[PointSummary]) -> "PointListing":
        return replace(self, findings={point.number: self.findings[point.number] for point in points})

    def of_cluster(self, ids: Collection[str]) -> "PointListing":
        return self.only(point for point in self.points if point.cluster_id in ids)


class Repository:
    """The points in a storage. It reads each manifest only once, since those never change.

    Every method raises StorageFailed, ForeignRepository or NewerPointFormat.
    """

    def __init__(self, storage: ReadableStorage, key: BackupKey) -> None:
        self.storage = storage
        self.key = key
        self.reader = ObjectReader(storage, key)
        self._known: dict[tuple[str, int], Finding] = {}  # by name and size
        self._pack_lists: dict[str, Mapping[str, int]] = {}  # by their documents' hashes
        self._last_record = "", LossRecord()  # with its document's hash

    def __str__(self) -> str:
        return str(self.storage)

    def sizes(self, folder: str) -> dict[str, int]:
        """Return the sizes of our objects in a folder."""
        return {name: size for name, size in self.storage.list(folder).items() if objects.is_ours(name)}

    def listing(self) -> PointListing:
        """Read the manifests. One that is damaged hides no other."""
        label = objects.parse_label(self.storage.get(objects.LABEL) or b"")
        if label is not None and label.format > objects.FORMAT:
            raise NewerPointFormat(f"the repository in {self}", label.format)
        sizes = self.sizes(objects.POINTS)
        # A damaged manifest is read again each time, because somebody may have repaired it.
        known: dict[tuple[str, int], Finding] = {
            entry: found
            for entry in sizes.items()
            if entry in self._known and not isinstance(found := self._known[entry], Damaged)
        }
        new = [entry for entry in sizes.items() if entry not in known]
        for entry, (exists, finding) in zip(new, in_parallel(self._read, [name for name, _ in new]), strict=True):
            if exists:  # Otherwise it has just expired.
                known[entry] = finding
        self._known = known
        findings = dict(sorted((objects.number_of(name), found) for (name, _), found in known.items()))
        is_labelled = label is not None and label.fingerprint == self.key.fingerprint
        is_unreadable = all(isinstance(found, Damaged) for found in findings.values())
        if not is_labelled and is_unreadable and (label is not None or findings):
            raise ForeignRepository(
                f"the points in {self} were written with another key. Use the {KEY_FILE} of the cluster that wrote "
                "them, or choose another destination"
            )
        return PointListing(findings, sizes, is_labelled, label.cluster_id if label else "")

    def forget(self) -> None:
        """Have the next listing read all manifests again, in case somebody has copied others over them."""
        self._known = {}

    def newest(self) -> PointSummary | None:
        """Return the newest point that can be read, or None if there is none."""
        return next(reversed(self.listing().points), None)

    def point(self, number: int) -> Point:
        """Open a point. Raises CommandFailed if it is gone, and Damaged."""
        _, found = self._read(objects.point_name(number))
        if found is None:
            raise CommandFailed(f"{self} has no point {number}. It may have expired; list the points again")
        if isinstance(found, CommandFailed):
            raise found
        point = Point(self.reader, found, self.reader.fetch_intact(found.objects))
        point.check_documents()
        return point

    def manifest_bytes(self, manifest: PointManifest) -> bytes:
        """Return a listed manifest as it is stored, with any fields of a later release. Raises Damaged."""
        name = objects.point_name(manifest.summary.number)
        data = self.reader.get(name)
        with suppress(Undecryptable, ValueError):
            if data is not None and manifests.decode(objects.unsealed(self.key, data), name, self) == manifest:
                return data
        raise Damaged(self, name, "has vanished or changed since it was listed")

    def queue_history(self, wanted: Callable[[QueueName], bool], listing: PointListing) -> dict[int, list[SavedQueue]]:
        """Return what each point has of the `wanted` queues.

        A point whose index is damaged is left out.
        """
        documents = {manifest.summary.number: manifest.documents[INDEX] for manifest in listing.manifests}
        fetched = self.reader.fetch_intact(stored for document in documents.values() for stored in document.objects)
        by_content: dict[str, list[SavedQueue]] = {}
        for document in documents.values():
            if document.sha256 not in by_content and all(stored in fetched for stored in document.objects):
                rows = parse_json(self.reader.text(document, fetched))
                chosen = (row for row in rows if wanted((row["vhost"], row["name"])))
                by_content[document.sha256] = list(parse_index(chosen))
        return {
            number: by_content[document.sha256]
            for number, document in documents.items()
            if all(stored in fetched for stored in document.objects)
        }

    def pack_lists(self, listing: PointListing) -> dict[int, Mapping[str, int]]:
        """Return the name and size of each point's packs. A point whose list is damaged is left out."""
        documents = {each.summary.number: each.documents[PACK_LIST] for each in listing.manifests}
        hashes = {document.sha256 for document in documents.values()}
        known = {sha256: packs for sha256, packs in self._pack_lists.items() if sha256 in hashes}
        new = [document for document in documents.values() if document.sha256 not in known]
        for start in range(0, len(new), _READ_TOGETHER):
            group = new[start : start + _READ_TOGETHER]
            fetched = self.reader.fetch_intact(stored for document in group for stored in document.objects)
            for document in group:
                if document.sha256 not in known and all(stored in fetched for stored in document.objects):
                    rows = parse_json(self.reader.text(document, fetched))
                    known[document.sha256] = {sys.intern(row[0]): row[1] for row in rows}
        self._pack_lists = known
        return {number: known[each.sha256] for number, each in documents.items() if each.sha256 in known}

    def incomplete(self, listing: PointListing, sizes: Mapping[str, int]) -> set[int]:
        """Return the points of which an object is missing or has another size. `sizes` are those of the packs."""
        pack_lists = self.pack_lists(listing)
        return {
            number
            for each in listing.manifests
            if (number := each.summary.number) not in pack_lists
            or not pack_lists[number].items() <= sizes.items()
            or any(sizes.get(stored.name) != stored.size for stored in each.objects)
        }

    def candidates(
        self, listing: PointListing, history: Mapping[int, Sequence[SavedQueue]], own_ids: Collection[str]
    ) -> dict[int, Candidate]:
        """Return the points as `rescues.py` needs them, with the queues in `history`.

        Only the newest point of the cluster with `own_ids` gets its record of losses, which stands for those of all.
        """
        own = listing.of_cluster(own_ids)
        before_holes = {
            point.number for point, later in pairwise(listing.points) if (later.previous or 0) > point.number
        }
        found = {}
        for manifest in listing.manifests:
            point = manifest.summary
            index = history.get(point.number) if point.manifest.messages_included else None
            record = self.loss_record(own) if point.number == own.highest_number else LossRecord()
            candidate = Candidate.of(point.at, point.cluster_id, index, replace(record, since=0))
            is_watched, precedes_hole = LOSSES in manifest.documents, point.number in before_holes
            found[point.number] = replace(candidate, series=self, is_watched=is_watched, precedes_hole=precedes_hole)
        return found

    def loss_record(self, listing: PointListing) -> LossRecord:
        """Return the record of losses of the newest point that has an intact one."""
        for manifest in reversed(listing.manifests):
            if (document := manifest.documents.get(LOSSES)) is not None:
                with suppress(Damaged):
                    if self._last_record[0] != document.sha256:
                        record = LossRecord.from_json(parse_json(self.reader.text(document)))
                        self._last_record = document.sha256, record
                    return self._last_record[1]
        return LossRecord()

    def _read(self, name: str) -> tuple[bool, Finding]:
        """Return whether a manifest exists, and what it is."""
        try:
            data = self.reader.get(name)
            if data is None:
                return False, None
            return True, manifests.decode(objects.unsealed(self.key, data), name, self)
        except Undecryptable:
            return True, Damaged(self, name, "is damaged, or was written with another key")
        except ValueError as problem:
            return True, Damaged(self, name, str(problem))
        except (Damaged, NewerPointFormat) as error:
            return True, error
