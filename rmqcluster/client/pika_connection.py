"""pika's connection, with the changes that need its internals."""

import logging
import struct
import time
from collections.abc import Callable, Sequence
from typing import Any

import pika
from pika import exceptions as amqp
from pika.adapters.select_connection import SelectConnection
from pika.heartbeat import HeartbeatChecker

from rmqcluster.client import headers

log = logging.getLogger("rmqcluster.client")

BATCH_BYTES = 64 * 1024  # pika copies the rest of a buffer after each partial write
PROPERTIES_BYTES_MAX = 1024 * 1024  # AMQP 0-9-1 allows one frame of 128 KiB, but other protocols publish, too
_HEADER_FRAME = struct.Struct(">BHLLQ")  # type, channel, size, class and weight, size of the body


class UnreadProperties(pika.BasicProperties):  # type: ignore[misc]
    """Empty, in place of those that could not be decoded."""


class _HeartbeatSender(HeartbeatChecker):  # type: ignore[misc]  # pika has no types
    connection_is_idle = False  # pika counts only whole frames, and takes a stall of this process for silence


class PikaConnection(SelectConnection):  # type: ignore[misc]
    """Leaves it to its owner to decide when the server is silent."""

    has_heard = False  # since the owner last reset it
    downloaded_at = 0.0  # when a part of a frame last arrived
    _batch: bytearray | None = None

    def batched(self, send: Callable[[], None]) -> None:
        """Call `send`, and write its frames together. pika makes a system call for each frame, three for a message."""
        batch = self._batch = bytearray()
        try:
            send()
        finally:
            self._batch = None
            if batch:
                super()._adapter_emit_data(bytes(batch))

    def give_up(self, why: str) -> None:
        """End it without a word to a server that would not hear it."""
        self._terminate_stream(amqp.StreamLostError(why))

    def release_socket(self) -> None:
        """Close this process's descriptor. Unlike a shutdown, that leaves the connection to the parent process."""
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
        super()._on_data_available(data_in)
        self.has_heard = True
        if self._frame_buffer:
            self.downloaded_at = time.monotonic()

    def _output_marshaled_frames(self, marshaled_frames: Sequence[bytes]) -> None:
        """Properties cannot be split over frames, and the broker ends a connection that sends too large a frame."""
        if (size := max(map(len, marshaled_frames))) > self.params.frame_max:
            raise ValueError(f"properties and headers take {size} bytes, but frame_max is {self.params.frame_max}")
        super()._output_marshaled_frames(marshaled_frames)

    def _send_message(self, channel_number: int, method_frame: Any, content: tuple[Any, bytes]) -> None:
        try:
            super()._send_message(channel_number, method_frame, content)
        except amqp.UnsupportedAMQPFieldException:  # nothing was sent
            super()._send_message(channel_number, method_frame, (headers.WithFloats(content[0]), content[1]))

    def _read_frame(self) -> Any:
        """A message whose properties pika cannot decode arrives without them, or it would end every connection."""
        buffer = self._frame_buffer
        if len(buffer) > PROPERTIES_BYTES_MAX and buffer[0] == pika.spec.FRAME_HEADER:
            size = _HEADER_FRAME.unpack_from(buffer)[2]
            if PROPERTIES_BYTES_MAX < size <= len(buffer) - pika.spec.FRAME_HEADER_SIZE - pika.spec.FRAME_END_SIZE:
                return _without_properties(buffer, f"{size} bytes are more than {PROPERTIES_BYTES_MAX}")
        try:
            consumed, frame = super()._read_frame()
            if isinstance(frame, pika.frame.Header) and frame.properties.headers:
                headers.restore_floats(frame.properties, buffer[_HEADER_FRAME.size : consumed])
            return consumed, frame
        except (RecursionError, ValueError, OverflowError, OSError, amqp.InvalidFieldTypeException) as error:
            if buffer[0] != pika.spec.FRAME_HEADER:
                raise
            return _without_properties(buffer, repr(error))


class BriefConnection(PikaConnection):
    """For a `BlockingConnection`, which has no owner to watch the server."""

    def _create_heartbeat_checker(self) -> HeartbeatChecker:
        return SelectConnection._create_heartbeat_checker(self)


def _without_properties(buffer: bytes, why: str) -> tuple[int, pika.frame.Header]:
    """The size of the header frame that begins the buffer, and that frame."""
    log.warning("the properties of a message cannot be read, and are left out: %s", why)
    _, channel, size, _, body_size = _HEADER_FRAME.unpack_from(buffer)
    consumed = pika.spec.FRAME_HEADER_SIZE + size + pika.spec.FRAME_END_SIZE
    return consumed, pika.frame.Header(channel, body_size, UnreadProperties())
