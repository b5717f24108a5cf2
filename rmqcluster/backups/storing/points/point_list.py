"""Lists the restore points of all of a cluster's storages. A point that several hosts have is listed once."""

import heapq
import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from rmqcluster.backups.deciding.rescues import Candidate
from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.model.summary import PointSummary, RowCount
from rmqcluster.backups.storing.points.objects import PACKS, POINTS, point_name
from rmqcluster.backups.storing.points.repository import PointListing, Repository
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.parallel import in_parallel
from rmqcluster.cluster.core.points import GapKind
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.storage import ReadableStorage
from rmqcluster.errors import RmqclusterError


@dataclass(frozen=True, slots=True, eq=False)
class ListedPoint:
    """A point, and the repository that has it."""

    repository: Repository
    summary: PointSummary
    pin: str = ""  # why it is kept, if it is the last one before a loss
    is_damaged: bool = False  # An object of it is missing, or has another size.
    also_in: tuple[str, ...] = ()  # the other places that have it whole

    @property
    def cluster_id(self) -> str:
        return self.summary.cluster_id

    @property
    def at(self) -> datetime:
        return self.summary.at

    @property
    def label(self) -> str:
        return f"the point of {in_both_zones(self.at)}"

    @property
    def time(self) -> str:
        """Its local time as `--at` takes it. That has the offset, so it means the same in any zone and season."""
        return self.at.astimezone().isoformat(timespec="seconds").replace("+00:00", "Z")

    @property
    def is_complete(self) -> bool:
        return all(gap.kind != GapKind.DEFINITIONS for gap in self.summary.gaps)

    @property
    def counts(self) -> Mapping[str, RowCount]:
        return self.summary.counts

    @property
    def tasks(self) -> int | None:
        database = self.summary.manifest.database
        return None if database is None else database.tasks


@dataclass(frozen=True, slots=True)
class PointList:
    points: list[ListedPoint]  # the oldest first
    problems: list[str]  # the storages and points that could not be read
    listings: Mapping[Repository, PointListing]

    def queues(self, choice: QueueChoice, *, needs_vhost: bool) -> dict[ListedPoint, list[SavedQueue]]:
        """Return what each point has of the chosen queues. One without messages, or a damaged one, is left out.

        Raises WrongArgument if the points have queues, but none with one of the chosen names. With `needs_vhost`, it
        is also raised if they have none in the chosen vhost.
        """
        seen: set[QueueName] = set()

        def is_chosen(queue: QueueName) -> bool:
            seen.add(queue)
            return choice.vhost in (None, queue[0]) and (not choice.names or queue[1] in choice.names)

        histories = {
            repository: repository.queue_history(is_chosen, listing) for repository, listing in self.listings.items()
        }
        known = {name for vhost, name in seen if choice.vhost in (None, vhost)}
        unknown = {*choice.names} - known
        if seen and (unknown or (needs_vhost and not known)):
            QueueChoice(tuple(sorted(unknown)), choice.vhost).among(seen, "the restore points")
        return {
            point: histories[point.repository][point.summary.number]
            for point in self.points
            if point.summary.manifest.messages_included and point.summary.number in histories[point.repository]
        }

    def candidates(self, choice: QueueChoice, own_ids: Collection[str]) -> dict[ListedPoint, Candidate]:
        """Return the points as `choosing.for_queues` needs them. Raises WrongArgument, as `queues` does."""
        queues = self.queues(choice, needs_vhost=True)
        found = {}
        for repository, listing in self.listings.items():
            history = {point.summary.number: saved for point, saved in queues.items() if point.repository is repository}
            found[repository] = repository.candidates(listing, history, own_ids)
        return {point: found[point.repository][point.summary.number] for point in self.points}


def read(storages: Sequence[ReadableStorage], key: BackupKey) -> PointList:
    """List the points. If no storage can be read, the first one's error is raised."""

    damaged: dict[Repository, set[int]] = {}

    def attempt(repository: Repository) -> PointListing | RmqclusterError:
        try:
            listing = repository.listing()
            if incomplete := repository.incomplete(listing, repository.sizes(PACKS)):
                remaining = repository.sizes(POINTS)  # The others have expired meanwhile.
                damaged[repository] = {number for number in incomplete if point_name(number) in remaining}
                gone = incomplete - damaged[repository]
                findings = {number: found for number, found in listing.findings.items() if number not in gone}
                listing = replace(listing, findings=findings)
            return listing
        except RmqclusterError as error:
            return error

    repositories = [Repository(storage, key) for storage in storages]
    results = dict(zip(repositories, in_parallel(attempt, repositories), strict=True))
    listings = {repository: result for repository, result in results.items() if isinstance(result, PointListing)}
    errors = [result for result in results.values() if isinstance(result, RmqclusterError)]
    if errors and not listings:
        raise errors[0]
    errors += [problem for listing in listings.values() for problem in listing.problems.values()]
    series = _each_once([_points(each, listing, damaged.get(each, ())) for each, listing in listings.items()])
    listings = {
        repository: listing.only(point.summary for point in points)
        for (repository, listing), points in zip(listings.items(), series, strict=True)
    }
    for repository in listings:  # Only now, so that each one's damage is its own.
        repository.reader.spares = [other.reader for other in listings if other is not repository]
    # Within a repository the numbers give the order, which holds even if the clock was set back.
    merged = heapq.merge(*map(_timed, series), key=lambda timed: timed[0])
    return PointList([point for _, point in merged], list(map(str, errors)), listings)


def _timed(points: Sequence[ListedPoint]) -> Iterator[tuple[float, ListedPoint]]:
    """Yield each point with its Unix time. Once the clock has been set back, the running clock continues that."""
    began_at = -math.inf
    for point in points:
        began_at = max(began_at, point.at.timestamp() - point.summary.running_seconds)
        yield began_at + point.summary.running_seconds, point


def _each_once(series: Sequence[Sequence[ListedPoint]]) -> list[list[ListedPoint]]:
    """Leave each point to one repository: one in which it is whole and, among those, the one that is furthest ahead."""
    copies: dict[tuple[int, datetime, str], list[ListedPoint]] = {}
    for points in sorted(series, key=lambda points: (-points[-1].summary.number if points else 0, -len(points))):
        for point in points:
            copies.setdefault((point.summary.number, point.at, point.cluster_id), []).append(point)
    chosen = {}
    for same in copies.values():
        best = min(same, key=lambda point: point.is_damaged)
        others = tuple(str(point.repository) for point in same if point is not best and not point.is_damaged)
        chosen[best] = replace(best, pin=same[0].pin, also_in=others)
    return [[chosen[point] for point in points if point in chosen] for points in series]


def _points(repository: Repository, listing: PointListing, damaged: Collection[int]) -> list[ListedPoint]:
    pinned = listing.pinned
    return [
        ListedPoint(repository, each, pinned.get(each.number, ""), each.number in damaged) for each in listing.points
    ]
