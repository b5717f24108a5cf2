"""Just enough of RabbitMQ's stream protocol to log in, and to publish with confirms."""

import socket
import struct

from rmqcluster.deploy.demo.state import HOST
from tests.support.common import PATIENCE_SECONDS

DECLARE_PUBLISHER = 0x01
PUBLISH = 0x02
CONFIRM = 0x03
PEER_PROPERTIES = 0x11
SASL_HANDSHAKE = 0x12
SASL_AUTHENTICATE = 0x13
TUNE = 0x14
OPEN = 0x15
RESPONSE = 0x8000
OK = 1


class StreamRefused(Exception):
    """The broker has answered with an error code, or has closed the connection."""


def _text(value):
    return struct.pack("!H", len(value)) + value.encode()


def _blob(value):
    return struct.pack("!I", len(value)) + value


class StreamClient:
    def __init__(self, port, vhost, user, password):
        self._socket = socket.create_connection((HOST, port), PATIENCE_SECONDS)
        self._published = 0
        try:
            self._ask(PEER_PROPERTIES, struct.pack("!I", 1) + _text("connection_name") + _text(f"{user}-1"))
            self._ask(SASL_HANDSHAKE, b"")
            self._ask(SASL_AUTHENTICATE, _text("PLAIN") + _blob(f"\0{user}\0{password}".encode()))
            frame_max = self._receive(TUNE)[:4]
            self._send(TUNE, frame_max + struct.pack("!I", 0))  # without heartbeats
            self._ask(OPEN, _text(vhost))
        except StreamRefused:
            self.close()
            raise

    def close(self):
        self._socket.close()

    def publish(self, stream, body):
        """Returns once the message is confirmed. A client publishes to only one stream."""
        if not self._published:
            self._ask(DECLARE_PUBLISHER, b"\0" + _text("") + _text(stream))
        self._published += 1
        data_section = b"\0\x53\x75\xb0" + _blob(body)
        self._send(PUBLISH, struct.pack("!BIQ", 0, 1, self._published) + _blob(data_section))
        self._receive(CONFIRM)

    def _ask(self, key, fields):
        self._send(key, struct.pack("!I", key) + fields)
        _, code = struct.unpack("!IH", self._receive(RESPONSE | key)[:6])
        if code != OK:
            raise StreamRefused(f"command {key} got the code {code}")

    def _send(self, key, fields):
        self._socket.sendall(_blob(struct.pack("!HH", key, 1) + fields))

    def _receive(self, expected_key):
        [size] = struct.unpack("!I", self._read(4))
        frame = self._read(size)
        if frame[:2] != struct.pack("!H", expected_key):
            raise StreamRefused(f"it sent {frame!r}")
        return frame[4:]

    def _read(self, size):
        received = b""
        while len(received) < size:
            if not (more := self._socket.recv(size - len(received))):
                raise StreamRefused("it closed the connection")
            received += more
        return received
