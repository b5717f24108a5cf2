"""Subclasses of pika's connection, with the changes that depend on pika's private methods.

They batch writes, leave the detection of a silent server to `connection.py`, and have `headers.py` decode the headers
that pika would lose or change.
"""

import struct
import time
import warnings
from collections.abc import Callable, Sequence
from typing import Any

import pika
from pika import exceptions as amqp
from pika.adapters.select_connection import SelectConnection
from pika.heartbeat import HeartbeatChecker

from rmqcluster.client import headers

BATCH_BYTES = 64 * 1024  # Batches are kept small, because pika copies the rest of a buffer after each partial write.
_FRAME_START = struct.Struct(">BHL")  # frame type, channel, frame size
_HEADER_FRAME = struct.Struct(">BHLLQ")  # frame type, channel, frame size, class and weight, body size


class _HeartbeatSender(HeartbeatChecker):  # type: ignore[misc]  # pika has no types
    """Sends heartbeats, but never closes the connection because the server's are missing."""

    # pika's own check counts only whole frames, and mistakes a stall of this process for the server's silence.
    connection_is_idle = False


class PikaConnection(SelectConnection):  # type: ignore[misc]
    """A connection that records when bytes arrive, and leaves it to its user to decide that the server is silent."""

    has_heard = False  # whether any bytes have arrived since `Connection` last reset this
    downloaded_at = 0.0  # when a read last ended in the middle of a frame, as it does during a large download
    _batch: bytearray | None = None

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._unread = bytearray()  # what has arrived of the next frames
        super().__init__(*arguments, **options)

    def batched(self, send: Callable[[], None]) -> None:
        """Call `send`, and write the frames that it produces together.

        Otherwise pika makes a system call for each frame, which is three for each message.
        """
        batch = self._batch = bytearray()
        try:
            send()
        finally:
            self._batch = None
            if batch:
                super()._adapter_emit_data(bytes(batch))

    def give_up(self, why: str) -> None:
        """Drop the connection without AMQP's closing handshake, which a silent server would not answer."""
        self._terminate_stream(amqp.StreamLostError(why))

    def release_socket(self) -> None:
        """Close a forked child's copy of the socket. Unlike a shutdown, this leaves the parent's connection intact."""
        if sock := getattr(self._transport, "_sock", None):
            sock.close()

    def _adapter_emit_data(self, data: bytes) -> None:
        if self._batch is None:
            super()._adapter_emit_data(data)
            return
        self._batch += data
        if len(self._batch) >= BATCH_BYTES:
            super()._adapter_emit_data(bytes(self._batch))
            self._batch.clear()

    def _create_heartbeat_checker(self) -> HeartbeatChecker:
        return _HeartbeatSender(self, self.params.heartbeat)

    def _on_data_available(self, data_in: bytes) -> None:
        """Handle the frames that are now complete. pika's own loop has no way to go on after a bad header frame."""
        self.has_heard = True
        self.bytes_received += len(data_in)
        unread = self._unread
        unread += data_in
        while len(unread) >= _FRAME_START.size:
            size = _FRAME_START.size + _FRAME_START.unpack_from(unread)[2] + pika.spec.FRAME_END_SIZE
            if len(unread) < size:
                break
            raw = bytes(unread[:size])
            del unread[:size]
            is_header = raw[0] == pika.spec.FRAME_HEADER
            self._process_frame(_decode_header(raw) if is_header else pika.frame.decode_frame(raw)[1])
        if unread:
            self.downloaded_at = time.monotonic()

    def _output_marshaled_frames(self, marshaled_frames: Sequence[bytes]) -> None:
        """Send the frames, or raise ValueError if one exceeds `frame_max`.

        Properties cannot be split over several frames, and the broker closes a connection that sends too large a frame.
        """
        if (size := max(map(len, marshaled_frames))) > self.params.frame_max:
            raise ValueError(f"properties and headers take {size} bytes, but frame_max is {self.params.frame_max}")
        super()._output_marshaled_frames(marshaled_frames)


class BriefConnection(PikaConnection):
    """The connection inside a short-lived `BlockingConnection`.

    It keeps pika's heartbeat check, because nothing else watches its server.
    """

    def _create_heartbeat_checker(self) -> HeartbeatChecker:
        return SelectConnection._create_heartbeat_checker(self)


def connect_briefly(parameters: pika.ConnectionParameters) -> pika.BlockingConnection:
    """Open a `BlockingConnection` that has our changes."""
    # pika 1.5 deprecates this class, but earlier releases lack its successor. An application can do nothing about
    # that, and may treat warnings as errors. The filter is set each time because test runners reset the filters.
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated", DeprecationWarning, __name__)
    return pika.BlockingConnection(parameters, _impl_class=BriefConnection)


def _decode_header(raw: bytes) -> pika.frame.Header:
    """Decode the frame that holds a message's properties."""
    _, channel, _, _, body_size = _HEADER_FRAME.unpack_from(raw)
    return pika.frame.Header(channel, body_size, headers.decode_properties(raw[_HEADER_FRAME.size : -1]))
