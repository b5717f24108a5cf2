"""What a cut holds of each queue, and how that becomes batches again. Pure.

Each message is stored once, in a *part*, under its index in the queue's log. A stream's offsets serve as indexes. Later
cuts refer to the same parts, and only say which of their messages are still in the queue.

That takes few numbers. A quorum queue has a *lane* for each priority, which messages leave only at the head. So the
saved messages of a lane are in the queue from its head's index on. The others are *irregular*, and are listed: those
that consumers hold or have returned, delayed ones, and dead letters. A stream is one lane.

A part's blob is the number of its rows, those rows (`ROW`), and the rows' records.
"""

import heapq
import struct
import zlib
from bisect import bisect_left
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import Any, NamedTuple, Self

from rmqcluster.backups.model.batches import Batch, SavedQueue, typed
from rmqcluster.backups.model.blob import Blob
from rmqcluster.backups.model.contents import QueueName

ROW_COUNT = struct.Struct(">I")
ROW = struct.Struct(">QBII")  # index, lane, number of messages, and size of their records
BATCH_MESSAGES = 1000  # An interrupted restore repeats one batch.


class SavedPart(NamedTuple):
    """Messages of one queue that were stored together, in the order of their indexes."""

    blob: Blob
    first: int
    last: int
    messages: int
    bytes: int  # of their records
    lanes: tuple[tuple[int, int], ...]  # each lane that it has messages of, and the last index of those

    @classmethod
    def from_json(cls, value: Any) -> "SavedPart":
        blob, *numbers, lanes = value
        first, last, messages, size = _integers(numbers)
        return cls(Blob.from_json(blob), first, last, messages, size, _pairs(lanes))


class DamagedEntry(NamedTuple):
    """An entry of the log that is damaged on every replica."""

    at: int  # its index
    lane: int
    messages: int


@dataclass(frozen=True, slots=True)
class LiveIndexes:
    """Which of a queue's saved messages were in it when it was listed."""

    heads: Mapping[int, int] = field(default_factory=dict)  # the first index of each lane that has messages
    irregular: Sequence[int] = ()  # ascending

    def has(self, index: int, lane: int) -> bool:
        return (lane in self.heads and index >= self.heads[lane]) or self._has_irregular(index, index)

    def needs(self, part: SavedPart) -> bool:
        """Whether the part may have a message that is in the queue."""
        reaches_head = any(lane in self.heads and last >= self.heads[lane] for lane, last in part.lanes)
        return reaches_head or self._has_irregular(part.first, part.last)

    def has_all_of(self, part: SavedPart) -> bool:
        return all(lane in self.heads and part.first >= self.heads[lane] for lane, _ in part.lanes)

    def _has_irregular(self, first: int, last: int) -> bool:
        position = bisect_left(self.irregular, first)
        return position < len(self.irregular) and self.irregular[position] <= last


@dataclass(frozen=True, slots=True)
class HeldQueue:
    """What a cut has of one queue. It stays equal from cut to cut while the queue does not change.

    A queue that could not be read has the omission FAILED, and keeps what could be, or what the previous cut had.
    """

    saved: SavedQueue  # `messages` is just what `batches` yields, and `bytes` is an estimate.
    parts: tuple[SavedPart, ...] = ()
    in_motion: tuple[SavedPart, ...] = ()  # all that entered a quorum queue during the cut; no later cut uses these
    heads: tuple[tuple[int, int], ...] = ()
    irregular: Blob | None = None  # see `pack_indexes`
    irregular_digest: str = ""  # spares storing the same list again
    damage: tuple[DamagedEntry, ...] = ()
    unlisted: int = 0  # how many more messages the queue counts than our code has found in it
    # The queue's incarnation: a queue that is declared again under the same name shares none of these ids.
    replicas: tuple[int, ...] = ()
    read_to: int = -1  # Each message up to this index is in `parts` or `damage`, or has left the queue.
    bookmark: str = ""  # what the broker needs to go on from there

    @property
    def key(self) -> QueueName:
        return self.saved.key

    @property
    def blobs(self) -> list[Blob]:
        """All that `batches` reads for this queue."""
        return [part.blob for part in self.parts + self.in_motion] + ([self.irregular] if self.irregular else [])

    def as_json(self) -> dict[str, Any]:
        values = {name: getattr(self, name) for name in self.__dataclass_fields__}
        return values | {"saved": self.saved.as_json()}

    @classmethod
    def from_json(cls, value: Any) -> Self:
        """Raises KeyError, TypeError or ValueError if the parsed JSON has an unexpected shape."""
        return cls(
            saved=SavedQueue.from_json(value["saved"]),
            parts=tuple(map(SavedPart.from_json, value["parts"])),
            in_motion=tuple(map(SavedPart.from_json, value["in_motion"])),
            heads=_pairs(value["heads"]),
            irregular=None if value["irregular"] is None else Blob.from_json(value["irregular"]),
            irregular_digest=typed(value["irregular_digest"], str),
            damage=tuple(DamagedEntry(*_integers(row)) for row in value["damage"]),
            unlisted=typed(value["unlisted"], int),
            replicas=tuple(_integers(value["replicas"])),
            read_to=typed(value["read_to"], int),
            bookmark=typed(value["bookmark"], str),
        )


def pack_indexes(indexes: Sequence[int]) -> bytes:
    """Compress ascending indexes, as the distances between them."""
    distances = [index - before for before, index in pairwise([0, *indexes])]
    return zlib.compress(struct.pack(f">{len(distances)}Q", *distances))


def _unpack_indexes(packed: bytes) -> list[int]:
    return list(accumulate(distance for (distance,) in struct.iter_unpack(">Q", zlib.decompress(packed))))


def batches(
    queues: Sequence[HeldQueue], read: Callable[[Blob], bytes], wanted: Container[int] | None = None
) -> Iterator[Batch]:
    """Yield the messages of these queues, or only of those at the `wanted` positions. A batch has its queue's position.

    The batches are the same each time. Each queue's come in the order of its log, and the queues take turns so that
    blobs are read in the order of storing.
    """
    chosen = {number: queue for number, queue in enumerate(queues) if wanted is None or number in wanted}
    lists = sorted((queue.irregular, number) for number, queue in chosen.items() if queue.irregular)
    irregular = {number: _unpack_indexes(read(blob)) for blob, number in lists}
    contents = {number: LiveIndexes(dict(queue.heads), irregular.get(number, ())) for number, queue in chosen.items()}
    for _, number, position in heapq.merge(*(_turns(number, queue) for number, queue in chosen.items())):
        queue = chosen[number]
        if position < len(queue.parts):
            part = queue.parts[position]
            yield from _batches_of(
                number, read(part.blob), None if contents[number].has_all_of(part) else contents[number]
            )
        else:
            yield from _batches_of(number, read(queue.in_motion[position - len(queue.parts)].blob), None)


def _turns(number: int, queue: HeldQueue) -> list[tuple[Blob, int, int]]:
    """Return a sort key for each part. One that was stored again later must not hold back the parts behind it."""
    earliest = list(accumulate((part.blob for part in reversed(queue.parts + queue.in_motion)), min))
    return [(blob, number, position) for position, blob in enumerate(reversed(earliest))]


def rows_of(blob: bytes) -> Iterator[tuple[int, int, int, memoryview]]:
    """Yield the index, the lane, the number of messages and the records of each row of a part."""
    data = memoryview(blob)
    end = ROW_COUNT.size + ROW.size * ROW_COUNT.unpack_from(data)[0]
    for index, lane, messages, size in ROW.iter_unpack(data[ROW_COUNT.size : end]):
        end += size
        yield index, lane, messages, data[end - size : end]


def _batches_of(number: int, blob: bytes, contents: LiveIndexes | None) -> Iterator[Batch]:
    """Yield those messages of a part that are among `contents` or, with None, all."""
    records: list[memoryview] = []
    count = 0
    for index, lane, messages, record in rows_of(blob):
        if contents is None or contents.has(index, lane):
            records.append(record)
            count += messages
        if count >= BATCH_MESSAGES:
            yield Batch(number, count, b"".join(records))
            records, count = [], 0
    if records:
        yield Batch(number, count, b"".join(records))


def _integers(values: Iterable[Any]) -> list[int]:
    return [typed(value, int) for value in values]


def _pairs(values: Iterable[Any]) -> tuple[tuple[int, int], ...]:
    return tuple((typed(key, int), typed(value, int)) for key, value in values)
