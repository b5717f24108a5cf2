"""The protocol between a shared slot and the process that runs its async tasks, over one stream socket.

Each frame has a kind, the number that the slot has given to the task, and a body.
"""

import struct
from collections.abc import Iterator

from rmqcluster.tasks.protocol.messages import LINE_BYTES_MAX, PAYLOAD_BYTES_MAX

# Frames to the process. The body of START is a line of JSON, followed by the payload.
START, CANCEL = b"s", b"c"
# Frames to the slot. The body of PRINTED is text for the log; that of ENDED is an ENDING, followed by the output.
BEGUN, PRINTED, ENDED = b"b", b"p", b"e"

# How a task has ended: the exit code that it would have had in a process of its own, whether it exceeded its time
# limit, and for how many seconds the event loop lagged while it ran.
ENDING = struct.Struct("=B?d")
CHUNK_BYTES = 256 * 1024
_HEAD = struct.Struct("=cQI")  # the kind, the task's number, and the size of the body
_BODY_BYTES_MAX = 16 * LINE_BYTES_MAX + PAYLOAD_BYTES_MAX  # Secrets can make the line of JSON long.


def frame(kind: bytes, number: int, body: bytes = b"") -> bytes:
    """Encode one frame for the task with this number."""
    return _HEAD.pack(kind, number, len(body)) + body


class Frames:
    """Splits the bytes of a stream into frames."""

    def __init__(self) -> None:
        self._unread = bytearray()

    def feed(self, data: bytes) -> Iterator[tuple[bytes, int, bytes]]:
        """Add received bytes, and yield the kind, number and body of each frame that is now complete.

        Raises ValueError if the bytes are not a frame.
        """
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
