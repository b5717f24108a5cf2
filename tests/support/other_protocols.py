"""Just enough of AMQP 1.0, MQTT, STOMP and WebSocket to subscribe to a queue, and to hear the broker's last words."""

import socket
import struct
from contextlib import suppress

from rmqcluster.deploy.demo.state import HOST
from tests.support.common import PATIENCE_SECONDS

AMQP_END, AMQP_CLOSE = b"\0\x53\x17", b"\0\x53\x18"
AMQP_OPEN = b"\0\x53\x10"
AMQP_TRANSFER = b"\0\x53\x14"
MQTT_ACCEPTED = b"\x20\2\0\0"
MQTT_BAD_LOGIN = b"\x20\2\0\4"
MQTT_PUBLISH = b"\x30\4\0\1t1"
NORMAL_CLOSURE = b"\x88.\x03\xe8"  # a pattern for WebSocket's close frame with the code 1000


class Peer:
    """With a `subprotocol`, over WebSocket. What it has heard includes the framing."""

    def __init__(self, port, subprotocol=None, host=HOST):
        self._socket = socket.create_connection((host, port), PATIENCE_SECONDS)
        self._is_web, self.heard = False, b""
        if subprotocol:
            lines = ["GET /ws HTTP/1.1", f"Host: {HOST}", "Upgrade: websocket", "Connection: Upgrade"]
            lines += ["Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {'A' * 22}=="]
            self.ask("\r\n".join([*lines, f"Sec-WebSocket-Protocol: {subprotocol}", "", ""]).encode(), b"\r\n\r\n")
            self._is_web = True

    def ask(self, request, expected):
        self.send(request)
        self.expect(expected)

    def send(self, request):
        assert len(request) < 126 or not self._is_web, "a longer frame needs more bytes for its length"
        self.heard = b""
        self._socket.sendall(bytes([0x82, 0x80 | len(request), 0, 0, 0, 0]) + request if self._is_web else request)

    def expect(self, expected):
        while expected not in self.heard:
            more = self._socket.recv(65536)
            assert more, f"closed after {self.heard}"
            self.heard += more

    def close(self):
        self._socket.close()

    def last_words(self, final=None):
        """Returns when the broker has closed the socket, or has sent `final` and waits for an answer."""
        with self._socket, suppress(ConnectionResetError):
            while not (final and final in self.heard) and (more := self._socket.recv(65536)):
                self.heard += more
        return self.heard


def _sized(code, text):
    return bytes([code, len(text)]) + text.encode()


def _described(code, *fields):
    body = b"".join(fields)
    return bytes([0, 0x53, code, 0xC0, len(body) + 1, len(fields)]) + body


def _frame(body, kind=0):
    return struct.pack("!IBBH", 8 + len(body), 2, kind, 0) + body


def amqp10_login(port, vhost, user, password):
    """Does not wait for AMQP_OPEN."""
    peer = Peer(port)
    peer.ask(b"AMQP\3\1\0\0", b"PLAIN")
    peer.ask(_frame(_described(0x41, _sized(0xA3, "PLAIN"), _sized(0xA0, f"\0{user}\0{password}")), 1), b"\0\x53\x44")
    opening = _described(0x10, _sized(0xA1, "test"), _sized(0xA1, f"vhost:{vhost}"))
    peer.send(b"AMQP\0\1\0\0" + _frame(opening))
    return peer


def amqp10(port, vhost, user, password, address):
    null, zero, window, true = b"\x40", b"\x43", b"\x52\x64", b"\x41"
    peer = amqp10_login(port, vhost, user, password)
    peer.expect(AMQP_OPEN)
    peer.ask(_frame(_described(0x11, null, zero, window, window)), b"\0\x53\x11")
    ends = _described(0x28, _sized(0xA1, address)), _described(0x29)
    peer.ask(_frame(_described(0x12, _sized(0xA1, "link"), zero, true, null, null, *ends)), b"\0\x53\x12")
    return peer


def amqp10_receive(peer):
    """Gives a new link the credit for 100 messages, and returns at once."""
    null, zero, hundred = b"\x40", b"\x43", b"\x52\x64"
    peer.send(_frame(_described(0x13, null, hundred, zero, hundred, zero, null, hundred)))


def amqp10_release(peer, delivery_id):
    null, true = b"\x40", b"\x41"
    peer.send(_frame(_described(0x15, true, bytes([0x52, delivery_id]), null, true, _described(0x26))))


def _text(value):
    return struct.pack("!H", len(value)) + value.encode()


def mqtt_login(port, vhost, user, password, subprotocol=None, client="client", is_clean=True, host=HOST):
    """Does not wait for MQTT_ACCEPTED."""
    peer = Peer(port, subprotocol, host)
    names = _text(f"{client}{port}") + _text(f"{vhost}:{user}")
    login = _text("MQTT") + bytes([4, 0xC2 if is_clean else 0xC0, 0, 0]) + names + _text(password)
    peer.send(bytes([0x10, len(login)]) + login)
    return peer


def mqtt(port, vhost, user, password, subprotocol=None, client="client", is_clean=True):
    peer = mqtt_login(port, vhost, user, password, subprotocol, client, is_clean)
    peer.expect(MQTT_ACCEPTED if is_clean else MQTT_ACCEPTED[:2])  # the next byte tells whether it had a session
    subscription = b"\0\1" + _text("rooms") + b"\1"
    peer.ask(bytes([0x82, len(subscription)]) + subscription, b"\x90\3\0\1\1")
    return peer


def stomp_login(port, vhost, user, password, subprotocol=None):
    """Does not wait for CONNECTED."""
    peer = Peer(port, subprotocol)
    peer.send(f"CONNECT\naccept-version:1.2\nhost:{vhost}\nlogin:{user}\npasscode:{password}\n\n\0".encode())
    return peer


def stomp(port, vhost, user, password, queue, subprotocol=None):
    peer = stomp_login(port, vhost, user, password, subprotocol)
    peer.expect(b"CONNECTED")
    peer.ask(f"SUBSCRIBE\nid:1\ndestination:/amq/queue/{queue}\nack:client\nreceipt:1\n\n\0".encode(), b"RECEIPT")
    return peer
