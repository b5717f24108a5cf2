"""Decides what the service answers to a request for a point, and when the command that waits for it gives up. Pure.

A request is a random *token* in a global parameter. The service reads it before an attempt, and repeats it in its
record afterwards. So that attempt has begun after the request, whatever any clock says.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable

from rmqcluster.backups.deciding.rules import UNSAVED
from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.cluster.core.points import RENEW_SECONDS, PointAnswer, PointsRecord
from rmqcluster.cluster.status.backups import LATE_SECONDS

LACKING_MAX = 50  # The record is announced with each heartbeat, so it names no more queues than this.
# A busy service tells its progress at each renewal, and another takes the place of a dead one in about this time.
PATIENCE_SECONDS = 3 * RENEW_SECONDS
# One point may be under way, the next is for another command's request, and the third is for this one.
AWAITED_POINTS = 3


def lacking(found: Iterable[SavedQueue], in_point: Collection[QueueName]) -> tuple[str, ...] | None:
    """Return `PointAnswer.lacking` for the queues that a cut has `found`."""
    digests = tuple(_digest(queue.key) for queue in found if queue.omission in UNSAVED or queue.key not in in_point)
    return digests if len(digests) <= LACKING_MAX else None


def lacks(answer: PointAnswer, queue: QueueName) -> bool | None:
    """Tell whether the answer's point lacks messages of this quorum queue or stream. None means unknown."""
    return None if answer.lacking is None else _digest(queue) in answer.lacking


def _digest(queue: QueueName) -> str:
    return hashlib.sha256("\0".join(queue).encode(errors="surrogatepass")).hexdigest()[:12]


def is_copy_expected(record: PointsRecord, is_spread: Callable[[], bool]) -> bool:
    """Tell whether the points are local, and a second host should copy them.

    `is_spread` tells whether the members are known to be on several hosts. The service offers its points on one too.
    """
    is_offered = record.is_offered and record.last is not None and record.last.is_local
    return is_offered and (record.copy is not None or is_spread())


def _is_copied(number: int, record: PointsRecord) -> bool:
    """Tell whether a second host is known to have this point or a later one."""
    if record.last is None or record.copy is None:
        return False
    return number <= record.copy.number and (record.copy.number < record.last.number or record.is_last_copied)


def is_copy_overdue(record: PointsRecord) -> bool:
    """Tell whether points have stayed on one host for so long that `status` warns, and waiting is of no use."""
    return record.uncopied_since is not None and record.renewed_at - record.uncopied_since > LATE_SECONDS


class CopyWait:
    """Follows the record until a second host has the point with this `number`."""

    def __init__(self, number: int, before: PointsRecord) -> None:
        self.has_advanced = False  # at the last look
        self._number = number
        self._copied = before.copy.number if before.copy else 0

    def look(self, record: PointsRecord | None) -> bool:
        """Tell whether it has. Only the copy of another earlier point is progress, so the wait ends."""
        copied = record.copy.number if record and record.copy else 0
        self.has_advanced = self._copied < copied < self._number
        self._copied = max(self._copied, copied)
        return record is not None and _is_copied(self._number, record)


class PointWait:
    """Follows the request and the record, from the moment at which a command has stored its `token`."""

    def __init__(self, token: str, replaced: object, before: PointsRecord) -> None:
        """`replaced` and `before` are what the request's parameter and the record were until then."""
        self.has_advanced = False  # at the last look
        self.record = before  # the last that was seen
        self._tokens = {token}
        self._earlier = ("", replaced, before.answer and before.answer.token)
        self._numbers = {before.last and before.last.number}

    def look(self, requested: object, record: PointsRecord | None) -> PointAnswer | None:
        """Return the answer to this request, or to one that has replaced it and so is later."""
        if isinstance(requested, str) and requested not in self._earlier:
            self._tokens.add(requested)
        self.has_advanced = False
        if record is None:
            return None
        self._numbers.add(record.last and record.last.number)
        self.has_advanced = _work(record) != _work(self.record) and len(self._numbers) <= AWAITED_POINTS
        self.record = record
        return record.answer if record.answer and record.answer.token in self._tokens else None


def _work(record: PointsRecord) -> object:
    return record.last and record.last.number, record.read_messages
