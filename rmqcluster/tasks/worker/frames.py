"""What a slot and the process that its tasks share say to each other, on one stream. Each task has a number there."""

import struct
from collections.abc import Iterator

from rmqcluster.tasks.protocol.messages import LINE_BYTES_MAX, PAYLOAD_BYTES_MAX

START, CANCEL = b"s", b"c"  # to the process; the former with a line of JSON and the payload
BEGUN, PRINTED, ENDED = b"b", b"p", b"e"  # to the slot; the last with ENDING and the output
# The exit code of a process of its own; whether it was over its time; the seconds that the loop has lagged during it.
ENDING = struct.Struct("=B?d")
CHUNK_BYTES = 256 * 1024
_HEAD = struct.Struct("=cQI")
_BODY_BYTES_MAX = 16 * LINE_BYTES_MAX + PAYLOAD_BYTES_MAX  # secrets make a line long


def frame(kind: bytes, number: int, body: bytes = b"") -> bytes:
    return _HEAD.pack(kind, number, len(body)) + body


class Frames:
    def __init__(self) -> None:
        self._unread = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[bytes, int, bytes]]:
        """Kind, number and body of those that are whole now. Raises ValueError for what is no frame."""
        self._unread += data
        while len(self._unread) >= _HEAD.size:
            kind, number, size = _HEAD.unpack_from(self._unread)
            if size > _BODY_BYTES_MAX or kind not in (START, CANCEL, BEGUN, PRINTED, ENDED):
                raise ValueError("no frame")
            if len(self._unread) < (end := _HEAD.size + size):
                return
            body = bytes(self._unread[_HEAD.size : end])
            del self._unread[:end]
            yield kind, number, body
