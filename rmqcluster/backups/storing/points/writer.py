"""Adds restore points to a repository, and expires them.

A point exists once its manifest does, and that is written last. Its number is claimed by put-if-absent, and a pack is
removed only when the number that it was written for is taken. So a second writer costs points, but damages none.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from rmqcluster.backups.deciding import expiry
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.bound import Bound
from rmqcluster.backups.storing.points.checking import ObjectCheck
from rmqcluster.backups.storing.points.draft import Draft
from rmqcluster.backups.storing.points.objects import Stored
from rmqcluster.backups.storing.points.point import QUEUES, Point
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.backups.storing.points.upkeep import NeededStamps, RepositoryUpkeep
from rmqcluster.backups.storing.points.upload import Upload, VolumeRoom
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.storage import Storage

CRAMPED_SECONDS = expiry.DAY  # how long the warning lasts, on the running clock
FitAside = Callable[[int], int]  # see `AsideUpkeep.fit`


@dataclass(frozen=True, slots=True)
class Expired:
    numbers: frozenset[int]
    is_cramped: bool  # A local volume's bound has lately removed points before their time.
    damage: tuple[str, ...]  # what was found to be lost since the last expiry, and each unreadable manifest
    lost: frozenset[int]  # the points that were found since then to have vanished, or to lack an object
    oldest_at: float | None = None  # the Unix time of the first point that remains


class PointWriter:
    """Keep one for as long as you write, since it remembers what it has read and checked. Use it from one thread.

    `limit_bytes` is for a local volume. Every method raises StorageFailed, ForeignRepository or NewerPointFormat.
    """

    def __init__(
        self,
        storage: Storage,
        key: BackupKey,
        limit_bytes: int | None = None,
        needed_stamps: NeededStamps = tuple,
        *,
        is_limit_chosen: bool = True,
        fit_aside: FitAside | None = None,
    ) -> None:
        self.repository = Repository(storage, key)
        self._storage = storage
        self._fit_aside = fit_aside or (lambda _: 0)
        self._upkeep = RepositoryUpkeep(self.repository, storage, needed_stamps)
        self._check = ObjectCheck(self.repository.reader)
        self._bound = None if limit_bytes is None else Bound(storage, limit_bytes, is_chosen=is_limit_chosen)
        self._copies: dict[Stored, bytes] = {}
        self._queues: dict[str, tuple[HeldQueue, ...]] = {}
        self._cramped_at: float | None = None
        self._lost: set[str] = set()
        self._expected: set[int] = set()  # the points that the last expiry has left
        self._vanished: set[int] = set()
        self._reported: set[int] = set()  # as lost

    def expect(self, number: int) -> None:
        """Have the next `begin` miss this point if it is gone, unless another writer has added a later one."""
        self._expected.add(number)

    def forget_expected(self) -> None:
        """Miss no point at the next `begin`, because another site may expire them until then."""
        self._expected = set()

    def begin(self, listing: PointListing | None = None, cluster_id: str = "") -> Draft:
        """Begin the next point. Any earlier draft, also one of another process, can no longer be completed.

        A `listing` that the caller has just made saves its requests. `cluster_id` goes into a new label.
        """
        was_labelled = listing is not None and listing.is_labelled
        listing, sizes = self._upkeep.abandon_unfinished(listing)
        if was_labelled and not listing.is_labelled:  # A share was unmounted, and this is its mount point.
            raise objects.Damaged(self._storage, objects.LABEL, "has vanished while a point was being begun")
        if max((point.number for point in listing.points), default=0) <= max(self._expected, default=0):
            self._vanished |= self._expected - {number for number, found in listing.findings.items() if found}
        self._expected = set()
        if not listing.is_labelled:
            self._label(cluster_id)
        previous = self._checked_previous(listing, sizes)
        room = None
        if self._bound is not None:
            needs = self._upkeep.needs(listing, sizes)
            fixed_bytes = _fixed_bytes(listing, needs, sizes, self._upkeep.needed(listing))
            needed_bytes = fixed_bytes - _fixed_bytes(listing, needs, sizes, ())
            usable_bytes = self._bound.usable_bytes(sizes)
            used_bytes = sum(sizes.values()) + self._fit_aside(sum(sizes.values()))
            shrink = partial(self._shrink, usable_bytes)
            room = VolumeRoom(self._bound, usable_bytes, used_bytes, fixed_bytes, needed_bytes, shrink)
        number = listing.highest_number + 1
        newest = next(reversed(listing.points), None)
        origin = objects.origin(str(self._storage), newest.at if newest else None)
        self._queues = {}
        remembered = (self._check.damaged, self._copies, self._queues)
        upload = Upload(self.repository, self._storage, number, origin, room, *remembered)
        return Draft(upload, previous, newest)

    def expire(self) -> Expired:
        """Remove old points, unused packs and what a failed draft has left. This works on a full destination."""
        listing, sizes = self._upkeep.abandon_unfinished()
        numbers = expiry.expired(listing.points, listing.problems)
        needed = self._upkeep.needed(listing) if numbers or self._bound else set()
        numbers -= needed
        if self._bound is not None:
            numbers |= self._crowded_out(listing, sizes, self._bound.usable_bytes(sizes), numbers, needed)
        numbers = self._upkeep.remove(numbers, listing, sizes)
        self._upkeep.remove_old_strays()
        now = listing.points[-1].running_seconds if listing.points else 0
        is_cramped = self._cramped_at is not None and now - self._cramped_at < CRAMPED_SECONDS
        damage = [f"{name} in {self._storage} was missing or damaged" for name in sorted(self._lost)]
        damage += [str(problem) for number, problem in listing.problems.items() if number not in numbers]
        self._lost = set()
        self._expected = {point.number for point in listing.points} - numbers
        lost = self._vanished | ({*listing.problems, *self.repository.incomplete(listing, sizes)} - numbers)
        news, self._reported, self._vanished = lost - self._reported, lost, set()
        remaining = (point.at.timestamp() for point in listing.points if point.number not in numbers | lost)
        return Expired(frozenset(numbers), is_cramped, tuple(damage), frozenset(news), next(remaining, None))

    def _label(self, cluster_id: str) -> None:
        label = objects.label(self.repository.key, cluster_id)
        if not self._storage.put_if_absent(objects.LABEL, label) and not self.repository.listing().is_labelled:
            self._storage.put(objects.LABEL, label)  # It was damaged. `listing` refuses another key's repository.

    def _checked_previous(self, listing: PointListing, sizes: Mapping[str, int]) -> Point | None:
        """Open the newest point, and check a share of its objects. Return None if its documents are lost."""
        if not listing.manifests:
            return None
        newest = listing.manifests[-1]
        needed = set(newest.objects)
        self._copies = {stored: data for stored, data in self._copies.items() if stored in needed}
        self._copies |= self.repository.reader.fetch_intact(needed - self._copies.keys())
        if unreadable := needed - self._copies.keys():
            self._lost |= {stored.name for stored in unreadable}
            return None
        point = Point(self.repository.reader, newest, self._copies)
        if (queues := self._queues.get(newest.documents[QUEUES].sha256)) is not None:
            point.queues = queues  # Parsing thousands of them again would be most of a point's work.
        lost = self._check.run([*needed, *(pack.stored for pack in point.packs)], sizes)
        self._lost |= {stored.name for stored in lost}
        for stored in lost & needed:  # Earlier points may share it, and this repairs them too.
            self._storage.put(stored.name, self._copies[stored])
            lost.remove(stored)
        return point

    def _shrink(self, usable_bytes: int, limit_bytes: int) -> int:
        """Remove points until the others fit into `limit_bytes`, if that can be done. Return what they take then."""
        listing, sizes = self._upkeep.look()
        needs = self._upkeep.needs(listing, sizes)
        needed = self._upkeep.needed(listing)
        if _fixed_bytes(listing, needs, sizes, needed) > limit_bytes:
            return _size_of(needs, needs, sizes)
        new_bytes = usable_bytes - limit_bytes
        limit_bytes -= self._fit_aside(new_bytes + _size_of(needs, needs, sizes))  # What was set aside goes first.
        numbers = self._upkeep.remove(self._crowded_out(listing, sizes, limit_bytes, set(), needed), listing, sizes)
        self._upkeep.delete(self._upkeep.strays(listing, sizes))  # The bound comes before their period of grace.
        kept_bytes = _size_of(needs.keys() - numbers, needs, sizes)
        return kept_bytes + self._fit_aside(new_bytes + kept_bytes)

    def _crowded_out(
        self, listing: PointListing, sizes: Mapping[str, int], limit_bytes: int, gone: set[int], needed: set[int]
    ) -> set[int]:
        numbers = self._upkeep.crowded_out(listing, sizes, limit_bytes, gone, needed)
        if numbers:
            self._cramped_at = listing.points[-1].running_seconds
        return numbers


def _fixed_bytes(
    listing: PointListing, needs: Mapping[int, Collection[str]], sizes: Mapping[str, int], needed: Collection[int]
) -> int:
    """Return the size of the points that no bound removes: the `needed`, the newest, and unreadable ones after it."""
    newest = listing.points[-1].number if listing.points else 0
    return _size_of((number for number in needs if number >= newest or number in needed), needs, sizes)


def _size_of(numbers: Iterable[int], needs: Mapping[int, Collection[str]], sizes: Mapping[str, int]) -> int:
    return sum(sizes.get(name, 0) for name in {name for number in numbers for name in needs[number]})
