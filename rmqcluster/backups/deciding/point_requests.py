"""Decides what the service answers to a request for a point, and when the command that waits for it gives up. Pure.

A request is a random *token* in a global parameter. The service reads it before an attempt, and repeats it in its
record afterwards. So that attempt has begun after the request, whatever any clock says.
"""

import hashlib
from collections.abc import Collection, Iterable

from rmqcluster.backups.deciding.rules import UNSAVED
from rmqcluster.backups.model.batches import SavedQueue
from rmqcluster.backups.model.contents import QueueName
from rmqcluster.cluster.core.points import RENEW_SECONDS, PointAnswer, PointsRecord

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


class PointWait:
    """Follows the request and the record, from the moment at which a command has stored its `token`."""

    def __init__(self, token: str, replaced: object, before: PointsRecord) -> None:
        """`replaced` and `before` are what the request's parameter and the record were until then."""
        self.has_advanced = False  # at the last look
        self._tokens = {token}
        self._earlier = ("", replaced, before.answer and before.answer.token)
        self._numbers = {before.last and before.last.number}
        self._work = _work(before)

    def look(self, requested: object, record: PointsRecord | None) -> PointAnswer | None:
        """Return the answer to this request, or to one that has replaced it and so is later."""
        if isinstance(requested, str) and requested not in self._earlier:
            self._tokens.add(requested)
        self.has_advanced = False
        if record is None:
            return None
        self._numbers.add(record.last and record.last.number)
        self.has_advanced = _work(record) != self._work and len(self._numbers) <= AWAITED_POINTS
        self._work = _work(record)
        return record.answer if record.answer and record.answer.token in self._tokens else None


def _work(record: PointsRecord) -> object:
    return record.last and record.last.number, record.read_messages
