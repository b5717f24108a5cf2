"""Name lookups, connections and HTTP requests with the deadlines that Python's sockets lack.

A socket's own timeout does not cover the lookup of a name. It also applies to each read, so a peer that sends slowly
could drag out an HTTP answer for ever.
"""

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

LATE_ANSWER_SECONDS = 30.0  # how long the result of a lookup that came too late may be used
_late_answers: dict[str, tuple[float, list[str]]] = {}  # for each name, an expiry time and the addresses


def resolved(host: str, port: int, seconds: float) -> list[tuple[str, int]]:
    """Return the addresses of a host, or raise OSError if the lookup fails or takes more than `seconds`.

    The limit matters because musl's resolver waits 5 s for the name of a stopped service. An answer that arrives too
    late is used by the next call, which starts a new lookup without waiting for it. Otherwise a resolver that is always
    slow would never let a connection through.
    """
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return [(host, port)]
    answers: SimpleQueue[list[str] | OSError] = SimpleQueue()
    valid_until, late_addresses = _late_answers.get(host, (0.0, []))
    arguments = (host, time.monotonic() + seconds, answers)
    try:
        threading.Thread(target=_look_up, args=arguments, name=f"resolve {host}", daemon=True).start()
        answer = late_addresses if time.monotonic() < valid_until else answers.get(timeout=seconds)
    except Empty:
        raise TimeoutError("its name could not be resolved in time") from None
    except RuntimeError as error:
        raise OSError(errno.ENOMEM, f"its name could not be looked up: {error}") from error
    if isinstance(answer, OSError):
        raise answer
    return [(address, port) for address in answer]


def _look_up(host: str, deadline: float, answers: SimpleQueue[list[str] | OSError]) -> None:
    """Resolve a host, and put its addresses or the error into `answers`. Keep a late answer for the next call."""
    answer: list[str] | OSError
    try:
        answer = [
            str(socket_address[0]) for *_, socket_address in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
        ]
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
    """Open a TCP connection. The lookup, and the attempt at each address, may each take `seconds`. Raises OSError."""
    return connect_to_first(resolved(host, port, seconds), seconds)


def connect_to_first(addresses: Iterable[tuple[str, int]], seconds: float) -> socket.socket:
    """Connect to the first address that accepts within `seconds`. Raises the last OSError if none does."""
    last_error = OSError("its name has no address")
    for address in addresses:
        try:
            return socket.create_connection(address, seconds)
        except OSError as error:
            last_error = error
    raise last_error


class Timed(socket.socket):
    """A socket whose reads through `recv_into` share one deadline. `allow` has to set that first."""

    def allow(self, seconds: float) -> None:
        """Set the deadline for all further reads to `seconds` from now."""
        self.settimeout(seconds)
        self._ends_at = time.monotonic() + seconds

    def recv_into(self, buffer: Any, nbytes: Any = 0, flags: int = 0) -> int:
        """Read, or raise TimeoutError at the deadline. `http.client` reads everything through this, even headers."""
        seconds_left = self._ends_at - time.monotonic()
        if seconds_left <= 0:
            raise TimeoutError("the answer took too long")
        self.settimeout(seconds_left)
        return super().recv_into(buffer, nbytes or len(buffer), flags)


class TimedSocket(Timed):
    """A `Timed` socket that takes over a connected one, with a deadline `seconds` from now."""

    def __init__(self, connected: socket.socket, seconds: float) -> None:
        super().__init__(fileno=connected.detach())
        self.allow(seconds)


class _TimedTlsSocket(Timed, ssl.SSLSocket):
    pass


def secured(connected: socket.socket, context: ssl.SSLContext, name: str, seconds: float) -> Timed:
    """Wrap a connected socket in TLS, and return it with a deadline `seconds` after the handshake.

    The handshake may take `seconds` too. This changes the socket class of `context`, so use that for nothing else.
    Raises OSError.
    """
    context.sslsocket_class = _TimedTlsSocket
    connected.settimeout(seconds)
    # Without this, the request would wait until the handshake's last packet is acknowledged.
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    tls_socket = context.wrap_socket(connected, server_hostname=name)
    assert isinstance(tls_socket, Timed)
    tls_socket.allow(seconds)
    return tls_socket


class TimedConnection(http.client.HTTPConnection):
    """An HTTP connection whose `timeout` applies to the whole answer, rather than to each read."""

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
    """Send one request, close the connection, and return the answer's status and body.

    Raises OSError or HTTPException, the latter also if the body is longer than `most_bytes`.
    """
    try:
        connection.request(method, path, headers=headers or {})
        answer = connection.getresponse()
        body = answer.read(most_bytes)
        if most_bytes is not None and answer.read(1):
            raise http.client.HTTPException(f"the answer to {path} is past the limit of {most_bytes:,} bytes")
        return answer.status, body
    finally:
        connection.close()


def login(user: str, password: str) -> dict[str, str]:
    """Return the header for HTTP basic authentication."""
    return {"Authorization": f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"}
