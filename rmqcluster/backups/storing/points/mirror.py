"""Copies another host's local points into this host's volume, as `deciding/copying.py` says.

A manifest is written after its objects, and deleted before them. So a kill leaves only whole points, and the next call
uses the objects that have arrived.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

from rmqcluster.backups.deciding import copying
from rmqcluster.backups.deciding.copying import Holdings
from rmqcluster.backups.model.summary import PointSummary
from rmqcluster.backups.storing.points import aside, objects
from rmqcluster.backups.storing.points.bound import Bound, PointTooLarge
from rmqcluster.backups.storing.points.checking import ObjectCheck
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.objects import Damaged, Stored, point_name
from rmqcluster.backups.storing.points.packs import Pack
from rmqcluster.backups.storing.points.point import PACK_LIST
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.backups.storing.points.upkeep import NeededStamps, RepositoryUpkeep
from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import Busy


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
        self._needed_stamps = needed_stamps
        self._note_cramped = note_cramped
        self._check = ObjectCheck(self.repository.reader)
        self._upkeep = RepositoryUpkeep(self.repository, storage, needed_stamps)

    def follow(self, source: Repository) -> PointSummary | None:
        """Copy what this volume lacks of the source's points. Return the newest of them that is whole here.

        Raises Busy or PointTooLarge.
        """
        listing = source.listing()
        theirs = _whole(source, listing)
        self._set_aside(listing.points)  # A point that is damaged there is no fork.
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
        self.fit_aside(sum(sizes.values()))
        return max(arrived, key=lambda point: point.number, default=None)

    def tidy(self) -> None:
        """Keep to the bound while there is no source. The objects of an interrupted copy stay if there is room."""
        _, sizes = self._upkeep.look()
        if sum(sizes.values()) > self._bound.usable_bytes(sizes):
            self._make_room(Holdings())
        else:
            self.fit_aside(sum(sizes.values()))

    def fit_aside(self, other_bytes: int) -> int:
        """Remove the points that were set aside, once they have expired or do not fit beside `other_bytes`.

        Return the bytes that remain only for their sake.
        """
        if not (folders := aside.folders(self._storage)):
            return 0
        listing, sizes = self._upkeep.look()
        now = listing.points[-1].running_seconds if listing.points else 0
        stores = {folder: self._storage.below(folder) for folder in folders}
        upkeeps = {
            folder: RepositoryUpkeep(Repository(store, self.repository.key), store, self._needed_stamps)
            for folder, store in stores.items()
        }
        looks = {folder: upkeep.look() for folder, upkeep in upkeeps.items()}
        # A pack that several repositories have is one file with several names.
        everything = {name: size for _, found in looks.values() for name, size in found.items()} | sizes
        room_bytes = self._bound.usable_bytes(everything) - other_bytes
        kept_bytes = 0
        counted = sizes.keys() - listing.sizes.keys()
        since = {folder: self._since(folder, now) for folder in folders}
        for folder in sorted(folders, key=lambda folder: (since[folder], folder), reverse=True):
            upkeep, (found, found_sizes) = upkeeps[folder], looks[folder]
            extra = {name: size for name, size in found_sizes.items() if name not in counted}
            held = Holdings(found.points, upkeep.needs(found, found_sizes), extra)
            planned = copying.leaving_aside(held, now - since[folder], room_bytes - kept_bytes, upkeep.needed(found))
            if planned.is_cramped:
                self._note_cramped()
            if len(upkeep.remove(planned.going, found, found_sizes)) == len(found.points):
                self._storage.delete_folder(folder)
                self._storage.delete(folder + aside.MARK)
                continue
            found, found_sizes = upkeep.look()
            upkeep.delete(upkeep.strays(found, found_sizes))
            kept_bytes += sum(extra.get(name, 0) for name in found_sizes)
            counted |= found_sizes.keys() - found.sizes.keys()
        return kept_bytes

    def aside_names(self) -> set[str]:
        return aside.manifest_names(self._storage)

    def copy_aside(self, volume: ReadableStorage) -> bool:
        """Copy the points that another host has set aside. Tell whether all are here that have not expired."""
        lacking = aside.manifest_names(volume) - self.aside_names()
        folders = sorted({name.rpartition(f"/{objects.POINTS}/")[0] for name in lacking})
        return not [folder for folder in folders if not self._copy_folder(volume, folder)]

    def _copy_folder(self, volume: ReadableStorage, folder: str) -> bool:
        source = Repository(aside.AsideStorage(volume, folder), self.repository.key)
        offered = source.listing()
        theirs = _whole(source, offered)
        listing, sizes = self._upkeep.look()
        now = listing.points[-1].running_seconds if listing.points else 0
        marks = (aside.since(each, folder) for each in (self._storage, volume))
        since = next((mark for mark in marks if mark is not None), now)
        expired = copying.leaving_aside(theirs, now - since, sum(theirs.sizes.values()), ()).going
        present = self._storage.below(folder).list(objects.POINTS)
        numbers = {number for number in theirs.needs.keys() - expired if point_name(number) not in present}
        if not numbers:
            return True
        used_bytes = sum(sizes.values()) + self.fit_aside(sum(sizes.values()))
        paths = self._pack_paths()
        coming = {name for number in numbers for name in theirs.needs[number]} - paths.keys()
        # With less room, the next point would only remove them again.
        if used_bytes + 2 * sum(theirs.sizes[name] for name in coming) > self._usable_bytes():
            return False
        self._storage.put(folder + aside.MARK, b"%d\n" % since)
        self._storage.put(f"{folder}/{objects.LABEL}", objects.label(self.repository.key))
        for manifest in (each for each in reversed(offered.manifests) if each.summary.number in numbers):
            with suppress(Damaged):
                for stored in _objects_of(source, manifest):
                    self._copy_or_link(source, stored, f"{folder}/{stored.name}", paths)
                self._storage.put(f"{folder}/{point_name(manifest.summary.number)}", source.manifest_bytes(manifest))
                numbers.remove(manifest.summary.number)
        return not numbers

    def _pack_paths(self) -> dict[str, str]:
        """Return, for the name of each pack that this volume has in any repository, one of its paths."""
        prefixes = ("", *(f"{folder}/" for folder in aside.folders(self._storage)))
        return {
            path.removeprefix(prefix): path
            for prefix in prefixes
            for path in self._storage.list(prefix + objects.PACKS)
        }

    def _copy_or_link(self, source: Repository, stored: Stored, path: str, paths: dict[str, str]) -> None:
        """Give this volume an object under `path`, and note that in `paths`. Raises Damaged."""
        if stored.name not in paths:
            self._storage.put(path, source.reader.fetch(stored))
        elif paths[stored.name] != path:
            self._storage.duplicate(paths[stored.name], path)
        paths[stored.name] = path

    def _since(self, folder: str, now: float) -> float:
        """Return the running clock at which a folder was set aside. If its mark is damaged, that begins again."""
        if (since := aside.since(self._storage, folder)) is not None:
            return since
        self._storage.put(folder + aside.MARK, b"%d\n" % now)
        return now

    def _set_aside(self, theirs: copying.Points) -> None:
        listing, sizes = self._upkeep.look()
        if not (numbers := copying.forked(listing.points, theirs)):
            return
        if numbers & self._upkeep.needed(listing):
            raise Busy("a restore needs a point that only this host has. Copying goes on when that restore has ended")
        # The newest leaves last, so a call after a kill chooses the same folder.
        newest = next(point for point in listing.points if point.number == max(numbers))
        folder = f"{aside.ASIDE}/{newest.number}-{int(newest.at.timestamp())}"
        needs = self._upkeep.needs(listing, sizes)
        names = [point_name(number) for number in sorted(numbers)]
        packs = {name for number in numbers for name in needs[number] if name in sizes} - listing.sizes.keys()
        self._storage.put(folder + aside.MARK, b"%d\n" % theirs[-1].running_seconds)
        self._storage.put(f"{folder}/{objects.LABEL}", objects.label(self.repository.key))
        for name in (*sorted(packs), *names):
            self._storage.duplicate(name, f"{folder}/{name}")
        for name in names:
            self._storage.delete(name)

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
        aside_bytes = self.fit_aside(staying_bytes)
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
            for stored in _among(missing, _objects_of(source, manifest)):
                self._storage.put(stored.name, source.reader.fetch(stored))
                sizes[stored.name] = stored.size

    def _repair(self, source: Repository, manifest: PointManifest, sizes: dict[str, int]) -> None:
        """Read a share of a point's objects, and copy those again that have changed here. Raises Damaged.

        New points share old packs, so one bad pack would otherwise spoil all later copies.
        """
        for stored in sorted(self._check.run(_objects_of(source, manifest), sizes)):
            self._storage.put(stored.name, source.reader.fetch(stored))
            self._check.damaged.remove(stored)

    def _usable_bytes(self) -> int:
        return self._bound.usable_bytes(self._upkeep.look()[1])


def _whole(source: Repository, listing: PointListing) -> Holdings:
    """Return the points of which the source has all objects."""
    sizes = {**listing.sizes, **source.sizes(objects.PACKS)}
    incomplete, pack_lists = source.incomplete(listing, sizes), source.pack_lists(listing)
    whole = [manifest for manifest in listing.manifests if manifest.summary.number not in incomplete]
    needs = {
        (number := each.summary.number): {point_name(number), *pack_lists[number], *(s.name for s in each.objects)}
        for each in whole
    }
    return Holdings([manifest.summary for manifest in whole], needs, sizes)


def _objects_of(source: Repository, manifest: PointManifest) -> list[Stored]:
    rows = parse_json(source.reader.text(manifest.documents[PACK_LIST]))
    return [*(Pack.from_json(row).stored for row in rows), *manifest.objects]


def _among(names: Collection[str], stored: Iterable[Stored]) -> list[Stored]:
    return [each for each in dict.fromkeys(stored) if each.name in names]
