"""Finds out when a stream has received its entries, and which offsets lie between two times.

The times are those of the leader's clock, to the second. AMQP does not deliver them, so they are read with Erlang.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.operate.transfer.content import RawMessage
from rmqcluster.operate.transfer.reading import ALL_OFFSETS, stream_offset

CHUNKS_AT_ONCE = 20_000
ANSWER_SECONDS = 60.0
_STREAM_LOG = Modules("rmqcluster_stream_log")
# Reads the times of some chunks. It takes where to start, in Erlang, and how many chunks to read at most.
ReadTimes = Callable[[str, int], Mapping[str, Any]]


class Period(NamedTuple):
    """The offsets that an export reads, and the function that gives a delivered message's time if that is known."""

    offsets: range = ALL_OFFSETS
    time_of: Callable[[RawMessage], datetime | None] = lambda _: None


class StreamTimes:
    """The times of one stream's entries. Methods raise CommandFailed."""

    def __init__(self, read: ReadTimes) -> None:
        self._read = read
        self._rows: list[list[int]] = []  # the first offset of each second, and that second
        self._next = 0  # the first offset that the rows do not cover

    def between(self, since: int | None, until: int | None) -> Period:
        """Return the period from one Unix time on, and before another."""
        stop = ALL_OFFSETS.stop if until is None else self._offset_at(until)
        return Period(range(self._offset_at(since or 0), stop), lambda message: self.time_of(stream_offset(message)))

    def _offset_at(self, unix_time: int) -> int:
        """Return the offset of the first entry from that second on, or else the one that the next entry will get."""
        answer = self._read(f"{{timestamp, {1000 * unix_time:d}}}", 1)
        return int(answer["rows"][0][0] if answer["rows"] else answer["next"])

    def time_of(self, offset: int) -> datetime | None:
        """Return an entry's time, or None if the stream no longer has it. Offsets must be asked for in their order."""
        if offset >= self._next:
            answer = self._read(f"{offset:d}", CHUNKS_AT_ONCE)
            self._rows = answer["rows"]
            self._next = answer["next"]
        position = bisect_right(self._rows, offset, key=lambda row: row[0])
        return datetime.fromtimestamp(self._rows[position - 1][1], UTC) if position else None


def connect(session: Session, leader: str, vhost: str, name: str) -> StreamTimes:
    """Return the times of this stream. Raises ConfigurationError without the cookie or RabbitMQ's tools."""
    evaluate = evaluator(session, members_cookie(session), repeatable=True)

    def read(start: str, chunks_max: int) -> Any:
        call = _STREAM_LOG.call("entry_times", as_json(vhost), as_json(name), start, chunks_max)
        return evaluate(leader, call, ANSWER_SECONDS)

    return StreamTimes(read)
