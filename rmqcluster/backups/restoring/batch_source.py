"""Reads from a backup the batches of messages that a restore has to write."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from rmqcluster.backups.model.backup import Backup
from rmqcluster.backups.model.batches import POSITION, Batch
from rmqcluster.destinations.storage import StorageFailed
from rmqcluster.errors import CommandFailed

# A restore point has a small batch for each queue and interval, and each write waits for the members twice. So batches
# are joined up to these sizes, while those that wait for more stay below the last.
_JOINED_MESSAGES = 1000
_JOINED_BYTES = 4 * 2**20
_WAITING_BYTES = 32 * 2**20


class BatchSource:
    """Reads the batches that some queues still lack. Damage in the backup fails only the queues that it concerns."""

    def __init__(self, backup: Backup, positions: Mapping[int, int]) -> None:
        """`positions` has, by each wanted queue's number in the backup, how many of its messages it has got."""
        self._backup = backup
        self._totals = [queue.messages for queue in backup.saved_queues or ()]
        self._positions = dict(positions)
        self.problems: dict[int, str] = {}  # why each of these queues could not be read to its end

    def parts(self) -> Iterator[bytes]:
        """Yield each batch after its queue's position. Raises StorageFailed if the backup cannot be reached."""
        groups = [list(self._positions)]
        while groups:
            group = groups.pop()
            try:
                for batch in _joined(self._unsent(group)):
                    yield POSITION.pack(self._positions[batch.queue]) + batch.head() + batch.records
                    self._positions[batch.queue] += batch.messages
            except StorageFailed:
                raise
            except CommandFailed as error:
                # Which queue is damaged is unknown, so the unfinished ones are read again in halves.
                left = [number for number in group if self._positions[number] < self._totals[number]]
                if len(group) == 1:
                    self.problems |= dict.fromkeys(left, str(error))
                else:
                    groups += [half for half in (left[len(left) // 2 :], left[: len(left) // 2]) if half]

    def _unsent(self, numbers: Sequence[int]) -> Iterator[Batch]:
        to_skip = {number: self._positions[number] for number in numbers}
        for batch in self._backup.batches(set(numbers)):
            to_skip[batch.queue] -= batch.messages
            if to_skip[batch.queue] < 0:
                yield batch


def _joined(batches: Iterable[Batch]) -> Iterator[Batch]:
    """Yield the same messages in fewer batches, each queue's in order. A failure comes after all that was read."""
    waiting: dict[int, tuple[int, bytearray]] = {}  # each queue's number of messages, and their records
    waiting_bytes = 0

    def take(queues: Iterable[int]) -> Iterator[Batch]:
        nonlocal waiting_bytes
        for queue in list(queues):
            messages, records = waiting.pop(queue)
            waiting_bytes -= len(records)
            yield Batch(queue, messages, memoryview(records))

    try:
        for batch in batches:
            messages, records = waiting.get(batch.queue, (0, bytearray()))
            if messages and (
                messages + batch.messages > _JOINED_MESSAGES or len(records) + len(batch.records) > _JOINED_BYTES
            ):
                yield from take([batch.queue])
            messages, records = waiting.get(batch.queue, (0, bytearray()))
            records += batch.records
            waiting[batch.queue] = (messages + batch.messages, records)
            waiting_bytes += len(batch.records)
            if waiting_bytes > _WAITING_BYTES:
                yield from take(waiting)
    except CommandFailed:
        yield from take(waiting)
        raise
    yield from take(waiting)
