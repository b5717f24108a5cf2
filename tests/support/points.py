"""Makes restore points without brokers. A message is a record of bytes, which only a broker would take apart."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import Inventory, Replicated
from rmqcluster.backups.model.held import ROW, ROW_COUNT, HeldQueue, SavedPart
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.summary import Pin, PointSummary
from rmqcluster.backups.storing.points.draft import Draft
from rmqcluster.backups.storing.points.point import Point, PointContents
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.backups.storing.points.writer import PointWriter
from rmqcluster.deploy.backups.keys import BackupKey
from rmqcluster.destinations.storage import Storage

START = datetime(2026, 3, 2, 9, 30, tzinfo=UTC)
EVERY_SECONDS = 60
# Each queue's messages, by their index in its log.
Backlog = Mapping[str, Mapping[int, bytes]]


def contents_of(queues: Sequence[HeldQueue], at: datetime = START, cluster_id: str = "shop") -> PointContents:
    definitions = {
        "users": [{"name": "admin"}],
        "queues": [{"vhost": "/", "name": queue.saved.name, "durable": True, "arguments": {}} for queue in queues],
    }
    inventory = Inventory(definitions, {queue.key: Replicated("quorum", ("rabbit@a",)) for queue in queues})
    manifest = Manifest(at, cluster_id, "1.0.0", "4.2.5", None, messages_included=True)
    return PointContents(manifest, inventory, queues)


def cut(draft: Draft, backlog: Backlog) -> list[HeldQueue]:
    """Store each message that the previous point lacks, in a part of its own."""
    previous = draft.held_queues()
    queues = []
    for name, messages in backlog.items():
        known = {part.first: part for part in previous["/", name].parts} if ("/", name) in previous else {}
        parts = tuple(known.get(index) or _part(draft, index, record) for index, record in messages.items())
        saved = SavedQueue("/", name, "quorum", len(parts), sum(part.bytes for part in parts))
        queues.append(HeldQueue(saved, parts, heads=((0, min(messages)),) if messages else ()))
    return queues


def _part(draft: Draft, index: int, record: bytes) -> SavedPart:
    blob = draft.store(ROW_COUNT.pack(1) + ROW.pack(index, 0, 1, len(record)) + record)
    return SavedPart(blob, index, index, 1, len(record), ((0, index),))


def add_point(
    writer: PointWriter,
    backlog: Backlog,
    at: datetime | None = None,
    *,
    every_seconds: float = EVERY_SECONDS,
    pins: Iterable[Pin] = (),
    directory: bytes | None = None,
) -> PointSummary:
    """Write a point. By default its time follows from its number."""
    draft = writer.begin()
    contents = contents_of(cut(draft, backlog), at or START + timedelta(seconds=every_seconds * draft.number))
    return draft.commit(replace(contents, directory=directory), every_seconds, pins)


def records_of(point: Point) -> dict[str, list[bytes]]:
    found: dict[str, list[bytes]] = {queue.saved.name: [] for queue in point.queues}
    for batch in point.batches():
        found[point.queues[batch.queue].saved.name].append(bytes(batch.records))
    return found


def restored(storage: Storage, key: BackupKey) -> dict[int, dict[str, list[bytes]]]:
    """Read all messages of each listed point, as a new process would."""
    repository = Repository(storage, key)
    return {point.number: records_of(repository.point(point.number)) for point in repository.listing().points}


def records(backlog: Backlog) -> dict[str, list[bytes]]:
    return {name: list(messages.values()) for name, messages in backlog.items()}


def size_of(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())
