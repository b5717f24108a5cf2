"""Exports messages from the replay log, for `messages peek` and `export`.

This runs where the brokers can be reached.
"""

import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, ClassVar

from rmqcluster.access.operator_side import Operator
from rmqcluster.access.session import Session
from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.backups.replay import finding, reports
from rmqcluster.backups.replay.model import Departure, Found, ReplayQuery, departures
from rmqcluster.operate.messages.notes import Notes
from rmqcluster.operate.transfer import export_format
from rmqcluster.operate.transfer.content import LONG, SHORT, RawMessage

_RECORD_HEAD_BYTES = 5
_LONG_KEY = 6  # the form of a record; see `rmqcluster_backup_records.erl`


@dataclass(frozen=True, slots=True)
class ConsumedRequest:
    """A request to export what a `ReplayQuery` finds."""

    query: Mapping[str, Any]
    limit: int | None = None
    remove: ClassVar[bool] = False


def answer(session: Session, request: ConsumedRequest, operator: Operator) -> dict[str, Any]:
    """Write the messages to the operator's file, and return their counts and the notes."""
    query, notes = ReplayQuery.from_json(request.query), Notes(operator.note)
    messages = size_bytes = 0
    with closing(Brokers(session)) as brokers:
        found = finding.find(brokers, query, partial(operator.progress, 0))
        notes.add(*reports.lacks(query, found))
        operator.write(export_format.first_line(found.vhost, query.name))
        selected = _messages(brokers, query, found, lambda: operator.progress(messages))
        for departure, message in islice(selected, request.limit):
            time, reason = reports.moment(departure.time_ms), query.reasons[departure.code]
            operator.write(export_format.message_line(message, time, reason))
            messages += 1
            size_bytes += len(message.body)
    return {"vhost": found.vhost, "queue": query.name, "messages": messages, "bytes": size_bytes, **notes.as_json()}


def _messages(
    brokers: Brokers, query: ReplayQuery, found: Found, progress: Callable[[], None]
) -> Iterator[tuple[Departure, RawMessage]]:
    for stretch in found.stretches:
        rows = departures(stretch.rows)
        for data in finding.read(brokers, stretch, selector=query.selector, is_export=True):
            for index, record in finding.records([data]):
                yield next(row for row in rows if row.at_index == index), _message(record)
            progress()


def _message(record: memoryview) -> RawMessage:
    """Take apart the record of a message in AMQP 0-9-1."""
    rest = record[_RECORD_HEAD_BYTES:]

    def take(length: struct.Struct) -> bytes:
        nonlocal rest
        end = length.size + length.unpack_from(rest)[0]
        value, rest = bytes(rest[length.size : end]), rest[end:]
        return value

    if record[0] == _LONG_KEY:  # An export has no room for it, as AMQP 0-9-1 has none.
        take(LONG)
        return _message(rest)
    return RawMessage(take(SHORT), take(SHORT), take(LONG), bytes(rest))
