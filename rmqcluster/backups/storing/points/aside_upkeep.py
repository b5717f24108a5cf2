"""Sets a local volume's points aside, copies those of other hosts, and expires them. See `aside.py` for the layout."""

from collections.abc import Callable
from contextlib import suppress

from rmqcluster.backups.deciding import copying
from rmqcluster.backups.deciding.copying import Holdings
from rmqcluster.backups.storing.points import aside, objects
from rmqcluster.backups.storing.points.bound import Bound
from rmqcluster.backups.storing.points.holdings import objects_of, whole_points
from rmqcluster.backups.storing.points.objects import Damaged, Stored, point_name
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.upkeep import NeededStamps, RepositoryUpkeep
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.directory_storage import DirectoryStorage
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import Busy

_NEEDED = "a restore needs a point that only this host has. Copying goes on when that restore has ended"


class AsideUpkeep:
    """`upkeep` is that of the volume's other points. For the other arguments and the errors, see `VolumeMirror`."""

    def __init__(
        self,
        storage: DirectoryStorage,
        key: BackupKey,
        upkeep: RepositoryUpkeep,
        bound: Bound,
        needed_stamps: NeededStamps,
        note_cramped: Callable[[], None],
    ) -> None:
        self._storage = storage
        self._key = key
        self._upkeep = upkeep
        self._bound = bound
        self._needed_stamps = needed_stamps
        self._note_cramped = note_cramped
        self.damaged: set[str] = set()  # the names of the points that lack an object, as of the last `fit`

    def fit(self, other_bytes: int) -> int:
        """Remove the points that were set aside, once they have expired or do not fit beside `other_bytes`.

        Return the bytes that remain only for their sake.
        """
        if not (folders := aside.folders(self._storage)):
            self.damaged = set()
            return 0
        listing, sizes = self._upkeep.look()
        now = listing.points[-1].running_seconds if listing.points else 0
        stores = {folder: self._storage.below(folder) for folder in folders}
        repositories = {folder: Repository(store, self._key) for folder, store in stores.items()}
        upkeeps = {
            folder: RepositoryUpkeep(repositories[folder], stores[folder], self._needed_stamps) for folder in folders
        }
        looks = {folder: upkeep.look() for folder, upkeep in upkeeps.items()}
        # A pack that several repositories have is one file with several names.
        everything = {name: size for _, found in looks.values() for name, size in found.items()} | sizes
        room_bytes = self._bound.usable_bytes(everything) - other_bytes
        kept_bytes = 0
        damaged: set[str] = set()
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
            numbers = {*found.problems, *repositories[folder].incomplete(found, found_sizes)}
            damaged |= {f"{folder}/{point_name(number)}" for number in numbers}
        self.damaged = damaged
        return kept_bytes

    def names(self) -> set[str]:
        return aside.manifest_names(self._storage)

    def copy(self, volume: ReadableStorage) -> bool:
        """Copy the points that another host has set aside, also those that are damaged here.

        Tell whether all are here that have not expired.
        """
        lacking = aside.manifest_names(volume) - (self.names() - self.damaged)
        folders = sorted({name.rpartition(f"/{objects.POINTS}/")[0] for name in lacking})
        return not [folder for folder in folders if not self._copy_folder(volume, folder)]

    def _copy_folder(self, volume: ReadableStorage, folder: str) -> bool:
        source = Repository(aside.AsideStorage(volume, folder), self._key)
        offered = source.listing()
        theirs = whole_points(source, offered)
        listing, sizes = self._upkeep.look()
        now = listing.points[-1].running_seconds if listing.points else 0
        marks = (aside.since(each, folder) for each in (self._storage, volume))
        since = next((mark for mark in marks if mark is not None), now)
        expired = copying.leaving_aside(theirs, now - since, sum(theirs.sizes.values()), ()).going
        present = {
            name for name in self._storage.below(folder).list(objects.POINTS) if f"{folder}/{name}" not in self.damaged
        }
        numbers = {number for number in theirs.needs.keys() - expired if point_name(number) not in present}
        if not numbers:
            return True
        used_bytes = sum(sizes.values()) + self.fit(sum(sizes.values()))
        paths = self._pack_paths()
        coming = {name for number in numbers for name in theirs.needs[number]}
        coming = {name for name in coming if (name, theirs.sizes[name]) not in paths}
        usable_bytes = self._bound.usable_bytes(self._upkeep.look()[1])
        # With less room, the next point would only remove them again.
        if used_bytes + 2 * sum(theirs.sizes[name] for name in coming) > usable_bytes:
            return False
        self._storage.put(folder + aside.MARK, b"%d\n" % since)
        self._storage.put(f"{folder}/{objects.LABEL}", objects.label(self._key))
        for manifest in (each for each in reversed(offered.manifests) if each.summary.number in numbers):
            with suppress(Damaged):
                for stored in objects_of(source, manifest):
                    self._copy_or_link(source, stored, f"{folder}/{stored.name}", paths)
                self._storage.put(f"{folder}/{point_name(manifest.summary.number)}", source.manifest_bytes(manifest))
                numbers.remove(manifest.summary.number)
        return not numbers

    def _pack_paths(self) -> dict[tuple[str, int], str]:
        """Return, for the name and size of each pack that this volume has in any repository, one of its paths."""
        prefixes = ("", *(f"{folder}/" for folder in aside.folders(self._storage)))
        return {
            (path.removeprefix(prefix), size): path
            for prefix in prefixes
            for path, size in self._storage.list(prefix + objects.PACKS).items()
        }

    def _copy_or_link(self, source: Repository, stored: Stored, path: str, paths: dict[tuple[str, int], str]) -> None:
        """Give this volume an object under `path`, and note that in `paths`. Raises Damaged."""
        known = paths.get((stored.name, stored.size))
        if known is None:
            self._storage.put(path, source.reader.fetch(stored))
        elif known != path:
            if self.damaged and self._storage.list(path.rpartition("/")[0]).get(path, stored.size) != stored.size:
                self._storage.delete(path)
            self._storage.duplicate(known, path)
        paths[stored.name, stored.size] = path

    def _since(self, folder: str, now: float) -> float:
        """Return the running clock at which a folder was set aside. If its mark is damaged, that begins again."""
        if (since := aside.since(self._storage, folder)) is not None:
            return since
        self._storage.put(folder + aside.MARK, b"%d\n" % now)
        return now

    def add_forked(self, theirs: copying.Points) -> None:
        """Set aside the own points that the source with `theirs` has gone on without. Raises Busy."""
        listing, sizes = self._upkeep.look()
        if not (numbers := copying.forked(listing.points, theirs)):
            return
        if numbers & self._upkeep.needed(listing):
            raise Busy(_NEEDED)
        # The newest leaves last, so a call after a kill chooses the same folder.
        newest = next(point for point in listing.points if point.number == max(numbers))
        folder = f"{aside.ASIDE}/{newest.number}-{int(newest.at.timestamp())}"
        needs = self._upkeep.needs(listing, sizes)
        names = [point_name(number) for number in sorted(numbers)]
        packs = {name for number in numbers for name in needs[number] if name in sizes} - listing.sizes.keys()
        self._storage.put(folder + aside.MARK, b"%d\n" % theirs[-1].running_seconds)
        self._storage.put(f"{folder}/{objects.LABEL}", objects.label(self._key))
        for name in (*sorted(packs), *names):
            self._storage.duplicate(name, f"{folder}/{name}")
        for number in sorted(numbers):
            if not self._upkeep.remove_manifests({number}, listing):
                raise Busy(_NEEDED)
