"""Deadlines that sockets lack: for the lookup of a name, and for a whole HTTP answer, however slowly the peer sends."""

import errno
import http.client
import ipaddress
import socket
import ssl
import threading
import time
from base64 import b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

LATE_ANSWER_SECONDS = 30.0
_late_answers: dict[str, tuple[float, list[str]]] = {}  # by name: until when they count, and its addresses


def resolved(host: str, port: int, seconds: float) -> list[tuple[str, int]]:
    """The addresses of a name, within so many seconds: musl waits 5 s for that of a stopped service. Raises OSError.

    An answer that came too late serves the next call, which starts a new lookup without waiting for it. Otherwise a
    resolver that is always slow would never let a connection through.
    """
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return [(host, port)]
    answers: SimpleQueue[list[str] | OSError] = SimpleQueue()
    valid_until, late = _late_answers.get(host, (0.0, []))
    arguments = (host, time.monotonic() + seconds, answers)
    try:
        threading.Thread(target=_look_up, args=arguments, name=f"resolve {host}", daemon=True).start()
        answer = late if time.monotonic() < valid_until else answers.get(timeout=seconds)
    except Empty:
        raise TimeoutError("its name could not be resolved in time") from None
    except RuntimeError as error:
        raise OSError(errno.ENOMEM, f"its name could not be looked up: {error}") from error
    if isinstance(answer, OSError):
        raise answer
    return [(address, port) for address in answer]


def _look_up(host: str, deadline: float, answers: SimpleQueue[list[str] | OSError]) -> None:
    answer: list[str] | OSError
    try:
        answer = [str(where[0]) for *_, where in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except OSError as error:
        answer = error
    except UnicodeError:
        answer = OSError("its name is malformed")
    if isinstance(answer, list) and time.monotonic() > deadline:
        _late_answers[host] = (time.monotonic() + LATE_ANSWER_SECONDS, answer)
    else:
        _late_answers.pop(host, None)
    answers.put(answer)


def connect(host: str, port: int, seconds: float) -> socket.socket:
    """At most so long for its name, and for each of its addresses. Raises OSError."""
    return connect_to_first(resolved(host, port, seconds), seconds)


def connect_to_first(addresses: Iterable[tuple[str, int]], seconds: float) -> socket.socket:
    """To the first address that accepts within so many seconds. Raises OSError."""
    trouble = OSError("its name has no address")
    for address in addresses:
        try:
            return socket.create_connection(address, seconds)
        except OSError as error:
            trouble = error
    raise trouble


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
        seconds = self.timeout or 0.0
        self.sock = TimedSocket(connect(self.host, self.port, seconds), seconds)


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
