"""Chooses and opens the restore point that `restore` is to use."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from rmqcluster.backups.deciding import choosing, retention
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import point_reports, sources
from rmqcluster.backups.restoring.restore_plan import DEFINITIONS, MESSAGES, TASKS
from rmqcluster.backups.restoring.sources import RestoreSource
from rmqcluster.backups.storing.points.point_list import ListedPoint, PointList
from rmqcluster.base.commands import Command
from rmqcluster.base.moments import in_both_zones
from rmqcluster.base.text import listed, printable


class WantedTime(NamedTuple):
    """The value of `--at`."""

    moment: datetime
    has_seconds: bool  # Only then can it name one point, as a file's name does.


def whole(
    found: PointList, wanted: WantedTime | None, only: str | None, options: str = "", site: BackupSite | None = None
) -> RestoreSource:
    """Open the last point until this time, or the newest. With a `site`, its cluster's successors are left out.

    Raises OperationRefused if that point has lost much of what an earlier one has, unless its exact time was given.
    `options` are the words that the advised commands have to repeat.
    """
    points = _all(found)
    if site is not None and len({point.cluster_id for point in points}) > 1:
        points = choosing.without_successors(points, site.contents().own_ids, wanted and wanted.moment)
    point = points[-1] if wanted is None else choosing.last_until(points, wanted.moment)
    earlier = points[: points.index(point)][::-1]
    if wanted is None or not wanted.has_seconds or point.at.replace(microsecond=0) != wanted.moment:
        for other in earlier:
            if lost := ", ".join(_losses(other, point, only)):
                more = (f" --only {only}" if only else "") + (f" {options}" if options else "")
                raise choosing.refusal(
                    f"{point.label} has less than {other.label} ({lost}). Choose one by its exact time:\n"
                    f"  the earlier:  {Command(f'restore --at {other.time}{more}')}\n"
                    f"  the later:    {Command(f'restore --at {point.time}{more}')}"
                )
    pinned = [other for other in earlier if other.pin and only in (None, MESSAGES)][: choosing.NOTES_MAX]
    notes = [f"note: {other.label} is the last one {printable(other.pin, 200)}" for other in pinned]
    if points[-1] is not found.points[-1]:
        notes.append(f"note: another cluster has made later points, up to {found.points[-1].label}")
    return _opened(point, wanted, [*notes, *(f"note: it lacks {line}" for line in point_reports.gap_lines(point))])


def for_rehearsal(found: PointList, wanted: WantedTime | None) -> RestoreSource:
    """Open the last point until this time, or the newest, however little it has."""
    points = _all(found)
    point = points[-1] if wanted is None else choosing.last_until(points, wanted.moment)
    return _opened(point, wanted, [f"note: it lacks {line}" for line in point_reports.gap_lines(point)])


def _losses(earlier: ListedPoint, later: ListedPoint, only: str | None) -> Iterator[str]:
    """Yield the reasons why the operator may rather want the earlier point."""
    yield from retention.losses(
        earlier, later, of_definitions=only in (None, DEFINITIONS), of_tasks=only in (None, TASKS)
    )
    before, after = earlier.summary.messages, later.summary.messages
    has_what_later_lacks = earlier.repository is later.repository and earlier.summary.number in later.summary.kept
    is_before_loss = earlier.pin or has_what_later_lacks or earlier.summary.cluster_id != later.summary.cluster_id
    if only in (None, MESSAGES) and is_before_loss and retention.has_lost_most(before, after):
        yield f"messages: {after:,} instead of {before:,}"


def for_queues(site: BackupSite, found: PointList, wanted: WantedTime | None, choice: QueueChoice) -> RestoreSource:
    """Open the point from which these queues get their messages back. See `choosing.for_queues`."""
    points = _all(found)
    present = sources.present(site, points[-1].at)
    listed = found.candidates(choice, site.contents().own_ids)
    if listed[points[-1]].is_watched:  # Only a comparison of clocks could say that the brokers may have missed a loss.
        present = replace(present, queues=None)
    candidates = {}
    for previous, point in zip([None, *points], points, strict=False):
        candidate = replace(listed[point], label=point.label, argument=f"--at {point.time}")
        # Where points have no record of losses, a pin shows that there was one, but not in which queue.
        follows_pin = previous is not None and previous.pin and not listed[previous].is_watched
        if follows_pin or not (candidate.is_watched or present.record.is_known):
            candidate = replace(candidate, record=replace(candidate.record, since=math.inf))
        candidates[candidate] = point
    offer = sources.offer_for(site, list(candidates), present, choice, wanted and wanted.moment)
    return _opened(candidates[offer.backup], wanted, offer.lines, offer)


def _all(found: PointList) -> list[ListedPoint]:
    if not found.points:
        places = " or ".join(str(repository.storage) for repository in found.listings) or "this cluster"
        advice = f"Check that address, name a backup file, or see why none was made:  {Command('status')}"
        raise choosing.refusal(f"there is no restore point in {places}. {advice}")
    return found.points


def _opened(
    point: ListedPoint, wanted: WantedTime | None, notes: Sequence[str], offer: choosing.BackupOffer | None = None
) -> RestoreSource:
    asked = [f"The time is {in_both_zones(wanted.moment)}."] if wanted else []
    lines = (*asked, f"The backup is {point.label}, in {printable(str(point.repository), 200)}.", *notes)
    backup = point.repository.point(point.summary.number)
    fields = {"point": point_reports.point_json(point)}
    source = RestoreSource(point.label, backup, lines, fields, offer, asks=True, argument=f"--at {point.time}")
    if not point.is_damaged:
        return source
    sizes = point.repository.reader.sizes_of([pack.stored for pack in backup.packs])
    queues, has_tasks = backup.damaged_parts(sizes)
    names = [*(printable(" ".join(queue), 120) for queue in sorted(queues)), *["the task database"] * has_tasks]
    note = [f"note: it is DAMAGED, and lacks data of {listed(tuple(names))}"] if names else []
    return replace(source, lines=(*lines, *note), damaged_queues=queues, has_damaged_tasks=has_tasks)
