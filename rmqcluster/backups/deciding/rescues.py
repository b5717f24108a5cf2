"""Finds the last backup that has the messages which a queue has lost to a purge or a deletion. Pure.

Counts alone cannot tell a purge from consumers that have caught up, so this relies on the losses that the brokers have
recorded. Only for a time that no record covers does a queue that has shrunk by more than half count as a loss.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import datetime
from itertools import pairwise
from typing import Any, Self

from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.cluster.core.queues.purges import LossKind, QueueLoss

KEPT_SECONDS = 14 * 24 * 3600  # how long a loss is remembered
LOSSES_MAX = 1000
# A backup that began this shortly before a loss may have read the queue after it. This also allows for unequal clocks.
OVERLAP_SECONDS = 30


@dataclass(frozen=True, slots=True)
class LossRecord:
    """The purges and deletions that were known at some moment."""

    losses: tuple[QueueLoss, ...] = ()
    since: float = math.inf  # the Unix time from which it lacks none

    def continuing(self, earlier: "Candidate", now: datetime) -> "LossRecord":
        """Return this record together with that of an earlier backup. The brokers remember only a day."""
        recent = {loss for loss in earlier.record.losses if now.timestamp() - loss.at < KEPT_SECONDS}
        largest = sorted(recent.union(self.losses), key=lambda loss: -(loss.messages or math.inf))[:LOSSES_MAX]
        since = min(self.since, earlier.record.since) if self.since <= earlier.at.timestamp() else self.since
        return LossRecord(tuple(largest), since)

    def as_json(self) -> dict[str, Any]:
        return {"losses": list(map(asdict, self.losses)), "since": None if self.since == math.inf else self.since}

    @classmethod
    def from_json(cls, value: Any) -> Self:
        """Raises KeyError, TypeError or ValueError if the parsed JSON has an unexpected shape."""
        losses = (
            QueueLoss(
                id=str(row["id"]),
                kind=LossKind(row["kind"]),
                at=float(row["at"]),
                vhost=str(row["vhost"]),
                queue=str(row["queue"]),
                messages=None if row["messages"] is None else int(row["messages"]),
                account=str(row["account"]),
                node=str(row["node"]),
            )
            for row in value["losses"]
        )
        return cls(tuple(losses), math.inf if value["since"] is None else float(value["since"]))


@dataclass(frozen=True, slots=True, eq=False)
class Candidate:
    """A backup file, a restore point or the running cluster, reduced to its numbers of messages."""

    at: datetime
    cluster_id: str
    # A count is None if the queue's messages were not read, and the whole field is None if no queue's were.
    counts: Mapping[QueueName, int | None] | None
    record: LossRecord = field(default_factory=LossRecord)
    label: str = ""  # its name in a sentence
    argument: str = ""  # what names it after `restore` on a command line

    def count(self, queue: QueueName) -> int | None:
        """Return the queue's number of messages, which is 0 if there was no such queue, or None if it is unknown."""
        return None if self.counts is None else self.counts.get(queue, 0)


@dataclass(frozen=True, slots=True)
class Rescue:
    """A loss of messages, and the last backup that has them."""

    queue: QueueName
    at: float
    backup: Candidate | None  # None if all of them had arrived after the last backup
    loss: QueueLoss | None  # None if only the counts suggest it

    @property
    def messages(self) -> int:
        return (self.backup and self.backup.count(self.queue)) or 0


def saved_counts(index: Sequence[SavedQueue] | None) -> dict[QueueName, int | None] | None:
    """Return `Candidate.counts` for a backup with this index."""
    return None if index is None else {queue.key: queue.messages if queue.is_saved else None for queue in index}


def find(backups: Sequence[Candidate], present: Candidate) -> list[Rescue]:
    """Return a rescue for each loss up to `present`, the earliest first. `backups` must have the oldest first."""
    losses = {loss.id: loss for candidate in (*backups, present) for loss in candidate.record.losses}.values()
    recorded = [Rescue((loss.vhost, loss.queue), loss.at, _last_before(loss, backups), loss) for loss in losses]
    explained = {(rescue.queue, rescue.backup) for rescue in recorded}
    suspected = [rescue for rescue in _suspected(backups, present) if (rescue.queue, rescue.backup) not in explained]
    return sorted([*recorded, *suspected], key=lambda rescue: rescue.at)


def _last_before(loss: QueueLoss, backups: Sequence[Candidate]) -> Candidate | None:
    """Return the last backup that has read the queue before this loss, or None if the queue was empty then."""
    queue = (loss.vhost, loss.queue)
    earlier = [backup for backup in backups if backup.at.timestamp() <= loss.at and backup.count(queue) is not None]
    counts = [backup.count(queue) or 0 for backup in earlier]
    for position in reversed(range(len(earlier))):
        backup = earlier[position]
        may_overlap = loss.at - backup.at.timestamp() < OVERLAP_SECONDS or loss in backup.record.losses
        before = max(counts[max(0, position - 2) : position], default=0)
        if not (may_overlap and counts[position] < min(before, loss.messages or before) / 2):
            return backup if counts[position] else None
    return None


def _suspected(backups: Sequence[Candidate], present: Candidate) -> Iterator[Rescue]:
    """Yield the steep drops at times for which there is no record of losses."""
    for queue in {queue for backup in backups for queue, count in (backup.counts or {}).items() if count}:
        known = [(backup, count) for backup in (*backups, present) if (count := backup.count(queue)) is not None]
        drops = [
            (before - after, Rescue(queue, later.at.timestamp(), earlier, None))
            for (earlier, before), (later, after) in pairwise(known)
            if after < before / 2 and min(later.record.since, present.record.since) > earlier.at.timestamp()
        ]
        # Beside a large drop, the small ones are the queue's ordinary ebb and flow.
        largest = max((size for size, _ in drops), default=0)
        yield from (rescue for size, rescue in drops if size >= largest / 10)
