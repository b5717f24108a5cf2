"""Copies another host's local points into this host's volume, as `deciding/copying.py` says.

A manifest is written after its objects, and deleted before them. So a kill leaves only whole points, and the next call
uses the objects that have arrived.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from rmqcluster.backups.deciding import copying
from rmqcluster.backups.deciding.copying import Holdings
from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.aside_upkeep import AsideUpkeep
from rmqcluster.backups.storing.points.bound import Bound, PointTooLarge
from rmqcluster.backups.storing.points.checking import ObjectCheck
from rmqcluster.backups.storing.points.holdings import objects_of, whole_points
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.objects import Damaged, Stored, point_name
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.upkeep import NeededStamps, RepositoryUpkeep
from rmqcluster.base.amounts import size_in_words
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.directory_storage import DirectoryStorage


class VolumeMirror:
    """Every method raises StorageFailed, ForeignRepository or NewerPointFormat, and what `needed_stamps` raises.

    `note_cramped` is called whenever the bound costs a point before its time.
    """

    def __init__(
        self,
        storage: DirectoryStorage,
        key: BackupKey,
        bound: Bound,
        needed_stamps: NeededStamps,
        note_cramped: Callable[[], None] = lambda: None,
    ) -> None:
        self.repository = Repository(storage, key)
        self.has_more = False  # than its source, as of the last `follow`
        self._storage = storage
        self._bound = bound
        self._note_cramped = note_cramped
        self._check = ObjectCheck(self.repository.reader)
        self._upkeep = RepositoryUpkeep(self.repository, storage, needed_stamps)
        self.aside = AsideUpkeep(storage, key, self._upkeep, bound, needed_stamps, note_cramped)

    def follow(self, source: Repository) -> PointSummary | None:
        """Copy what this volume lacks of the source's points. Return the newest of them that is whole here.

        Raises Busy or PointTooLarge.
        """
        listing = source.listing()
        theirs = whole_points(source, listing)
        self.aside.add_forked(listing.points)  # A point that is damaged there is no fork.
        wanted = self._make_room(theirs)
        own, sizes = self._upkeep.look()
        self.has_more = copying.has_more(own.points, theirs.points)
        if theirs.points and not wanted:
            raise PointTooLarge(
                f"the newest point does not fit into the {size_in_words(self._usable_bytes())} that {self._storage} "
                "has for points. Make room on that disk, or raise BACKUP_LOCAL_LIMIT"
            )
        if wanted and not own.is_labelled:
            self._storage.put(objects.LABEL, objects.label(self.repository.key))  # `look` refuses another key's.
        offered = {manifest.summary.number: manifest for manifest in listing.manifests}
        arrived = []
        for number in wanted:
            with suppress(Damaged):  # It has just expired there, or its bytes have changed.
                self._copy_objects(source, offered[number], theirs, sizes)
                if number == wanted[0]:
                    self._repair(source, offered[number], sizes)
                if own.findings.get(number) != offered[number]:
                    self._storage.put(point_name(number), source.manifest_bytes(offered[number]))
                arrived.append(offered[number].summary)
        self.aside.fit(sum(sizes.values()))
        return max(arrived, key=lambda point: point.number, default=None)

    def tidy(self) -> None:
        """Keep to the bound while there is no source. The objects of an interrupted copy stay if there is room."""
        _, sizes = self._upkeep.look()
        if sum(sizes.values()) > self._bound.usable_bytes(sizes):
            self._make_room(Holdings())
        else:
            self.aside.fit(sum(sizes.values()))

    def _make_room(self, theirs: Holdings, reserved_bytes: int = 0) -> tuple[int, ...]:
        """Remove the points and objects that are to go, and return the source's points that are wanted."""
        self._storage.discard_unfinished()
        listing, sizes = self._upkeep.look()
        own = Holdings(listing.points, self._upkeep.needs(listing, sizes), sizes)
        usable_bytes = self._bound.usable_bytes(sizes)
        planned = copying.plan(own, theirs, usable_bytes - reserved_bytes, self._upkeep.needed(listing))
        if planned.is_cramped:
            self._note_cramped()
        coming = {name for number in planned.wanted for name in theirs.needs[number]}
        if self._upkeep.remove_manifests(planned.going, listing) != planned.going:
            return self._make_room(theirs, reserved_bytes)  # A restore has just begun to need one, so others go.
        # The source has long passed these numbers, and nothing can be read from their manifests.
        passed = min((point.number for point in (*theirs.points[:1], *listing.points[:1])), default=0)
        unreadable = (number for number, found in listing.findings.items() if not isinstance(found, PointManifest))
        self._upkeep.delete([point_name(number) for number in unreadable if number < passed])
        listing, sizes = self._upkeep.look()
        staying = coming.union(listing.sizes, *self._upkeep.needs(listing, sizes).values())
        self._upkeep.delete(sizes.keys() - staying)
        staying_bytes = sum(theirs.sizes[name] if name in coming else sizes.get(name, 0) for name in staying)
        if staying_bytes > usable_bytes and listing.problems:  # Those hold on to packs that no plan has counted.
            self._upkeep.delete([point_name(number) for number in listing.problems])
            return self._make_room(theirs, reserved_bytes)
        aside_bytes = self.aside.fit(staying_bytes)
        if aside_bytes > max(reserved_bytes, usable_bytes - staying_bytes):  # A restore needs those, so others go.
            return self._make_room(theirs, aside_bytes)
        return planned.wanted

    def _copy_objects(
        self, source: Repository, manifest: PointManifest, theirs: Holdings, sizes: dict[str, int]
    ) -> None:
        """Copy the objects of a point that are not among `sizes`, and add them to those. Raises Damaged."""
        name = point_name(manifest.summary.number)
        missing = {each for each in theirs.needs[manifest.summary.number] if sizes.get(each) != theirs.sizes[each]}
        if missing - {name}:
            for stored in _among(missing, objects_of(source, manifest)):
                self._storage.put(stored.name, source.reader.fetch(stored))
                sizes[stored.name] = stored.size

    def _repair(self, source: Repository, manifest: PointManifest, sizes: dict[str, int]) -> None:
        """Read a share of a point's objects, and copy those again that have changed here. Raises Damaged.

        New points share old packs, so one bad pack would otherwise spoil all later copies.
        """
        for stored in sorted(self._check.run(objects_of(source, manifest), sizes)):
            self._storage.put(stored.name, source.reader.fetch(stored))
            self._check.damaged.remove(stored)

    def _usable_bytes(self) -> int:
        return self._bound.usable_bytes(self._upkeep.look()[1])


def _among(names: Collection[str], stored: Iterable[Stored]) -> list[Stored]:
    return [each for each in dict.fromkeys(stored) if each.name in names]
