"""The messages in a backup: a stream of *batches*, and the index that says which queues they belong to. Pure.

A batch is a head and the records of some messages of one queue. `erlang/backup/rmqcluster_backup_records.erl` describes
the records, which only brokers take apart. The head has the queue's number in the index, the number of messages, and
the length and CRC-32 of the records.
"""

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple, Self

from rmqcluster.backups.model.contents import QueueName

READABLE_TYPES = ("quorum", "stream")  # A classic queue shows its messages only by delivering them.
HEAD = struct.Struct(">IIII")
POSITION = struct.Struct(">Q")  # On its way to a restore, a batch follows its number in the backup.
BATCH_BYTES_MAX = 600 * 2**20  # RabbitMQ takes messages of up to 512 MiB.


class Omission(StrEnum):
    """Why a backup lacks a queue's messages."""

    TYPE = "type"  # neither a quorum queue nor a stream
    NOT_CHOSEN = "not_chosen"
    TASKS = "tasks"  # a queue of the scheduler, which fills it from the task database
    FAILED = "failed"  # It could not be read, or not to its end.


@dataclass(frozen=True, slots=True)
class SavedQueue:
    """What a backup has of one queue, and what it lacks."""

    vhost: str
    name: str
    type: str
    messages: int = 0
    bytes: int = 0  # of their records
    omission: Omission | None = None
    left_out: int | None = 0  # the number of messages; None if the queue did not say
    problem: str = ""  # why it has FAILED
    stored_offsets: Mapping[str, int] = field(default_factory=dict)  # of a stream's consumers, by their names
    has_consumers: bool | None = None  # None unless a quorum queue has said
    # These put it in order with a `PlacedLoss`. They are empty if the queue was not read, or by an earlier release.
    replicas: tuple[int, ...] = field(default=(), compare=False)
    listed_at: int | None = field(default=None, compare=False)  # the index that a quorum queue's log had reached

    @property
    def key(self) -> QueueName:
        return self.vhost, self.name

    @property
    def is_saved(self) -> bool:
        """Whether the backup has all of its messages, or at least some."""
        return bool(self.messages) or self.omission is None

    def as_json(self) -> dict[str, Any]:
        row = {name: getattr(self, name) for name in self.__dataclass_fields__}  # `asdict` takes ten times as long
        if not self.replicas:
            del row["replicas"], row["listed_at"]
        return row

    @classmethod
    def from_json(cls, row: Any) -> Self:
        """Raises KeyError, TypeError or ValueError if the parsed JSON has an unexpected shape."""
        # The files of 0.18.2 have neither of these.
        offsets = typed(typed(row, dict).get("stored_offsets", {}), dict)
        has_consumers = row.get("has_consumers")
        listed_at = row.get("listed_at")
        return cls(
            vhost=typed(row["vhost"], str),
            name=typed(row["name"], str),
            type=typed(row["type"], str),
            messages=typed(row["messages"], int),
            bytes=typed(row["bytes"], int),
            omission=None if row["omission"] is None else Omission(row["omission"]),
            left_out=None if row["left_out"] is None else typed(row["left_out"], int),
            problem=typed(row["problem"], str),
            stored_offsets={name: typed(offset, int) for name, offset in offsets.items()},
            has_consumers=None if has_consumers is None else typed(has_consumers, bool),
            replicas=tuple(typed(replica, int) for replica in row.get("replicas", ())),
            listed_at=None if listed_at is None else typed(listed_at, int),
        )


class Batch(NamedTuple):
    queue: int  # its position in the index
    messages: int
    records: bytes | memoryview

    def head(self) -> bytes:
        return HEAD.pack(self.queue, self.messages, len(self.records), zlib.crc32(self.records))


def read_batches(read: Callable[[int], bytes]) -> Iterator[Batch]:
    """Yield the batches of a stream, whose function `read` returns fewer bytes than it is asked for only at the end.

    Raises ValueError for a batch that is cut short or damaged.
    """
    while head := read(HEAD.size):
        if len(head) < HEAD.size:
            raise ValueError("its last batch of messages is cut short")
        queue, messages, size, checksum = HEAD.unpack(head)
        if size > BATCH_BYTES_MAX or len(records := read(size)) < size or zlib.crc32(records) != checksum:
            raise ValueError("a batch of messages is damaged")
        yield Batch(queue, messages, records)


def count_messages(batches: Iterable[Batch], index: Sequence[SavedQueue]) -> list[int]:
    """Return each queue's number of messages.

    Raises ValueError unless all batches together have just the messages that the index counts.
    """
    totals = [0] * len(index)
    for batch in batches:
        if batch.queue >= len(index):
            raise ValueError("a batch of messages belongs to no queue")
        totals[batch.queue] += batch.messages
    if totals != [queue.messages for queue in index]:
        raise ValueError("its messages differ in number from its index")
    return totals


def parse_index(rows: Any) -> tuple[SavedQueue, ...]:
    """Build the index from parsed JSON. Raises KeyError, TypeError or ValueError if that has an unexpected shape."""
    index = tuple(map(SavedQueue.from_json, rows))
    if len({queue.key for queue in index}) < len(index):
        raise ValueError("its index of messages has a queue twice")
    return index


def typed(value: Any, expected: type) -> Any:
    """Return a value of the parsed index. Raises TypeError unless it has just this type."""
    if type(value) is not expected:
        raise TypeError("its index of messages has a value of the wrong type")
    return value
