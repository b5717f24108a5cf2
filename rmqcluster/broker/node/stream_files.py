"""Finds damage in the replicas of streams before a boot, and marks those replicas so that the monitor rebuilds them.

Osiris, RabbitMQ's stream library, stores a replica as segment files that hold *chunks* of messages, each segment with
an index file. A *break* is a place where one segment does not end at the offset at which the next begins, so readers
would stop there. Only the ends of each segment are read.

Some irregularities are normal. Osiris syncs nothing, and repairs the newest segment that holds a chunk. So that segment
may be torn, and later ones may be empty or missing. A replica may begin at any offset, and segments without an index
may precede it. A file that is not recognised counts as holding no chunk, so no damage is found in an unknown format.
"""

import base64
import json
import os
import struct
from dataclasses import asdict, dataclass
from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.broker.node import raft_files

MARK = "rmqcluster-damage.json"  # the file that marks a replica; Osiris ignores it, and deletes it with the replica
_INDEX_HEADER = b"OSII\0\0\0\1"
_SEGMENT_HEADER = b"OSIL\0\0\0\1"
_INDEX_RECORD = struct.Struct(">Q16xIx")  # a chunk's first offset, and its position
_CHUNK_HEADER = struct.Struct(">B3xI16xQ4xIIB3x")  # magic, messages, first offset, sizes of data, trailer and filter
_CHUNK_MAGIC = 0x50


@dataclass(frozen=True, slots=True)
class Break:
    """A replica's newest break, as stored in its mark. `rmqcluster_down_parts.erl` decides if it still counts."""

    evidence: str  # a description for the operator
    index_before: str  # the index file before the break; once retention deletes it, the damage is gone
    index_after: str  # the index file after the break
    # That file's first bytes, in base64. If they change, the break was only an interrupted truncation, which has
    # since gone on and replaced the file.
    index_after_begins: str
    # Retention by size deletes the expired segments newest first, so a crash may leave a harmless gap. That can
    # explain this gap only if the stream's size limit is below this many bytes.
    retained_bytes: int


@dataclass(frozen=True, slots=True)
class _Segment:
    index: Path
    first_offset: int
    size: int
    next_offset: int | None  # where the next segment should begin; None if the last chunk is misplaced or incomplete


def mark_damaged(streams: Path) -> None:
    """Write a `MARK` into each damaged replica below `streams`, and remove it from all others.

    The broker must be down. Raises OSError, but only after all replicas were tried.
    """
    failure = None
    for name in raft_files.names_in(streams):
        mark = streams / name / MARK
        try:
            if damage := find_break(streams / name):
                content = json.dumps(asdict(damage)).encode()
                if content != raft_files.content_of(mark):
                    write_file(mark, content)
            elif mark.exists():
                mark.unlink()
        except OSError as error:
            failure = error
    if failure is not None:
        raise failure


def find_break(replica: Path) -> Break | None:
    """Return the replica's newest break, or None if it has none. Raises OSError.

    It goes from the newest segment back, and reads about 150 bytes of each segment and its index.
    """
    following: _Segment | None = None  # the readable segment that comes after the current one
    unreadable: Path | None = None  # the newest unreadable index between the current segment and `following`
    later_bytes = 0
    largest_bytes = 0
    for first_offset, index in sorted(raft_files.numbered(replica, ".index").items(), reverse=True):
        segment = _read_segment(index, first_offset)
        if segment is None:
            # Osiris may have left it empty after a crash, and gone on in the segment before it.
            unreadable = (unreadable or index) if following else None
            continue
        largest_bytes = max(largest_bytes, segment.size)
        if following is not None and segment.next_offset != following.first_offset:
            if unreadable is not None:
                break
            if segment.next_offset is None or segment.next_offset > following.first_offset:
                return _break(f"the end of {index.stem}.segment does not match its index", index, following)
            missing = f"offsets {segment.next_offset} to {following.first_offset - 1} are missing"
            return _break(missing, index, following, later_bytes + largest_bytes)
        following = segment
        unreadable = None
        later_bytes += segment.size
    if unreadable is None or following is None:
        return None
    return _break(f"{unreadable.stem}.segment or its index is missing or unreadable", unreadable, following)


def _break(evidence: str, index_before: Path, following: _Segment, retained_bytes: int = 0) -> Break:
    beginning = raft_files.content_of(following.index, len(_INDEX_HEADER) + _INDEX_RECORD.size)
    return Break(
        evidence, index_before.name, following.index.name, base64.b64encode(beginning).decode(), retained_bytes
    )


def _read_segment(index: Path, first_offset: int) -> _Segment | None:
    """Read where the segment of this index file ends.

    Returns None unless it begins with a chunk that the index lists.
    """
    try:
        with index.open("rb", buffering=0) as records, index.with_suffix(".segment").open("rb", buffering=0) as chunks:
            headers = (records.read(len(_INDEX_HEADER)), chunks.read(len(_SEGMENT_HEADER)))
            if headers != (_INDEX_HEADER, _SEGMENT_HEADER):
                return None
            count = (os.fstat(records.fileno()).st_size - len(_INDEX_HEADER)) // _INDEX_RECORD.size
            if not count or _offset_after(0, records.fileno(), chunks.fileno()) is None:
                return None
            next_offset = _offset_after(count - 1, records.fileno(), chunks.fileno())
            return _Segment(index, first_offset, os.fstat(chunks.fileno()).st_size, next_offset)
    except FileNotFoundError:
        return None


def _offset_after(chunk_number: int, index_fd: int, segment_fd: int) -> int | None:
    """Return the stream offset that follows a chunk, or None if the chunk is incomplete or not where the index says."""
    record = os.pread(index_fd, _INDEX_RECORD.size, len(_INDEX_HEADER) + chunk_number * _INDEX_RECORD.size)
    listed_offset, position = _INDEX_RECORD.unpack(record)
    header = os.pread(segment_fd, _CHUNK_HEADER.size, position).ljust(_CHUNK_HEADER.size, b"\0")
    magic, messages, offset, *sizes = _CHUNK_HEADER.unpack(header)
    is_whole = position + _CHUNK_HEADER.size + sum(sizes) <= os.fstat(segment_fd).st_size
    return offset + messages if magic == _CHUNK_MAGIC and offset == listed_offset and is_whole else None
