"""One deadline for a whole HTTP exchange, however slowly the peer sends."""

import http.client
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import Mapping
from typing import Any


class Timed(socket.socket):
    """A socket whose reads share one deadline."""

    def allow(self, seconds: float) -> None:
        """Every read times out so many seconds from now."""
        self.settimeout(seconds)
        self._ends_at = time.monotonic() + seconds

    def recv_into(self, buffer: Any, nbytes: Any = 0, flags: int = 0) -> int:
        """Used by `http.client` for all reads, status line and headers included. Raises TimeoutError."""
        left = self._ends_at - time.monotonic()
        if left <= 0:
            raise TimeoutError("the answer took too long")
        self.settimeout(left)
        return super().recv_into(buffer, nbytes or len(buffer), flags)


class TimedSocket(Timed):
    """Takes over a connected socket; every read of it times out so many seconds from now."""

    def __init__(self, connected: socket.socket, seconds: float) -> None:
        super().__init__(fileno=connected.detach())
        self.allow(seconds)


class _TimedTlsSocket(Timed, ssl.SSLSocket):
    pass


def secured(connected: socket.socket, context: ssl.SSLContext, name: str, seconds: float) -> Timed:
    """The same over TLS; the handshake may take as long again. `context` serves only this. Raises OSError."""
    context.sslsocket_class = _TimedTlsSocket
    connected.settimeout(seconds)
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or the request waits for the handshake's ACK
    found = context.wrap_socket(connected, server_hostname=name)
    assert isinstance(found, Timed)
    found.allow(seconds)
    return found


class TimedConnection(http.client.HTTPConnection):
    """`timeout` is for the whole answer, not for each piece of it."""

    def connect(self) -> None:
        super().connect()
        self.sock = TimedSocket(self.sock, self.timeout or 0.0)


def ask(
    connection: http.client.HTTPConnection,
    method: str,
    path: str,
    headers: Mapping[str, str] | None = None,
    most_bytes: int | None = None,
) -> tuple[int, bytes]:
    """Status and body of one answer; the connection is closed then. Raises OSError or HTTPException."""
    try:
        connection.request(method, path, headers=headers or {})
        answer = connection.getresponse()
        return answer.status, answer.read(most_bytes)
    finally:
        connection.close()


def login(user: str, password: str) -> dict[str, str]:
    """The header of a request by this user."""
    return {"Authorization": f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"}
