"""Answers a query from the members' replay logs, and reads the messages that it has found.

This runs where the brokers can be reached. The members survey their files, and follow the queue through the window.
That gives the indexes of the messages, whose entries may be in earlier files.
"""

import heapq
import struct
import zlib
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import asdict
from itertools import count

from rmqcluster.backups.reading.connection import Brokers
from rmqcluster.backups.replay import history
from rmqcluster.backups.replay.history import Run
from rmqcluster.backups.replay.model import (
    INDEX_BYTES,
    ROW_BYTES,
    Found,
    LoggedMessages,
    ReplayQuery,
    Selector,
    SoughtLoss,
    departures,
    index_at,
)
from rmqcluster.backups.replay.survey import LogSurvey
from rmqcluster.backups.replay.tracing import Tracer
from rmqcluster.base.commands import Command, shell_word
from rmqcluster.base.text import listed, printable
from rmqcluster.errors import CommandFailed, OperationRefused, WrongArgument

_HEAD = struct.Struct(f">{INDEX_BYTES}sBI")  # a message's index, and the form and size of its record


def find(brokers: Brokers, query: ReplayQuery, progress: Callable[[], None]) -> Found:
    """Raises WrongArgument, OperationRefused or BrokerUnavailable."""
    survey = LogSurvey(brokers, query, progress)
    vhost = _vhost(survey, query)
    stretches, gaps, ends = [], [], {}
    counts: Counter[str] = Counter()
    wanted_messages = size_bytes = 0
    for replicas in history.incarnations([each for each in survey.checkpoints if each.vhost == vhost]):
        if not _is_wanted(replicas, query):
            continue
        traced = Tracer(brokers, survey, query, vhost, replicas, progress).run()
        rows = _merged(traced.parts)
        size_bytes += traced.size_bytes
        traced_messages = len(rows) // ROW_BYTES
        if query.loss is not None:
            rows = _of_loss(rows, query.loss)
        wanted_messages += traced_messages
        stretches.append((_located(survey, replicas, vhost, rows, query.saved_to), len(rows) // ROW_BYTES))
        counts += traced.counts
        gaps += traced.gaps
        ends[min(replicas)] = traced.last_index
    if not gaps and query.until_ms < survey.begins_ms:  # An earlier queue may have had the name.
        gaps = [(query.since_ms, query.until_ms)]
    messages = sum(len(stretch.rows) for stretch, _ in stretches) // ROW_BYTES

    def times() -> Iterator[int]:
        return (each.time_ms for stretch, _ in stretches for each in departures(stretch.rows))

    return Found(
        vhost,
        [stretch for stretch, _ in stretches],
        size_bytes * messages // (wanted_messages or 1),
        min(times(), default=None),
        max(times(), default=None),
        dict(counts),
        sum(wanted for _, wanted in stretches) - messages,
        gaps,
        survey.absent,
        survey.files,
        ends,
    )


def _vhost(survey: LogSurvey, query: ReplayQuery) -> str:
    """Return the virtual host of the quorum queue that the query means."""
    name = printable(query.name)
    logged = {each.vhost for each in survey.checkpoints if query.vhost in (None, each.vhost)}
    types = {vhost: kind for vhost, kind in survey.types.items() if query.vhost in (None, vhost)}
    if len(vhosts := sorted({*logged, *types})) > 1:
        raise WrongArgument(f"{name} is in {listed(tuple(map(printable, vhosts)))}; add --vhost")
    if not vhosts:
        raise WrongArgument(
            f"there is no queue {name}, and the replay log has none at that time. See:  {Command('queues')}"
        )
    if logged:
        return vhosts[0]
    if types[vhosts[0]] == "stream":
        export = Command(f"messages export {shell_word(query.name)} FILE --since TIME")
        raise OperationRefused(
            f"{name} is a stream, and still has its messages. Have the consumer begin at that time, with the argument "
            f"x-stream-offset. Or import into another queue what this writes:  {export}"
        )
    if types[vhosts[0]] == "quorum":
        raise OperationRefused(f"the replay log has nothing of {name}. After an upgrade, type:  {Command('finalize')}")
    raise OperationRefused(
        f"{name} is a classic queue, and the replay log has only quorum queues. See:  {Command('convert --plan')}"
    )


def _is_wanted(replicas: Collection[str], query: ReplayQuery) -> bool:
    if query.loss is not None and not any(zlib.crc32(each.encode()) in query.loss.replicas for each in replicas):
        return False
    return query.ends is None or any(replica in query.ends for replica in replicas)


def _merged(parts: Sequence[bytes]) -> bytes:
    """Return the rows in the order of their indexes. Of a dead letter that was then purged, one row stays."""
    rows = bytearray()
    for (row,) in heapq.merge(*(struct.iter_unpack(f"{ROW_BYTES}s", part) for part in parts)):
        if not rows or rows[-ROW_BYTES : INDEX_BYTES - ROW_BYTES] != row[:INDEX_BYTES]:
            rows += row
    return bytes(rows)


def _of_loss(rows: bytes, loss: SoughtLoss) -> bytes:
    """Return the rows of the one purge or deletion that has the loss's size, and is closest to its time."""
    sizes = Counter(each.time_ms for each in departures(rows))
    times = [time_ms for time_ms, size in sizes.items() if loss.messages in (None, size)]
    time_ms = min(times, key=lambda each: abs(each - loss.at_ms), default=None)
    places = (place * ROW_BYTES for place, each in enumerate(departures(rows)) if each.time_ms == time_ms)
    chosen = bytearray()
    for start in places:
        chosen += rows[start : start + ROW_BYTES]
    return bytes(chosen)


def position_of(rows: bytes, index: int) -> int:
    """Return the offset of the first row with at least this index."""
    return ROW_BYTES * bisect_left(range(len(rows) // ROW_BYTES), index, key=lambda place: index_at(rows, place))


def _rows_in(rows: bytes, run: Run) -> bytes:
    return rows[position_of(rows, run.first) : position_of(rows, run.last + 1)]


def _located(survey: LogSurvey, replicas: Collection[str], vhost: str, rows: bytes, saved_to: int) -> LoggedMessages:
    """Return the messages that can be read, with their runs. Those up to the index `saved_to` need none."""
    saved, rows = rows[: (start := position_of(rows, saved_to + 1))], rows[start:]
    for doubling in count():
        found = {run: found_rows for run in survey.log(replicas, vhost).runs if (found_rows := _rows_in(rows, run))}
        if sum(map(len, found.values())) == len(rows) or not survey.look_back(2**doubling):
            break
    return LoggedMessages(
        b"".join([saved, *found.values()]), [run._replace(first=max(run.first, saved_to + 1)) for run in found]
    )


def read(
    brokers: Brokers,
    stretch: LoggedMessages,
    *,
    selector: Selector | None = None,
    mark: str | None = None,
    is_export: bool,
) -> Iterator[memoryview]:
    """Yield the messages that are in the stretch's runs, some at a time, for `records`. Raises CommandFailed.

    Each gets the header that marks a replay, if `mark` gives its value.
    """
    brokers.connect()
    brokers.reach({run.node for run in stretch.runs})
    options = {"selector": selector and asdict(selector), "mark": mark, "is_export": is_export}
    for run in stretch.runs:
        request = {"verb": "replay", "step": "read", "run": run._asdict(), **options}
        answer, data = brokers.ask(run.node, request, _rows_in(stretch.rows, run))
        if "problem" in answer:
            raise CommandFailed(f"the replay log of {printable(run.node)} cannot be read: {answer['problem']}")
        yield data


def records(parts: Iterable[bytes | memoryview]) -> Iterator[tuple[int, memoryview]]:
    """Yield the index and the record of each message in what `read` has yielded, wherever that was cut on its way."""
    waiting = bytearray()
    for part in parts:
        waiting += part
        while len(waiting) >= _HEAD.size:
            index, _, size = _HEAD.unpack_from(waiting)
            if len(waiting) < (end := _HEAD.size + size):
                break
            yield int.from_bytes(index), memoryview(waiting[INDEX_BYTES:end])
            del waiting[:end]
    if waiting:
        raise CommandFailed("the replay log's messages broke off")
