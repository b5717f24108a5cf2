"""As much of an MQTT client as the tests need."""

import socket
import struct
from contextlib import contextmanager

from tests.support.clusters.cluster import HOST
from tests.support.common import PATIENCE_SECONDS

CONNECT, CONNACK, PUBLISH_QOS_1, PUBACK, SUBSCRIBE, SUBACK = 0x10, 0x20, 0x32, 0x40, 0x82, 0x90
PERSISTENT_WITH_LOGIN = 0xC0
CLEAN = 0x02
PINGREQ = 0xC0
PINGRESP = 0xD0
PACKET_ID = b"\0\1"


def text(value):
    return struct.pack("!H", len(value)) + value.encode()


def send(stream, kind, body):
    assert len(body) < 128, "a longer packet needs more bytes for its length"
    stream.write(bytes([kind, len(body)]) + body)
    stream.flush()


def receive(stream):
    kind, length = stream.read(2)
    return kind, stream.read(length)


@contextmanager
def session(port, client, password, *, is_clean=False):
    """A session of MQTT 3.1.1."""
    with socket.create_connection((HOST, port), PATIENCE_SECONDS) as connection, connection.makefile("rwb") as stream:
        header = text("MQTT") + bytes([4, PERSISTENT_WITH_LOGIN | (CLEAN if is_clean else 0), 0, 0])
        send(stream, CONNECT, header + text(client) + text("app1") + text(password))
        kind, (_, refusal) = receive(stream)
        assert (kind, refusal) == (CONNACK, 0)
        yield stream
