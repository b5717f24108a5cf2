"""Removes what a repository no longer needs. It writes nothing that a full destination could keep it from.

A manifest always goes before its packs, so a kill leaves only packs that no point names.

Such a pack goes at once if its name shows that it was uploaded here for one of the last points. Any other is a *stray*.
Somebody may be copying a repository here, whose manifests have yet to arrive, so a stray stays for a long time.
"""

import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from datetime import datetime

from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.storing.points import manifests, objects
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.objects import NewerPointFormat, number_of, point_name
from rmqcluster.backups.storing.points.point import PACK_LIST
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.base.parallel import in_parallel
from rmqcluster.base.strict_json import parse_json
from rmqcluster.destinations.storage import Storage, StorageFull

# An abandoned manifest stays for this many numbers, in case a request that has timed out still arrives.
ABANDONED_KEPT = 20
STRAY_ROUNDS = 8640  # the expiries of a day, at the shortest interval
_READ_TOGETHER = 32


class RepositoryUpkeep:
    """Every method raises StorageFailed, ForeignRepository or NewerPointFormat."""

    def __init__(self, repository: Repository, storage: Storage) -> None:
        self._repository = repository
        self._storage = storage
        self._pack_lists: dict[str, tuple[str, ...]] = {}  # the names in each list of packs, by its hash
        self._rounds = 0
        self._old_strays: set[str] = set()

    def look(self, listing: PointListing | None = None) -> tuple[PointListing, dict[str, int]]:
        """Return the manifests, and the sizes of all objects."""
        listing = listing or self._repository.listing()
        for problem in listing.problems.values():
            if isinstance(problem, NewerPointFormat):
                raise problem
        return listing, {**listing.sizes, **self._repository.sizes(objects.PACKS)}

    def abandon_unfinished(self, listing: PointListing | None = None) -> tuple[PointListing, dict[str, int]]:
        """Remove the packs of a point that was never completed, and return what `look` finds afterwards.

        Its writer may still be alive. So its number is taken first, and its packs go only if that has succeeded.
        """
        listing, sizes = self.look(listing)
        self._storage.discard_unfinished()
        unfinished = [name for name in self._recent(listing, sizes) if number_of(name) > listing.highest_number]
        if not unfinished:
            return listing, sizes
        number = max(map(number_of, unfinished))
        abandoned = objects.sealed(self._repository.key, manifests.encode_abandoned(number))
        try:
            if self._storage.put_if_absent(point_name(number), abandoned):
                self.remove((), *self.look())
        except StorageFull:
            # That writer cannot complete its point here either, and checks for its packs when it tries.
            if self._repository.listing().highest_number == listing.highest_number:
                self.delete(unfinished)
                with suppress(StorageFull):
                    self._storage.put_if_absent(point_name(number), abandoned)
        return self.look()

    def needs(self, listing: PointListing, sizes: Mapping[str, int]) -> dict[int, Collection[str]]:
        """Return the names of each point's objects. One that cannot tell may need any pack up to its own number."""
        self._read_pack_lists(listing.manifests)
        needs: dict[int, Collection[str]] = {}
        for number, found in listing.findings.items():
            if isinstance(found, PointManifest) and (sha256 := found.documents[PACK_LIST].sha256) in self._pack_lists:
                own = {point_name(number), *(stored.name for stored in found.objects)}
                needs[number] = (*own, *self._pack_lists[sha256])
            elif found is not None:
                packs = (name for name in sizes if name not in listing.sizes and number_of(name) <= number)
                needs[number] = (point_name(number), *packs)
        return needs

    def remove(self, numbers: Collection[int], listing: PointListing, sizes: Mapping[str, int]) -> None:
        """Delete these points, and those of their packs and of the recent ones that no other point needs.

        Packs of a point that is under way stay.
        """
        highest = listing.highest_number
        stale = [n for n, found in listing.findings.items() if found is None and n < highest - ABANDONED_KEPT]
        needs = self.needs(listing, sizes)
        packs = {name for name in self._recent(listing, sizes) if number_of(name) <= highest}
        packs.update(*(needs[number] for number in numbers))
        packs.difference_update(listing.sizes, *(names for number, names in needs.items() if number not in numbers))
        self.delete([point_name(number) for number in (*numbers, *stale)])
        self.delete(packs)

    def strays(self, listing: PointListing, sizes: Mapping[str, int]) -> set[str]:
        return set(sizes).difference(listing.sizes, self._recent(listing, sizes), *self.needs(listing, sizes).values())

    def remove_old_strays(self) -> None:
        """Call this once a round. It deletes the strays that it has already found STRAY_ROUNDS calls ago."""
        if self._rounds % STRAY_ROUNDS == 0:
            if self._old_strays:
                self._repository.forget()
            strays = self.strays(*self.look())
            self.delete(strays & self._old_strays)
            self._old_strays = strays
        self._rounds += 1

    def delete(self, names: Collection[str]) -> None:
        for _ in in_parallel(self._storage.delete, sorted(names)):
            pass

    def crowded_out(
        self, listing: PointListing, sizes: Mapping[str, int], limit_bytes: int, gone: set[int]
    ) -> set[int]:
        """Return the points that have to go besides those in `gone`, so that the others fit into `limit_bytes`."""
        if not listing.points:
            return set()
        needs = {number: names for number, names in self.needs(listing, sizes).items() if number not in gone}
        # The highest number must stay taken, even by a damaged manifest.
        needs = {number: names for number, names in needs.items() if number <= listing.points[-1].number}
        return expiry.crowded_out(needs, sizes, listing.points[-1], limit_bytes)

    def _read_pack_lists(self, points: Collection[PointManifest]) -> None:
        reader = self._repository.reader
        documents = [point.documents[PACK_LIST] for point in points]
        known = {each.sha256: self._pack_lists[each.sha256] for each in documents if each.sha256 in self._pack_lists}
        new = [document for document in documents if document.sha256 not in known]
        for start in range(0, len(new), _READ_TOGETHER):
            group = new[start : start + _READ_TOGETHER]
            fetched = reader.fetch_intact(stored for document in group for stored in document.objects)
            for document in group:
                if document.sha256 not in known and all(stored in fetched for stored in document.objects):
                    rows = parse_json(reader.text(document, fetched))
                    known[document.sha256] = tuple(sys.intern(row[0]) for row in rows)
        self._pack_lists = known

    def _recent(self, listing: PointListing, sizes: Mapping[str, int]) -> list[str]:
        """Return the packs that were uploaded here for the newest point, or since."""
        times: list[datetime | None] = [point.at for point in listing.points[-2:]]
        origins = tuple(objects.origin(str(self._storage), at) for at in times or [None])
        return [name for name in sizes if name.endswith(origins)]
