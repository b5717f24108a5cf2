"""Parses a write-ahead log of Ra 2 or 3 as it grows, to find the index of each replica's last entry in it.

Ra is RabbitMQ's Raft library, and all replicas of one Ra system share a log. A replica's first entry in a log carries
its name and gives it a number, and its later entries carry only that number. `log_progress.py` uses the indexes to tell
whether a log that is gone had been flushed to the replicas' segments.
"""

import os
import struct
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.broker.node import raft_files

_MAGIC = b"RAWA\x01"  # the bytes with which every log of this format begins
_HEAD_BYTES = 128  # enough to include the name, checksum and index of the first entry
_CHUNK_BYTES = 64 * 1024
# The header of an entry has these big-endian fields, and the entry's data follows it:
#   3 bytes  the *reference*: two flag bits, and the replica's number in 22 bits
#            (only in a replica's first entry, 2 bytes with the length of its name follow here, and then the name)
#   4 bytes  a checksum
#   4 bytes  the length of the data
#   8 bytes  the Raft index
#   8 bytes  the Raft term
# `struct` has no 3-byte integer. So `_RECORD` reads the reference together with the first byte of the checksum, skips
# the checksum's other 3 bytes, and reads the length and the index.
_RECORD = struct.Struct(">I3xIQ")
_RECORD_BYTES = 27  # the size of an entry's header, including the Raft term that `_RECORD` leaves out
_NAME_LENGTH = struct.Struct(">3xH")  # skips the reference, and reads the length of the name
_IS_KNOWN = 1 << 22  # the flag for a replica that the log has named before; without it, the name follows the number
_NUMBER = _IS_KNOWN - 1  # the mask for the replica's number


@dataclass(frozen=True, slots=True)
class WalEntries:
    """A summary of the entries in a log, up to the byte position `end`."""

    # The log's first bytes in hex. They distinguish it from another log file with the same number in its name.
    head: str = ""
    end: int = len(_MAGIC)  # the offset after the last complete entry, where the next read continues
    # The name of each replica, which is also that of its directory. A replica's number is its position here.
    replicas: tuple[str, ...] = ()
    last_indexes: tuple[int, ...] = ()  # the index of each replica's last entry, in the same order


def read(descriptor: int, size: int, known: WalEntries) -> WalEntries | None:
    """Continue from `known`, and add the complete entries within the first `size` bytes of the open log.

    Returns None if the log has an unknown format.
    """
    head = bytes.fromhex(known.head)
    if len(head) < _HEAD_BYTES:
        head = os.pread(descriptor, min(size, _HEAD_BYTES), 0)
    if not head.startswith(_MAGIC):
        return None
    replicas = list(known.replicas)
    last_indexes = list(known.last_indexes)
    end = known.end
    try:
        while length := _read_chunk(os.pread(descriptor, _CHUNK_BYTES, end), size - end, replicas, last_indexes):
            end += length
    except (IndexError, ValueError):
        return None
    return WalEntries(head.hex(), end, tuple(replicas), tuple(last_indexes))


def _read_chunk(chunk: bytes, available: int, replicas: list[str], last_indexes: list[int]) -> int:
    """Parse the entries that begin in `chunk` and end within `available` bytes, and return their total length.

    It updates `replicas` and `last_indexes` in place. Raises ValueError or IndexError for anything that is no entry.
    """
    position = 0
    last_start = len(chunk) - _RECORD_BYTES
    while position <= last_start:
        first_word, length, index = _RECORD.unpack_from(chunk, position)
        reference = first_word >> 8  # drop the fourth byte, which is not part of the reference
        name = b""
        start = position
        if not reference & _IS_KNOWN:
            # Shift `start` by the name and its length, so that `_RECORD` finds the later fields at their usual offsets.
            start += 2 + _NAME_LENGTH.unpack_from(chunk, position)[0]
            if start > last_start:
                break
            name = chunk[position + _NAME_LENGTH.size : start + 3]
            _, length, index = _RECORD.unpack_from(chunk, start)
        end = start + _RECORD_BYTES + length
        if end > available:
            break
        if reference & _IS_KNOWN:
            last_indexes[reference & _NUMBER] = index
        elif name and reference & _NUMBER == len(replicas):  # a new replica gets the next free number
            replicas.append(name.decode())
            last_indexes.append(index)
        else:
            raise ValueError("not an entry")
        position = end
    return position


def is_another_log(wal: Path, known: WalEntries) -> bool:
    """Tell whether this file is a write-ahead log, but not the one from which `known` was read."""
    if not known.replicas:
        return False
    head = raft_files.content_of(wal, _HEAD_BYTES)
    return head.startswith(_MAGIC) and not head.startswith(bytes.fromhex(known.head))
