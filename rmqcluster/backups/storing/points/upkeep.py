"""Removes what a repository no longer needs. It needs no more room than it has just made.

A manifest always goes before its packs, so a kill leaves only packs that no point names.

Such a pack goes at once if its name shows that it was uploaded here for one of the last points. Any other is a *stray*.
Somebody may be copying a repository here, whose manifests have yet to arrive, so a stray stays for a long time.
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from datetime import datetime

from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.storing.points import manifests, objects
from rmqcluster.backups.storing.points.manifests import PointManifest
from rmqcluster.backups.storing.points.objects import NewerPointFormat, number_of, point_name
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.base.parallel import in_parallel
from rmqcluster.destinations.storage import Storage, StorageFull

# An abandoned manifest stays for this many numbers, in case a request that has timed out still arrives.
ABANDONED_KEPT = 20
STRAY_ROUNDS = 8640  # the expiries of a day, at the shortest interval
NeededStamps = Callable[[], Collection[float]]  # asks for the Unix times of the points that restores need


class RepositoryUpkeep:
    """Every method raises StorageFailed, ForeignRepository or NewerPointFormat, and what `needed_stamps` raises."""

    def __init__(self, repository: Repository, storage: Storage, needed_stamps: NeededStamps) -> None:
        self._needed_stamps = needed_stamps
        self._repository = repository
        self._storage = storage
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
        pack_lists = self._repository.pack_lists(listing)
        needs: dict[int, Collection[str]] = {}
        for number, found in listing.findings.items():
            if isinstance(found, PointManifest) and number in pack_lists:
                own = {point_name(number), *(stored.name for stored in found.objects)}
                needs[number] = (*own, *pack_lists[number])
            elif found is not None:
                packs = (name for name in sizes if name not in listing.sizes and number_of(name) <= number)
                needs[number] = (point_name(number), *packs)
        return needs

    def needed(self, listing: PointListing) -> set[int]:
        """Return the points that a running or unfinished restore needs."""
        stamps = self._needed_stamps()
        return {point.number for point in listing.points if point.at.timestamp() in stamps}

    def remove(self, numbers: Collection[int], listing: PointListing, sizes: Mapping[str, int]) -> set[int]:
        """Delete these points, and those of their packs and of the recent ones that no other point needs.

        Packs of a point that is under way stay, and so does a point that a restore has just begun to need. Returns
        the points that are gone.
        """
        highest = listing.highest_number
        stale = [n for n, found in listing.findings.items() if found is None and n < highest - ABANDONED_KEPT]
        needs = self.needs(listing, sizes)
        self.delete([point_name(number) for number in stale])
        numbers = self.remove_manifests(numbers, listing)
        packs = {name for name in self._recent(listing, sizes) if number_of(name) <= highest}
        packs.update(*(needs[number] for number in numbers))
        packs.difference_update(listing.sizes, *(names for number, names in needs.items() if number not in numbers))
        self.delete(packs)
        return numbers

    def remove_manifests(self, numbers: Collection[int], listing: PointListing) -> set[int]:
        """Delete these points' manifests, unless a restore has just begun to need one. Return those that are gone."""
        self.delete([point_name(number) for number in numbers])
        return set(numbers) - self._put_back_needed(numbers, listing) if numbers else set()

    def _put_back_needed(self, numbers: Collection[int], listing: PointListing) -> set[int]:
        """Write those of these deleted manifests again that are or may be needed, and return their numbers.

        A restore marks its point, and then looks whether the manifest is there. So either it finds that gone, or this
        finds the mark.
        """
        deleted = {each.summary.number: each for each in listing.manifests if each.summary.number in numbers}
        needed = set(deleted)
        try:
            needed &= self.needed(listing)
        finally:
            for number in needed:
                data = objects.sealed(self._repository.key, manifests.encode(deleted[number]))
                self._storage.put_if_absent(point_name(number), data)
        return needed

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
        self, listing: PointListing, sizes: Mapping[str, int], limit_bytes: int, gone: set[int], needed: set[int]
    ) -> set[int]:
        """Return the points that have to go besides those in `gone`, so that the others fit into `limit_bytes`."""
        if not listing.points:
            return set()
        needs = {number: names for number, names in self.needs(listing, sizes).items() if number not in gone}
        # The highest number must stay taken, even by a damaged manifest.
        needs = {number: names for number, names in needs.items() if number <= listing.points[-1].number}
        return expiry.crowded_out(needs, sizes, listing.points[-1], limit_bytes, needed)

    def _recent(self, listing: PointListing, sizes: Mapping[str, int]) -> list[str]:
        """Return the packs that were uploaded here for the newest point, or since."""
        times: list[datetime | None] = [point.at for point in listing.points[-2:]]
        origins = tuple(objects.origin(str(self._storage), at) for at in times or [None])
        return [name for name in sizes if name.endswith(origins)]
