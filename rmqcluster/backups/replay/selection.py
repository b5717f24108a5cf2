"""Offers messages that were found in the replay log as a `Backup`, from which a restore takes them."""

import hashlib
import queue
import threading
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import chain

from rmqcluster import __version__
from rmqcluster.backups.model.batches import Batch, SavedQueue
from rmqcluster.backups.model.contents import Inventory
from rmqcluster.backups.model.held import BATCH_MESSAGES
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.replay import finding
from rmqcluster.backups.replay.model import Found, ReplayQuery, departures
from rmqcluster.backups.storing.points.point import Point
from rmqcluster.base import parallel
from rmqcluster.errors import CommandFailed

BATCH_BYTES = 4 * 2**20
PARTS_AHEAD = 2


class ReplaySelection:
    """The `found` messages of one queue. Those up to the query's `saved_to`, and the definitions, come from `point`.

    With a `mark`, each message from the replay log gets the header that marks a replay.
    """

    directory = None

    def __init__(
        self,
        site: BackupSite,
        running: Inventory,
        query: ReplayQuery,
        found: Found,
        *,
        point: Point | None = None,
        mark: str | None = None,
    ) -> None:
        self._site = site
        self._query = query
        self._found = found
        self._point = point
        self._mark = mark
        self._key = (found.vhost, query.name)
        now = Manifest(datetime.now(UTC), running.cluster_id, __version__, running.version, None)
        self.manifest = replace(point.manifest if point else now, database=None, messages_included=True)
        self.contents = point.contents if point else running
        # A queue that has had no consumer may be a delay queue, whose messages keep their schedule.
        saved = [each for each in (point.saved_queues or () if point else ()) if each.key == self._key]
        has_consumers = saved[0].has_consumers if saved else mark is not None
        self.saved_queues = (
            SavedQueue(*self._key, "quorum", found.messages, found.size_bytes, has_consumers=has_consumers),
        )
        digest = hashlib.sha256(repr(self._key).encode())
        for stretch in found.stretches:
            digest.update(stretch.rows)
        self.checksum = digest.hexdigest()

    def exists(self) -> bool:
        return self._point is None or self._point.exists()

    def count_messages(self) -> list[int]:
        return [self._found.messages]

    def dump(self) -> Iterator[bytes]:
        raise CommandFailed("the replay log has no task database")

    def batches(self, _queues: Collection[int] | None = None) -> Iterator[Batch]:
        """Yield the messages in the order of their queue's log. The batches do not depend on which member has them."""
        waiting: list[memoryview] = []
        size_bytes = 0
        for record in chain(self._from_point(), self._from_members()):
            waiting.append(record)
            size_bytes += len(record)
            if len(waiting) >= BATCH_MESSAGES or size_bytes >= BATCH_BYTES:
                yield Batch(0, len(waiting), b"".join(waiting))
                waiting, size_bytes = [], 0
        if waiting:
            yield Batch(0, len(waiting), b"".join(waiting))

    def _from_point(self) -> Iterator[memoryview]:
        if self._point is None or not self._query.saved_to:
            return
        (stretch,) = self._found.stretches
        rows = stretch.rows[: finding.position_of(stretch.rows, self._query.saved_to + 1)]
        saved = self._point.records(self._key)
        for wanted in departures(rows):
            index, record = next((each for each in saved if each[0] >= wanted.at_index), (0, memoryview(b"")))
            if index != wanted.at_index:
                raise CommandFailed(f"{self._point} lacks entry {wanted.at_index} of the queue's log")
            yield record

    def _from_members(self) -> Iterator[memoryview]:
        def read(sink: Callable[[bytes], None]) -> None:
            argument = {"stretches": [stretch.as_json() for stretch in self._found.stretches], "mark": self._mark}
            self._site.ask_about_replay("read", argument, BatchOperator(lambda _: None, "", 0, sink))

        if any(stretch.runs for stretch in self._found.stretches):
            yield from (record for _, record in finding.records(_pulled(read)))


def _pulled(push: Callable[[Callable[[bytes], None]], None]) -> Iterable[bytes]:
    """Yield what `push` gives to the function that it is called with. It runs on a thread, a little ahead."""
    parts: queue.Queue[bytes | None] = queue.Queue(PARTS_AHEAD)
    is_unwanted = threading.Event()

    def put(part: bytes | None) -> None:
        while not is_unwanted.is_set():
            with suppress(queue.Full):
                return parts.put(part, timeout=1)
        raise CommandFailed("no more messages are wanted")

    def push_all(_: None) -> None:
        try:
            push(put)
        finally:
            put(None)

    pushing = parallel.begin(push_all, None)
    try:
        yield from iter(parts.get, None)
        pushing.result()
    finally:
        is_unwanted.set()
