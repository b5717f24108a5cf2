"""Reads the files of Ra, RabbitMQ's Raft library, in the formats of Ra 2 and 3.

Each replica has a directory with a `config` file, numbered segment files that hold its log entries, and snapshots.
`log_progress.py` uses this module to find out how far those files reach.

That module records how far each log reaches, and reports a loss if the files later fall short of that. A file that is
not recognised counts as empty. So if a later Ra uses another format, nothing is recorded that could seem to be lost.
"""

import os
import re
import struct
import zlib
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import BinaryIO

_CHUNK_BYTES = 64 * 1024
_SEGMENT_HEADER = struct.Struct(">4sHH")  # magic, version, the number of index records
_INDEX_RECORDS = {1: struct.Struct(">QQIII"), 2: struct.Struct(">QQQII")}  # index, term, offset, length, checksum
_SNAPSHOT_MAGIC = b"RASN\x01"
_SNAPSHOT_NAME = re.compile(r"[0-9A-Fa-f]{16}_([0-9A-Fa-f]{16})")  # the Raft term and the log index
_DETS_MAGIC = b"\x00\xab\xcd\xef"
_DETS_BUCKET = re.compile(rb"(.{4})\x12\x34\x56\x78", re.DOTALL)  # a bucket's size, and the mark of one that is in use
# A binary in Erlang's external term format. The groups are its length and its text.
_BINARY = re.compile(rb"m\0\0\0(?=(.)([\w=-]{1,255}))", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Extent:
    """How far a replica's segments reach after its snapshot, without a gap."""

    last: int  # the index of the entry that was written last
    highest: int  # above `last` if a new leader has overwritten uncommitted entries
    segment: int  # the number of the segment that holds `last`; 0 if there is none


def numbered(directory: Path, suffix: str) -> dict[int, Path]:
    """Return the files with this suffix by the number in their name, whose padding differs between Ra's versions."""
    stems = (name.removesuffix(suffix) for name in names_in(directory) if name.endswith(suffix))
    return {int(stem): directory / f"{stem}{suffix}" for stem in stems if stem.isascii() and stem.isdecimal()}


def names_in(directory: Path) -> list[str]:
    """List the names in a directory. A missing directory counts as empty."""
    try:
        return os.listdir(directory)  # noqa: PTH208  (a Path for each of thousands of replicas is too costly)
    except (FileNotFoundError, NotADirectoryError):
        return []


def content_of(path: Path, limit: int = -1) -> bytes:
    """Read a file, or its first `limit` bytes. A missing file counts as empty."""
    try:
        with path.open("rb") as file:
            return file.read(limit)
    except (FileNotFoundError, NotADirectoryError):
        return b""


def checksum(file: BinaryIO, count: int, start: int = 0) -> int:
    """Continue the CRC-32 `start` over the next `count` bytes, or up to the end of the file."""
    while count > 0 and (chunk := file.read(min(count, _CHUNK_BYTES))):
        start = zlib.crc32(chunk, start)
        count -= len(chunk)
    return start


def is_table(path: Path) -> bool:
    """Tell whether the file begins like a table of `dets`, Erlang's disk storage."""
    return content_of(path, 8)[4:] == _DETS_MAGIC


def names_in_table(path: Path) -> set[str]:
    """Return the names that a `dets` table currently holds.

    The table is not parsed: every short Erlang binary in it that looks like a name is returned. The bytes of deleted
    entries stay in the file, so only the hash buckets that are in use are searched.
    """
    content = content_of(path)
    names: set[str] = set()
    for bucket in _DETS_BUCKET.finditer(content):
        binaries = _BINARY.findall(content, bucket.end(), bucket.start() + int.from_bytes(bucket[1]))
        names.update(text[: length[0]].decode() for length, text in binaries)
    return names


def has_config(replica: Path) -> bool:
    """Tell whether the replica's `config` file looks complete: the text of an Erlang map, without NUL bytes.

    Without that file, Ra starts the replica empty under its old name.
    """
    config = content_of(replica / "config").strip()
    return config.startswith(b"#{") and config.endswith(b"}.") and b"\0" not in config


def snapshots(replica: Path) -> dict[int, Path]:
    """Return the files of a replica's snapshots by their index, including one that is still being written."""
    directory = replica / "snapshots"
    matches = filter(None, map(_SNAPSHOT_NAME.fullmatch, names_in(directory)))
    return {int(match[1], 16): directory / match[0] / "snapshot.dat" for match in matches}


def is_snapshot(path: Path) -> bool:
    """Tell whether the file is a complete snapshot with the right checksum."""
    try:
        with path.open("rb") as file:
            if file.read(len(_SNAPSHOT_MAGIC)) != _SNAPSHOT_MAGIC:
                return False
            expected = file.read(4)
            return checksum(file, os.fstat(file.fileno()).st_size).to_bytes(4) == expected
    except FileNotFoundError:
        return False


def reach(replica: Path, snapshot_index: int) -> Extent:
    """Return how far the replica's segments continue the log after its snapshot, without a gap.

    A segment that begins beyond a gap is skipped. Later segments are still examined, because a new leader may have
    rewritten the log from an earlier index, so that one of them connects again.
    """
    last = snapshot_index
    highest = snapshot_index
    last_segment = 0
    for number, segment in sorted(numbered(replica, ".segment").items()):
        indexes = _indexes(segment)
        if indexes and min(indexes) <= highest + 1:
            last = max(snapshot_index, indexes[-1])
            highest = max(highest, *indexes)
            last_segment = number
    return Extent(last, highest, last_segment)


def _indexes(segment: Path) -> list[int]:
    """Return the indexes of the entries whose data lies within the segment file, in the order of writing.

    For a full segment of consecutive entries, only the first and the last index are returned.
    """
    with segment.open("rb") as file:
        magic, version, count = _SEGMENT_HEADER.unpack(file.read(_SEGMENT_HEADER.size).ljust(_SEGMENT_HEADER.size))
        record = _INDEX_RECORDS.get(version)
        if magic != b"RASG" or record is None or not count:
            return []
        size = os.fstat(file.fileno()).st_size
        if size < _SEGMENT_HEADER.size + count * record.size:
            return []
        # A long queue has thousands of full segments, whose indexes are not worth reading in full.
        first = record.unpack(file.read(record.size))[0]
        file.seek(_SEGMENT_HEADER.size + (count - 1) * record.size)
        last, _, offset, length, _ = record.unpack(file.read(record.size))
        if last - first + 1 == count and 0 < offset + length <= size:
            return [first, last]
        file.seek(_SEGMENT_HEADER.size)
        entries = record.iter_unpack(file.read(count * record.size))
        # An index record that was never written has the offset 0.
        used_records = takewhile(lambda entry: entry[2], entries)
        return [index for index, _, offset, length, _ in used_records if offset + length <= size]
