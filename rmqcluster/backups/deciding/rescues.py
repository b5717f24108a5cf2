"""Finds the backup that has the messages which a queue has lost to a purge or a deletion. Pure.

That is the *witness*, the last backup before the loss, or none. If the witness lacks the queue's messages, those of an
older backup may long have been consumed. Files and points are kept and chosen by this one rule.

No clock tells which backup came before a loss. If both are of the same queue, by the ids of its replicas, their indexes
in its log do. Otherwise a backup came before a loss unless it knew of it, since it asks the brokers after its cut.
Only one that could not ask, such as a point of an earlier release, is placed by its time.

Counts alone cannot tell a purge from consumers that have caught up. Only for a time that no record covers does a queue
that has shrunk by more than half count as a loss.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property
from itertools import pairwise
from typing import Self

from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.backups.model.losses import LossRecord, WitnessRecord
from rmqcluster.cluster.core.queues.purges import LossKind, PlacedLoss

KEPT_SECONDS = 14 * 24 * 3600  # how long a loss is remembered
LOSSES_MAX = 1000


@dataclass(frozen=True, eq=False)
class Candidate:
    """A backup file, a restore point or the running cluster, reduced to its index of messages."""

    at: datetime
    cluster_id: str
    queues: Mapping[QueueName, SavedQueue] | None  # None if no queue's messages were read
    record: LossRecord = field(default_factory=LossRecord)
    label: str = ""  # its name in a sentence
    argument: str = ""  # what names it after `restore` on a command line
    series: object = None  # Backups with the same one, such as the points of one host, are numbered in their order.
    is_watched: bool = False  # It has asked the brokers for their losses.
    precedes_hole: bool = False  # The next one of its series is gone.

    @classmethod
    def of(cls, at: datetime, cluster_id: str, index: Sequence[SavedQueue] | None, record: LossRecord) -> Self:
        queues = None if index is None else {queue.key: queue for queue in index}
        return cls(at, cluster_id, queues, record, is_watched=record.is_known)

    @property
    def stamp(self) -> float:
        return self.at.timestamp()

    @cached_property
    def loss_ids(self) -> frozenset[str]:
        return frozenset(loss.id for loss in self.record.losses)

    def count(self, queue: QueueName) -> int | None:
        """Return the queue's number of messages, which is 0 if there was no such queue, or None if it is unknown."""
        if self.queues is None:
            return None
        saved = self.queues.get(queue)
        return 0 if saved is None else saved.messages if saved.is_saved else None


@dataclass(frozen=True, slots=True)
class Rescue:
    """A loss of messages, and the backup that has them."""

    queue: QueueName
    at: float
    backup: Candidate | None  # None if the witness has none of them, or has expired
    loss: PlacedLoss | None  # None if only the counts suggest it
    witness: Candidate | None = None
    second_best: Candidate | None = None  # the last to have read the queue, if the witness could not or may be gone

    @property
    def messages(self) -> int:
        return (self.backup and self.backup.count(self.queue)) or 0

    @property
    def to_keep(self) -> Candidate | None:
        return self.backup or self.second_best

    @property
    def later_entries(self) -> int | None:
        """The entries of the queue's log between the backup and the loss, each of which may be a new message."""
        listed_at = _listed_at(self.backup, self.loss) if self.backup and self.loss else None
        if self.loss is None or self.loss.index is None or listed_at is None:
            return None
        return max(0, self.loss.index - listed_at - 1)

    @property
    def missed(self) -> int:
        """At most how many of the removed messages the backup lacks, since they came later."""
        removed = (self.loss and self.loss.messages) or 0
        return removed if self.later_entries is None else min(removed, self.later_entries)

    @property
    def doubtful(self) -> int:
        """At most how many of the backup's messages this loss has not removed, since consumers had got them."""
        removed = (self.loss and self.loss.messages) or 0
        return max(0, self.messages - (removed - self.missed))

    @property
    def may_miss_all(self) -> bool:
        """Whether the log shows so much traffic that all the removed messages may have come after the backup."""
        return self.later_entries is not None and self.loss is not None and self.missed == self.loss.messages


def as_seen_by(own_ids: Collection[str], backups: Iterable[Candidate]) -> list[Candidate]:
    """Return the backups with those of other clusters as having read nothing.

    They undo no loss of this cluster. But they show that it has made no backups for a while, so its last may be old.
    """
    unread = LossRecord(since=0)
    return [each if each.cluster_id in own_ids else replace(each, queues=None, record=unread) for each in backups]


def find(backups: Sequence[Candidate], present: Candidate) -> list[Rescue]:
    """Return a rescue for each loss up to `present`, the earliest first.

    `backups` must have the oldest first, and be of the same cluster as `present`, or come from `as_seen_by`.
    """
    knowing = (*backups, present)
    losses = {loss.id: loss for candidate in knowing for loss in candidate.record.losses}.values()
    recorded = _each_message_once([_rescue(loss, backups, knowing) for loss in losses])
    explained = {(rescue.queue, rescue.witness) for rescue in recorded}
    suspected = [rescue for rescue in _suspected(backups, present) if (rescue.queue, rescue.backup) not in explained]
    return sorted([*recorded, *suspected], key=lambda rescue: rescue.at)


def record_for(
    new: Candidate, earlier: LossRecord, backups: Sequence[Candidate], stamps: Collection[float]
) -> LossRecord:
    """Return the record that a new backup is to carry. `new.record` is what the brokers have said after its cut.

    `earlier` is the previous backup's record, and witnesses are sought among `backups`. `stamps` are those of all
    backups that exist. A loss that came after the cut is left to the next backup.
    """
    fresh = [loss for loss in unsettled(new.record, earlier) if not _is_before(new, loss)]
    witnesses = dict(earlier.witnesses)
    for loss in fresh:
        witnesses[loss.id] = _witness_record(loss, _last_before(loss, backups))
    # A loss stays as long as its witness, so that a clock which has jumped ahead forgets none that can be undone.
    losses = {
        loss.id: loss
        for loss in earlier.losses
        if new.stamp - loss.at < KEPT_SECONDS or (loss.id in witnesses and witnesses[loss.id].stamp in stamps)
    }
    losses |= {loss.id: loss for loss in fresh}
    largest = {loss.id for loss in sorted(losses.values(), key=lambda loss: -(loss.messages or math.inf))[:LOSSES_MAX]}
    since = new.record.since
    return LossRecord(
        tuple(loss for loss in losses.values() if loss.id in largest),
        min(since, earlier.since) if backups and since <= backups[-1].stamp else since,
        {loss_id: witness for loss_id, witness in witnesses.items() if loss_id in largest},
    )


def _witness_record(loss: PlacedLoss, witness: Candidate | None) -> WitnessRecord:
    """A witness without that queue came before all of its log. So once it has expired, it hides no other host's."""
    if witness is None or witness.precedes_hole:
        return WitnessRecord(None)
    return WitnessRecord(witness.stamp, 0 if _is_without(witness, loss) else _listed_at(witness, loss))


def unsettled(known: LossRecord, earlier: LossRecord) -> list[PlacedLoss]:
    """Return those of the `known` losses whose witness the `earlier` record has not written down."""
    return [loss for loss in known.losses if loss.id not in earlier.witnesses]


def _rescue(loss: PlacedLoss, backups: Sequence[Candidate], knowing: Sequence[Candidate]) -> Rescue:
    queue = (loss.vhost, loss.queue)
    written = {each.series: each.record.witnesses[loss.id] for each in knowing if loss.id in each.record.witnesses}
    lasts = []
    for series in dict.fromkeys(backup.series for backup in backups):
        own = [backup for backup in backups if backup.series == series]
        if series in written:
            lasts += [backup for backup in own if backup.stamp == written[series].stamp][-1:]
        elif last := _last_before(loss, own):
            lasts.append(last)
    witness = _latest(loss, [backup for backup in backups if backup in lasts])
    stamps = {backup.stamp for backup in backups}
    expired = [each for each in written.values() if each.stamp is not None and each.stamp not in stamps]
    listed_at = _listed_at(witness, loss) if witness else None
    if witness is None or any(listed_at is None or (other.listed_at or 0) > listed_at for other in expired):
        return Rescue(queue, loss.at, None, loss)
    # One that could not read the queue has no place in its log. As in `_latest`, its time then decides, but only
    # whether the best backup is offered, or is named in a refusal.
    is_overtaken = any(other.listed_at is None and (other.stamp or 0) > witness.stamp for other in expired)
    # Unless a record names it as the witness, one that is gone may have been that.
    if is_overtaken or (witness.precedes_hole and all(each.stamp != witness.stamp for each in written.values())):
        return Rescue(queue, loss.at, None, loss, second_best=witness if witness.count(queue) else None)
    reader = witness if witness.count(queue) is not None else _last_reader(loss, backups, lasts)
    if reader is None or not reader.count(queue) or _is_same_queue(reader, loss) is False:
        return Rescue(queue, loss.at, None, loss, witness)
    if reader is not witness:
        return Rescue(queue, loss.at, None, loss, witness, second_best=reader)
    return Rescue(queue, loss.at, witness, loss, witness)


def _last_reader(loss: PlacedLoss, backups: Sequence[Candidate], lasts: Sequence[Candidate]) -> Candidate | None:
    """Return the latest backup that has read the queue, up to each series' last one before the loss."""
    readers = []
    for last in lasts:
        earlier = (each for each in backups[backups.index(last) :: -1] if each.series == last.series)
        readers.append(next((each for each in earlier if each.count((loss.vhost, loss.queue)) is not None), None))
    return _latest(loss, [backup for backup in backups if backup in readers])


def _latest(loss: PlacedLoss, lasts: Sequence[Candidate]) -> Candidate | None:
    """Return the latest of several series' last backups. They are in the order of their hosts' clocks."""
    if any(_is_same_queue(backup, loss) for backup in lasts):  # One without that queue is from before it was declared.
        lasts = [backup for backup in lasts if not _is_without(backup, loss)]
    if lasts and _listed_at(lasts[-1], loss) is not None:
        return max(reversed(lasts), key=lambda backup: _listed_at(backup, loss) or 0)
    return lasts[-1] if lasts else None


def _last_before(loss: PlacedLoss, series: Sequence[Candidate]) -> Candidate | None:
    last = None
    is_past = has_existed = False
    for backup in series:
        is_before = _is_before(backup, loss)
        if has_existed and _is_without(backup, loss):
            is_before = False  # That queue is gone, whether or not the brokers had reported it yet.
        has_existed = has_existed or bool(_is_same_queue(backup, loss))
        is_past = (is_past or loss.id in backup.loss_ids) if is_before is None else not is_before
        if not is_past and (is_before or backup.is_watched or backup.stamp < loss.at):
            last = backup
    return last


def _is_before(backup: Candidate, loss: PlacedLoss) -> bool | None:
    """Tell whether the backup has read the queue before this loss. Return None if the queue's log does not show it."""
    if not _is_same_queue(backup, loss):
        return None
    saved = _saved(backup, loss)
    if loss.kind is LossKind.DELETION and saved and not saved.omission:
        return True
    if (listed_at := _listed_at(backup, loss)) is None:
        return None
    return True if loss.kind is LossKind.DELETION else None if loss.index is None else listed_at < loss.index


def _saved(backup: Candidate, loss: PlacedLoss) -> SavedQueue | None:
    return (backup.queues or {}).get((loss.vhost, loss.queue))


def _is_same_queue(backup: Candidate, loss: PlacedLoss) -> bool | None:
    saved = _saved(backup, loss)
    return not set(saved.replicas).isdisjoint(loss.replicas) if saved and saved.replicas and loss.replicas else None


def _is_without(backup: Candidate, loss: PlacedLoss) -> bool:
    """Tell whether the queue that had the loss is known not to have existed at this backup."""
    return backup.queues is not None and (_saved(backup, loss) is None or _is_same_queue(backup, loss) is False)


def _listed_at(backup: Candidate, loss: PlacedLoss) -> int | None:
    saved = _saved(backup, loss)
    return saved.listed_at if saved and _is_same_queue(backup, loss) else None


def _each_message_once(found: Sequence[Rescue]) -> list[Rescue]:
    """Of several losses after one backup, leave it to the first. The others have removed messages that came later.

    A disappearance is dropped if a broker has reported that deletion after all. Its time is that of the next point, so
    after another loss it gets that one's time, and counts as the same incident.
    """

    def order(rescue: Rescue) -> tuple[bool, bool, float, float]:
        loss = rescue.loss
        assert loss is not None
        return not loss.node, loss.kind is LossKind.DELETION, loss.index or 0, loss.at

    deleted: set[tuple[QueueName, int]] = set()
    firsts: dict[tuple[QueueName, Candidate | None], Rescue] = {}
    result = []
    for rescue in sorted(found, key=order):
        assert rescue.loss is not None
        if rescue.loss.kind is LossKind.DELETION:
            replicas = {(rescue.queue, replica) for replica in rescue.loss.replicas}
            if not deleted.isdisjoint(replicas):
                continue
            deleted |= replicas
        first = firsts.setdefault((rescue.queue, rescue.backup), rescue)
        if first is rescue or rescue.backup is None:
            result.append(rescue)
        else:
            result.append(replace(rescue, backup=None, at=rescue.at if rescue.loss.node else first.at))
    return result


def _suspected(backups: Sequence[Candidate], present: Candidate) -> Iterator[Rescue]:
    """Yield the steep drops at times for which there is no record of losses."""
    for queue in {queue for backup in backups for queue in backup.queues or () if backup.count(queue)}:
        known = [(backup, count) for backup in (*backups, present) if (count := backup.count(queue)) is not None]
        drops = [
            (before - after, Rescue(queue, later.stamp, earlier, None, earlier))
            for (earlier, before), (later, after) in pairwise(known)
            if after < before / 2 and min(later.record.since, present.record.since) > earlier.stamp
        ]
        # Beside a large drop, the small ones are the queue's ordinary ebb and flow.
        largest = max((size for size, _ in drops), default=0)
        yield from (rescue for size, rescue in drops if size >= largest / 10)
