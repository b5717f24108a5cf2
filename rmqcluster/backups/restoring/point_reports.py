"""Formats the list of restore points, as text and as JSON."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, replace

from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.storing.points.point_list import ListedPoint, PointList
from rmqcluster.base.amounts import size_in_words
from rmqcluster.base.commands import Command
from rmqcluster.base.text import printable
from rmqcluster.cluster.status.backups import gap_words
from rmqcluster.cluster.status.format import aligned, duration

Queues = Mapping[ListedPoint, Sequence[SavedQueue]]  # what each point has of the chosen queues


def list_json(found: PointList, queues: Queues | None) -> dict[str, object]:
    points = [
        point_json(point) | ({} if queues is None else {"queues": _queues_json(queues.get(point))})
        for point in found.points
    ]
    return {"points": points, "problems": found.problems}


def point_json(point: ListedPoint) -> dict[str, object]:
    summary = point.summary
    return {
        "at": point.at.isoformat(timespec="seconds"),
        "number": summary.number,
        "place": str(point.repository),
        "also_in": list(point.also_in),
        "cluster_id": summary.cluster_id,
        "definitions": {section: count.total for section, count in summary.counts.items()},
        "messages": summary.messages,
        "message_bytes": summary.message_bytes,
        "tasks": point.tasks,
        "directory_included": summary.has_directory,
        "gaps": [asdict(gap) for gap in summary.gaps],
        "pinned": point.pin or None,
        "damaged": point.is_damaged,
    }


def _queues_json(queues: Sequence[SavedQueue] | None) -> list[dict[str, object]] | None:
    return None if queues is None else [queue.as_json() for queue in queues]


def list_lines(found: PointList, queues: Queues | None) -> Iterator[str]:
    """Yield a table of the points, the oldest first. With `queues`, it counts only the messages of those."""
    if not found.points:
        yield f"There is no restore point. To see why, type:  {Command('status')}"
        return
    counted = ("QUEUES", "MESSAGES", "SIZE", "TASKS") if queues is None else ("MESSAGES", "SIZE")
    rows = [("TIME", *counted, "WHERE", "NOTES")]
    for point in found.points:
        counts = _totals(point) if queues is None else _of_queues(queues.get(point))
        copies = f" and {len(point.also_in)} more" if point.also_in else ""
        rows.append((point.time, *counts, printable(str(point.repository), 120) + copies, _notes(point)))
    yield from aligned(rows)
    if any(point.is_damaged for point in found.points):
        yield f"A damaged point has lost objects. To see of which queues, type:  {Command('restore --at TIME --plan')}"
    yield from (f"The newest lacks {line}" for line in gap_lines(found.points[-1]))
    if len(whole := [point for point in found.points if not point.is_damaged]) > 1:
        reach = duration(max(0, (whole[-1].at - whole[0].at).total_seconds()))
        yield f"The points reach back {reach} from the newest, to {whole[0].time}."


def gap_lines(point: ListedPoint) -> Iterator[str]:
    """Yield what a point lacks, each with its details."""
    for gap in point.summary.gaps:
        yield printable(gap_words(gap), 400)


def _totals(point: ListedPoint) -> tuple[str, ...]:
    summary = point.summary
    tasks = "-" if point.tasks is None else f"{point.tasks:,}"
    return f"{point.counts['queues'].total:,}", f"{summary.messages:,}", size_in_words(summary.message_bytes), tasks


def _of_queues(queues: Sequence[SavedQueue] | None) -> tuple[str, str]:
    if queues is not None and not queues:
        return "no such queue", "-"
    if queues is None or not any(queue.is_saved for queue in queues):
        return "not saved", "-"
    messages = f"{sum(queue.messages for queue in queues):,}"
    is_partial = any(queue.omission and queue.left_out != 0 for queue in queues)
    return messages + " (not all)" * is_partial, size_in_words(sum(queue.bytes for queue in queues))


def _notes(point: ListedPoint) -> str:
    lacking = ", ".join(printable(gap_words(replace(gap, detail=""))) for gap in point.summary.gaps)
    damage = "DAMAGED" if point.is_damaged else ""
    return "; ".join(filter(None, (damage, printable(point.pin, 120), lacking and f"lacks {lacking}")))
