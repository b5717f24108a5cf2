"""Sends on a replaced site's *remainder*: its waiting messages and tasks that its successor has not restored.

The replaced site takes a cut that goes on from the restored point, and so reads only what came after that. The serving
site restores those messages behind its own, and leaves a receipt. See `board.py` for the objects.
"""

import hashlib
import secrets
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from rmqcluster import __version__
from rmqcluster.backups.deciding.rules import UNSAVED
from rmqcluster.backups.deciding.terms import Tenure
from rmqcluster.backups.message_saving import schedulers_queues
from rmqcluster.backups.model import held
from rmqcluster.backups.model.batches import Batch, Omission, SavedQueue
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.contents import BACKUP_PARAMETER, Inventory, parse_contents
from rmqcluster.backups.model.held import HeldQueue
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.reading.brokers import EXACT_ROWS, EXCHANGE_TYPES
from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.backups.reading.cut import cut
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import differences, message_restoring, missing_queues
from rmqcluster.backups.restoring.differences import Effect
from rmqcluster.backups.restoring.importing import restore_definitions
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.sites.board import SITES, BoardView, SiteBoard
from rmqcluster.backups.storing.points import objects
from rmqcluster.backups.storing.points.objects import Damaged
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.backups.storing.points.repository import Repository
from rmqcluster.base.amounts import quantity
from rmqcluster.base.text import printable
from rmqcluster.errors import CommandFailed

BLOBS = "remainders"
INDEX = f"{SITES}/remainder-"
RECEIPT = f"{SITES}/received-"


def restored_point(repository: Repository, tenure: Tenure, own_ids: Collection[str]) -> Point | None:
    """Open this cluster's point from which its successor began, or return None if that is unknown or gone."""
    own = [point for point in tenure.points if point.cluster_id in own_ids]
    if (number := tenure.restored_point(own_ids)) is not None:
        return repository.point(number)
    if not own or not tenure.later_points or (tenure.terms and tenure.terms[-1].holder == tenure.holder):
        return None
    # A cluster that has taken over by a restore has noted the time of its backup.
    record = repository.point(tenure.later_points[-1].number).contents.parameter(BACKUP_PARAMETER)
    is_successor = record.get("continues") in own_ids
    numbers = [point.number for point in own if is_successor and int(point.at.timestamp()) == record.get("at")]
    return repository.point(numbers[0]) if numbers else None


def send(
    board: SiteBoard, name: str, brokers: Brokers, running: Inventory, base: Point | None, database: str | None
) -> None:
    """Write what came after the point `base`. Raises CommandFailed if a queue cannot be read."""
    blobs: list[str] = []
    prefix = f"{BLOBS}/{name}-{secrets.token_hex(4)}"  # An earlier attempt may have left others.

    def store(data: bytes) -> Blob:
        sealed = objects.sealed(board.repository.key, data)
        board.storage.put(f"{prefix}-{len(blobs)}", sealed)
        blobs.append(hashlib.sha256(sealed).hexdigest())
        return Blob(len(blobs) - 1, len(data))

    omitted = dict.fromkeys(schedulers_queues(running), Omission.TASKS)
    previous = {queue.key: _as_if_read(queue) for queue in (base.queues if base else ()) if _is_whole(queue)}
    queues = cut(brokers, previous, store, omitted.get)
    for queue in queues:
        if queue.saved.omission in UNSAVED:
            raise CommandFailed(f"{printable(queue.saved.name)} cannot be read: {queue.saved.problem}")
    index: dict[str, Any] = {"cluster_id": running.cluster_id, "prefix": prefix, "blobs": blobs, "tasks": {}}
    index["contents"] = {"definitions": running.definitions, "queues": running.queue_rows(), "is_exact": True}
    index["queues"] = [queue.as_json() for queue in queues]
    index["queues"] = [queue.as_json() for queue in _counted(SiteRemainder(board, name, index))]
    if database is not None:
        from rmqcluster.backups.sites import task_database  # psycopg is loaded only for a cluster that has tasks.

        index["tasks"] = task_database.unsent(database, base)
    board.create(INDEX + name, index)


def _is_whole(queue: HeldQueue) -> bool:
    return queue.saved.omission is None


def _as_if_read(queue: HeldQueue) -> HeldQueue:
    """Return the queue as a cut that has read all that the point has of it, and kept nothing."""
    read_to = max([queue.read_to, *(part.last for part in queue.in_motion)])
    saved = SavedQueue(*queue.key, queue.saved.type)
    return HeldQueue(saved, replicas=queue.replicas, read_to=read_to, bookmark=queue.bookmark)


def _counted(remainder: "SiteRemainder") -> Iterator[HeldQueue]:
    """Yield the queues that have messages, with the number that can be read back. Consumers' offsets are not sent."""
    counts = [0] * len(remainder.queues)
    for batch in remainder.batches():
        counts[batch.queue] += batch.messages
    for queue, count in zip(remainder.queues, counts, strict=True):
        if count:
            size_bytes = sum(part.bytes for part in queue.parts)
            yield replace(queue, saved=replace(queue.saved, messages=count, bytes=size_bytes, stored_offsets={}))


def unreceived(view: BoardView) -> list[str]:
    """Return the names of the remainders that have no receipt."""
    names = (each.removeprefix(INDEX) for each in sorted(view.names) if each.startswith(INDEX))
    return [name for name in names if RECEIPT + name not in view.names]


def receive(board: SiteBoard, name: str, site: BackupSite, database: str | None) -> str:
    """Restore a remainder, and return what it had. It may be interrupted and repeated. Raises CommandFailed."""
    index = board.read(INDEX + name)
    running = site.contents(EXACT_ROWS, EXCHANGE_TYPES)
    if index["cluster_id"] in running.own_ids:  # This site has gone back to serving, with those messages.
        remove(board, name)
        return "nothing"
    remainder = SiteRemainder(board, name, index)
    if tasks := len(index["tasks"].get("task") or ()):
        if database is None:
            raise CommandFailed(f"it has {quantity(tasks, 'task')}, and this site has no task database")
        from rmqcluster.backups.sites import task_database

        task_database.add(database, index["tasks"])
    if missing := {queue.key for queue in remainder.queues} - running.queues.keys():
        wanted = missing_queues.narrowed(remainder, running, missing).contents
        rows = [row for row in differences.deviations(wanted, running) if row.effect is Effect.ADD]
        restore_definitions(site, wanted, rows)
        running = site.contents()
    plan = message_restoring.plan(remainder, running, site.survey(running.version), RestoreOptions(adds=True), None)
    written = message_restoring.carry_out(site, remainder, plan, (), lambda _: None)
    for key, problem in written.problems.items():
        raise CommandFailed(f"{printable(key[1])} does not take its messages: {problem}")
    contents = f"{quantity(sum(remainder.count_messages()), 'message')} and {quantity(tasks, 'task')}"
    board.create(RECEIPT + name, {"contents": contents})
    message_restoring.forget_positions(site, plan)
    return contents


def receipt(board: SiteBoard, view: BoardView, name: str) -> str | None:
    """Return what the serving site has received, or None if it has not said so."""
    return printable(board.read(RECEIPT + name)["contents"]) if RECEIPT + name in view.names else None


def remove(board: SiteBoard, name: str) -> None:
    """Delete a remainder. The receipt goes last, or it would be restored again."""
    blobs = [each for each in board.storage.list(BLOBS) if each.startswith(f"{BLOBS}/{name}-")]
    for each in (INDEX + name, *blobs, RECEIPT + name):
        board.storage.delete(each)


class SiteRemainder:
    """A remainder as a `Backup`."""

    directory = None

    def __init__(self, board: SiteBoard, name: str, index: Mapping[str, Any]) -> None:
        self._board = board
        self._prefix: str = index["prefix"]
        self._hashes: Sequence[str] = index["blobs"]
        self.checksum = name
        self.contents = parse_contents(index["contents"])
        self.queues = [HeldQueue.from_json(row) for row in index["queues"]]
        self.saved_queues = tuple(queue.saved for queue in self.queues)
        versions = (__version__, self.contents.version)
        self.manifest = Manifest(datetime.now(UTC), index["cluster_id"], *versions, None, messages_included=True)

    def exists(self) -> bool:
        return True

    def count_messages(self) -> list[int]:
        return [queue.messages for queue in self.saved_queues]

    def batches(self, queues: Collection[int] | None = None) -> Iterator[Batch]:
        return held.batches(self.queues, self._read, queues)

    def dump(self) -> Iterator[bytes]:
        raise CommandFailed("a remainder has no whole task database")

    def _read(self, blob: Blob) -> bytes:
        name = f"{self._prefix}-{blob.number}"
        sealed = self._board.storage.get(name) or b""
        if hashlib.sha256(sealed).hexdigest() != self._hashes[blob.number]:
            raise Damaged(self._board.storage, name, "is missing or damaged")
        return objects.unsealed(self._board.repository.key, sealed)
