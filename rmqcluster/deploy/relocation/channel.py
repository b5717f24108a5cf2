"""The connection over which one host copies a member's data to another.

It is TLS, and both ends prove that they have the same key, which is made for one transfer. A message is a line of JSON,
followed by as many bytes as that announces.
"""

import json
import socket
import ssl
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from rmqcluster.base.retry import Retry
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.relocation.mirror import Entry

MEET_SECONDS = 120.0  # for the other end to start
HANDSHAKE_SECONDS = 10.0
DEAD_SECONDS = 60  # after which a silent host is given up
ANSWER_SECONDS = 600.0  # for a host that lives, but whose disk may hang
POLL_SECONDS = 0.2


class Channel:
    """One end of the connection. Its methods raise OSError."""

    def __init__(self, connection: ssl.SSLSocket) -> None:
        connection.settimeout(ANSWER_SECONDS)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, DEAD_SECONDS // 6)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, DEAD_SECONDS // 6)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, DEAD_SECONDS * 1000)
        self._connection = connection
        self._reader = connection.makefile("rb")

    def close(self) -> None:
        self._reader.close()
        self._connection.close()

    def send(self, *words: object, content: bytes = b"") -> None:
        self._connection.sendall(json.dumps([len(content), *words]).encode() + b"\n" + content)

    def receive(self) -> tuple[list[Any], bytes]:
        """Return the words and the content of the next message."""
        line = self._reader.readline()
        if line.endswith(b"\n"):
            length, *words = parse_json(line)
            if len(content := self._reader.read(length)) == length:
                return words, content
        raise ConnectionError("the other host has ended the transfer")

    def ask(self, *words: object) -> list[Any]:
        self.send(*words)
        return self.receive()[0]


class RemoteMirror:
    """The `Mirror` at the other end of a channel. It waits for an answer only where it needs one."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def listing(self) -> Mapping[str, Entry]:
        entries = {}
        self._channel.send("listing")
        while row := self._channel.receive()[0]:
            entries[row[0]] = Entry(*row[1:])
        return entries

    def digests(self, name: str) -> Sequence[str]:
        return self._channel.ask("digests", name)

    def delete(self, name: str) -> None:
        self._channel.send("delete", name)

    def write(self, name: str, offset: int, content: bytes) -> None:
        self._channel.send("write", name, offset, content=content)

    def finish(self, name: str, entry: Entry) -> None:
        self._channel.send("finish", name, entry)

    def sync(self) -> None:
        self._channel.ask("sync")


@contextmanager
def connected(host: str, port: int, key_file: str) -> Iterator[Channel]:
    """Connect to the receiver, which may not listen yet."""
    context = _context(ssl.PROTOCOL_TLS_CLIENT, key_file)

    def connect() -> ssl.SSLSocket:
        return context.wrap_socket(socket.create_connection((host, port), HANDSHAKE_SECONDS))

    channel = Channel(Retry(MEET_SECONDS, POLL_SECONDS, (OSError,)).call(connect))
    try:
        yield channel
    finally:
        channel.close()


@contextmanager
def accepted(host: str, port: int, key_file: str) -> Iterator[Channel]:
    """Wait for the sender, and turn away any other client. An empty `host` listens on all addresses."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, key_file)
    is_dual = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual else socket.AF_INET
    with socket.create_server((host, port), family=family, dualstack_ipv6=is_dual) as server:
        server.settimeout(HANDSHAKE_SECONDS)

        def accept() -> ssl.SSLSocket:
            connection, _ = server.accept()
            connection.settimeout(HANDSHAKE_SECONDS)
            return context.wrap_socket(connection, server_side=True)

        # Do not pause, or a proxy's health checks would queue up before the sender.
        channel = Channel(Retry(MEET_SECONDS, 0, (OSError,)).call(accept))
    try:
        yield channel
    finally:
        channel.close()


def _context(protocol: int, key_file: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # only the two ends have a certificate that is trusted
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(key_file)
    context.load_verify_locations(key_file)
    return context
