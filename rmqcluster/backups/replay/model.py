"""What is asked of the replay log, and what it answers. Pure."""

import base64
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple, Self

from rmqcluster.backups.replay.history import Run

FOREVER_MS = 2**48 - 1
MESSAGES_MAX = 10_000_000  # for one command
ROW_BYTES = 13
INDEX_BYTES = 6


class Reason(StrEnum):
    """Why a message has left its queue."""

    ACKNOWLEDGED = "acknowledged"
    REJECTED = "rejected"  # This and the next two only without a dead-letter exchange.
    EXPIRED = "expired"
    OVERFLOWED = "overflowed"
    DEAD_LETTERED = "dead_lettered"
    DELIVERY_LIMIT = "delivery_limit"
    PURGED = "purged"
    DELETED = "deleted"
    WAITING = "waiting"  # It has not left.


CONSUMED = (Reason.ACKNOWLEDGED, Reason.REJECTED)
LEFT = tuple(reason for reason in Reason if reason is not Reason.WAITING)


class Departure(NamedTuple):
    at_index: int  # of the message in its queue's log
    code: int  # the position of its reason in the query
    time_ms: int  # of its delivery, if a consumer has settled it


def departures(rows: bytes | bytearray) -> Iterator[Departure]:
    """Yield what the rows of `rmqcluster_replay_trace.erl` say."""
    for start in range(0, len(rows), ROW_BYTES):
        row = int.from_bytes(rows[start : start + ROW_BYTES])
        yield Departure(row >> 56, row >> 48 & 255, row & FOREVER_MS)


def index_at(rows: bytes | bytearray, position: int) -> int:
    return int.from_bytes(rows[position * ROW_BYTES : position * ROW_BYTES + INDEX_BYTES])


@dataclass(frozen=True, slots=True)
class Selector:
    """What a message must have. None takes any."""

    message_id: str | None = None
    routing_key: str | None = None
    headers: Sequence[Sequence[str]] = ()  # names with their values


@dataclass(frozen=True, slots=True)
class SoughtLoss:
    """One purge or deletion, as the brokers have reported it."""

    at_ms: int
    messages: int | None  # None if any number will do
    replicas: Sequence[int]


@dataclass(frozen=True, slots=True)
class ReplayQuery:
    """Asks for the messages that have left a queue from `since_ms` on, and before `until_ms`."""

    name: str
    vhost: str | None = None
    since_ms: int = 0
    until_ms: int = FOREVER_MS
    reasons: Sequence[str] = LEFT
    selector: Selector | None = None
    loss: SoughtLoss | None = None  # Only the messages of this one are wanted.
    saved_to: int = 0  # Those up to this index come from a restore point.
    # For a query that is repeated: by a replica's id, the last index that was applied the first time.
    ends: Mapping[str, int] | None = None

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Raises KeyError or TypeError if the parsed JSON has an unexpected shape."""
        selector, loss = value["selector"], value["loss"]
        return cls(**{**value, "selector": selector and Selector(**selector), "loss": loss and SoughtLoss(**loss)})


class LoggedMessages(NamedTuple):
    """Messages of one queue, from its declaration to its deletion, and the runs that have them."""

    rows: bytes  # in the order of their indexes
    runs: Sequence[Run]

    def as_json(self) -> list[Any]:
        return [base64.b64encode(zlib.compress(self.rows, 1)).decode(), self.runs]

    @classmethod
    def from_json(cls, value: Sequence[Any]) -> Self:
        return cls(zlib.decompress(base64.b64decode(value[0])), [Run(*run) for run in value[1]])


@dataclass(frozen=True, slots=True)
class Found:
    """The answer to a query."""

    vhost: str
    stretches: Sequence[LoggedMessages]  # the earliest first
    size_bytes: int = 0  # an estimate
    first_ms: int | None = None
    last_ms: int | None = None
    counts: Mapping[str, int] = field(default_factory=dict)  # of all that have left within the window, by reason
    out_of_reach: int = 0  # wanted messages that the replay log does not have, as they had waited from before
    gaps: Sequence[Sequence[int]] = ()  # the times from and until which nothing is known
    absent: Mapping[str, str] = field(default_factory=dict)  # why each of these members was not read
    files: Mapping[str, Sequence[str]] = field(default_factory=dict)  # that were read, by member
    ends: Mapping[str, int] = field(default_factory=dict)  # see `ReplayQuery`

    @property
    def messages(self) -> int:
        return sum(len(stretch.rows) for stretch in self.stretches) // ROW_BYTES

    def as_json(self) -> dict[str, Any]:
        values = {name: getattr(self, name) for name in self.__dataclass_fields__}
        return values | {"stretches": [stretch.as_json() for stretch in self.stretches]}

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        known = {name: value[name] for name in cls.__dataclass_fields__}
        known["stretches"] = list(map(LoggedMessages.from_json, value["stretches"]))
        return cls(**known)
