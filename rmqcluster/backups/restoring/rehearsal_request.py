"""Restores a backup into a throw-away broker, reads that broker back, and compares. This runs where RabbitMQ is.

The backup stays on the operator's host. Its definitions come with the request, and its batches through the `Operator`.
"""

import hashlib
import io
import os
import struct
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from rmqcluster import __version__
from rmqcluster.access.session import Session
from rmqcluster.backups.message_saving import MessageOptions, MessageSource
from rmqcluster.backups.model.batches import Batch, SavedQueue, parse_index, read_batches
from rmqcluster.backups.model.contents import QueueName, parse_contents
from rmqcluster.backups.model.manifest import Manifest
from rmqcluster.backups.model.message_choice import QueueChoice
from rmqcluster.backups.reading import brokers
from rmqcluster.backups.reading.message_progress import BatchOperator
from rmqcluster.backups.reading.site import BackupSite
from rmqcluster.backups.restoring import message_requests, reports, restoring
from rmqcluster.backups.restoring.message_requests import BackupMessagesRequest
from rmqcluster.backups.restoring.message_restoring import RestoreOptions
from rmqcluster.backups.restoring.rehearsing import RehearsalRequest
from rmqcluster.backups.restoring.restore_plan import plan_restore
from rmqcluster.backups.restoring.throw_away_broker import throw_away_broker
from rmqcluster.broker.version import find_scripts
from rmqcluster.cluster.core.queues.room import MESSAGE_OVERHEAD_BYTES

if TYPE_CHECKING:
    from rmqcluster.access.operator_side import Operator

_RECORD_HEAD = struct.Struct(">BI")  # see `rmqcluster_backup_records.erl`
_CHUNK_FORM = 5  # It tells where a stream's chunk begins, and a restore may divide them differently.


class Tally:
    """Counts each queue's messages, and sums their hashes. The sum ignores the order, which priorities change."""

    def __init__(self) -> None:
        self.messages: Counter[int] = Counter()  # by the queue's position in its index
        self.hashes: Counter[int] = Counter()

    def add(self, batch: Batch) -> None:
        self.messages[batch.queue] += batch.messages
        records = memoryview(batch.records)
        while records:
            form, size = _RECORD_HEAD.unpack_from(records)
            end = _RECORD_HEAD.size + size
            if form != _CHUNK_FORM:
                self.hashes[batch.queue] += int.from_bytes(hashlib.sha256(records[:end]).digest()[:16])
            records = records[end:]

    def by_name(self, index: Sequence[SavedQueue]) -> dict[QueueName, tuple[int, int]]:
        return {queue.key: (self.messages[number], self.hashes[number]) for number, queue in enumerate(index)}


class _RelayedBackup:
    """The operator's backup, without its task database. Its batches can be read only once."""

    checksum = "rehearsal"
    directory = None

    def __init__(self, request: RehearsalRequest, operator: "Operator") -> None:
        self._operator = operator
        self.tally = Tally()
        self.contents = contents = parse_contents(request.contents)
        self.saved_queues = parse_index(request.index)
        flags = (contents.internal_exchanges_included, contents.is_exact, True)
        self.manifest = Manifest(datetime.now(UTC), contents.cluster_id, __version__, contents.version, None, *flags)

    def exists(self) -> bool:
        return True

    def batches(self, queues: Collection[int] | None = None) -> Iterator[Batch]:
        wanted = set(range(len(self.saved_queues)) if queues is None else queues)
        for part in iter(self._operator.read, b""):
            (batch,) = read_batches(io.BytesIO(part).read)
            self.tally.add(batch)
            if batch.queue in wanted:
                yield batch

    def count_messages(self) -> list[int]:
        return [queue.messages for queue in self.saved_queues]

    def dump(self) -> Iterator[bytes]:
        return iter(())


def answer(session: Session, request: RehearsalRequest, operator: "Operator") -> dict[str, Any]:
    """Rehearse. The answer has the refused definitions, and what has become of each queue's messages."""
    backup = _RelayedBackup(request, operator)
    filled = [queue for queue in backup.saved_queues if queue.messages]
    scripts = find_scripts(os.environ, session.settings.rabbitmq_dir)
    # The messages are on the disk twice while they are read back.
    needed_bytes = sum(2 * queue.bytes + MESSAGE_OVERHEAD_BYTES * queue.messages for queue in filled)
    operator.note(f"starting a throw-away broker with RabbitMQ {scripts.version}")
    with throw_away_broker(scripts, needed_bytes) as broker:
        site = _site(broker)
        options = RestoreOptions(is_rehearsal=True)
        plan = plan_restore(site, "the backup", backup, None, skip_refused=True, options=options)
        restored = restoring.carry_out(site, backup, plan, operator.note)
        arrived = _read_back(site, broker, {queue.key for queue in filled}, operator) if filled else {}
    sent = backup.tally.by_name(backup.saved_queues)
    rows = [
        {
            "vhost": queue.vhost,
            "name": queue.name,
            "saved": queue.messages,
            "arrived": arrived.get(queue.key, (0, 0))[0],
            "are_equal": arrived.get(queue.key) == sent[queue.key],
            "problem": restored.failed_queues.get(queue.key, ""),
        }
        for queue in filled
    ]
    refused = [reports.refused_text(deviation) for deviation in (*plan.refused, *restored.refused)]
    return {"rabbitmq": scripts.version, "refused": refused, "skipped": len(plan.skipped), "queues": rows}


def _site(broker: Session) -> BackupSite:
    silent = BatchOperator(lambda _: None, "", 0)

    def ask_about_messages(verb: str, argument: Any, operator: "Operator | None") -> Any:
        return message_requests.answer(broker, BackupMessagesRequest(verb, argument), operator or silent)

    return BackupSite(
        lambda verb, argument: brokers.answer(broker, verb, argument),
        lambda: "a rehearsal has no task database",
        ask_about_messages,
    )


def _read_back(
    site: BackupSite, broker: Session, queues: Collection[QueueName], operator: "Operator"
) -> dict[QueueName, tuple[int, int]]:
    """Return the number and the hash of the messages that these queues hold now."""
    operator.note("reading the messages back")
    tally = Tally()

    def count(data: bytes) -> None:
        for batch in read_batches(io.BytesIO(data).read):
            tally.add(batch)

    options = MessageOptions(QueueChoice(), operator.note)
    source = MessageSource(site, site.contents(), options, broker.settings.paths.home)
    return {key: found for key, found in tally.by_name(source.save(count)).items() if key in queues}
