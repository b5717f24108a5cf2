"""The HTTP server of supervisors, schedulers and `rmqcluster monitor`: the standard library's, with limits added.

It limits the number of threads, the duration of a connection and the size of a request, so slow or greedy clients
cannot exhaust the process. Each connection carries one request. The server sends no redirects, no CORS headers and no
version number.

A *listener* here is a client that keeps its connection open to read the `/events` stream.

`deliver` finds out from the TCP connection whether a response has reached its client. A write proves nothing: it also
succeeds if the client has given up, or if the network loses the response.
"""

import fcntl
import re
import select
import socket
import sys
import termios
import time
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock
from typing import Any

from rmqcluster.base.config.parse import is_ip_address
from rmqcluster.base.config.tls_context import ReloadingContext
from rmqcluster.base.process.reserve import VITAL_PORTIONS, Reserve
from rmqcluster.cluster.core.admission import AGENT_REQUEST
from rmqcluster.supervisor.api.answers import TEXT, Answer, Request, not_now

REQUEST_SECONDS = 5.0  # how long a connection may last, unless it is a listener's
RESERVED_DESCRIPTORS = 4  # file descriptors that let a health check connect when all others are used up
BODY_BYTES_MAX = 64 * 1024
HOST = re.compile(r"(\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9._-]{1,255})(:[0-9]{1,5})?")  # a valid Host header
# Local and remote connections each have this limit, so that other hosts cannot block the local health check.
CONNECTIONS_MAX = 8
LISTENERS_MAX = 32  # listeners do not count towards `CONNECTIONS_MAX`
LOCAL = ("127.0.0.1", "::1", "::ffff:127.0.0.1")
BUFFER_BYTES = 64 * 1024  # the send buffer of a listener's socket, which limits how much it can leave unread

CLOSE_SECONDS = 1.0  # a proxy that has its response closes at once, and one that times out does so later than this
_AGENT_LINE = f"{AGENT_REQUEST}\n".encode()


class Connections:
    """Tracks the open connections and limits them, so that nobody can lock others out by holding some open."""

    def __init__(self) -> None:
        self._lock = Lock()
        # For each ordinary connection, oldest first: when it was opened, and whether it comes from this host.
        self._open: dict[socket.socket, tuple[float, bool]] = {}
        self._listening: set[socket.socket] = set()

    def admit(self, connection: socket.socket, address: str) -> bool:
        """Register a new connection, and return whether it may be served.

        At the limit, the oldest connection is shut down to make room, so that slow clients cannot block others.
        """
        is_local = address in LOCAL
        with self._lock:
            same_group = [other for other, (_, other_is_local) in self._open.items() if other_is_local == is_local]
            if len(same_group) >= 2 * CONNECTIONS_MAX:
                return False  # too many connections were shut down whose threads have not ended yet
            if len(same_group) >= CONNECTIONS_MAX:
                _shut(same_group[len(same_group) - CONNECTIONS_MAX])
            self._open[connection] = (time.monotonic(), is_local)
            return True

    def listen(self, connection: socket.socket) -> bool:
        """Turn a connection into a listener's, which has no time limit. Return False if there are too many."""
        with self._lock:
            if connection not in self._open or len(self._listening) >= LISTENERS_MAX:
                return False
            del self._open[connection]
            self._listening.add(connection)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
        return True

    def forget(self, connection: socket.socket) -> None:
        """Stop tracking a connection that has ended."""
        with self._lock:
            self._open.pop(connection, None)
            self._listening.discard(connection)

    def cut(self, older_than_seconds: float) -> None:
        """Shut down the connections that have lasted too long, so that their threads end. Listeners are exempt."""
        now = time.monotonic()
        with self._lock:
            for connection, (opened_at, _) in self._open.items():
                if now - opened_at >= older_than_seconds:
                    _shut(connection)

    def cut_all(self) -> None:
        """Shut down every connection, including those of listeners."""
        self.cut(older_than_seconds=0.0)
        with self._lock:
            for connection in self._listening:
                _shut(connection)


def _shut(connection: socket.socket) -> None:
    """Shut down a socket that another thread is serving, which makes that thread's reads and writes end."""
    try:
        # Call the plain socket's method. That of a TLS socket would discard its TLS state while the other thread
        # uses it.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)
    except OSError:
        return  # the connection has already ended


def _has_agent_check(connection: socket.socket) -> bool:
    """Tell, without waiting or consuming anything, whether the whole line of an agent check has arrived."""
    try:
        return connection.recv(len(_AGENT_LINE), socket.MSG_PEEK | socket.MSG_DONTWAIT) == _AGENT_LINE
    except OSError:
        return False


class HttpServer(ThreadingHTTPServer):
    """A server with one thread for each connection, which passes every valid request to the function `respond`."""

    daemon_threads = True
    block_on_close = False
    request_queue_size = 64  # the listen backlog; a connection that does not fit is delayed by a second

    def __init__(
        self,
        address: tuple[str, int],
        respond: Callable[[Request], Answer],
        names: tuple[str, ...] | None,
        tls: ReloadingContext | None = None,
        for_proxy: Callable[[], str] | None = None,
    ) -> None:
        """Bind to `address` and listen. Raises OSError if that fails.

        `names` are the dotted host names that are accepted in the Host header. None accepts any name, which is meant
        for a port where every request needs a password. `for_proxy` returns the reply to HAProxy's agent check.
        """
        if ":" in address[0]:
            self.address_family = socket.AF_INET6
        self.respond = respond
        self._names = None if names is None else {name.lower() for name in names}
        self.connections = Connections()
        self._tls = tls
        self.for_proxy = for_proxy
        self._reserve = Reserve(RESERVED_DESCRIPTORS, VITAL_PORTIONS)
        super().__init__(address, Handler)

    def server_bind(self) -> None:
        """Bind like a plain TCP server. The inherited method looks up the server's name in DNS, which may hang."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()
        self.server_name, self.server_port = str(self.server_address[0]), int(self.server_address[1])

    def get_request(self) -> Any:
        """Accept a connection, using a reserved file descriptor if need be, and wrap it in TLS if that is on."""
        with self._reserve.lent():
            connection, address = super().get_request()
        # The handshake may block, so it is left to the first read in the connection's own thread.
        if self._tls is not None:
            connection = self._tls.current().wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        return connection, address

    def server_close(self) -> None:
        super().server_close()
        self._reserve.close()

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self.connections.admit(request, client_address[0])

    def process_request(self, request: Any, client_address: Any) -> None:
        """Serve a connection on a new thread, or at once if HAProxy's agent check has already arrived on it.

        Every proxy sends that check each second, and a thread would cost more than the answer.
        """
        if self.for_proxy is None or not _has_agent_check(request):
            super().process_request(request, client_address)
            return
        request.recv(len(_AGENT_LINE))
        request.send(f"{self.for_proxy()}\n".encode(), socket.MSG_DONTWAIT)
        self.shutdown_request(request)

    def is_called(self, host: str) -> bool:
        """Tell whether this Host header is an accepted name for this server.

        The check prevents DNS rebinding, in which a web page points its own domain at this server in order to read it.
        IP addresses are always accepted, and so are names without a dot, which exist only on the local network.
        """
        match = HOST.fullmatch(host)
        if match is None or self._names is None:
            return match is not None
        name = match[1].lower()
        return "." not in name or name in self._names or is_ip_address(name.strip("[]"))

    def service_actions(self) -> None:
        """Shut down overdue connections. `serve_forever` calls this at every poll and after each new connection."""
        self.connections.cut(older_than_seconds=REQUEST_SECONDS)

    def shutdown_request(self, request: Any) -> None:
        self.connections.forget(request)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print the traceback of a bug, but ignore the OSError of a client that has left or was cut off."""
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class Handler(BaseHTTPRequestHandler):
    """Serves one connection: it checks the request, gets the answer from the server's `respond`, and sends it."""

    server: HttpServer
    raw_requestline: bytes
    timeout = REQUEST_SECONDS
    protocol_version = "HTTP/1.0"
    default_request_version = "HTTP/1.0"  # so that the reply to an unparsable request has a status line too

    def version_string(self) -> str:
        return "rmqcluster"

    def parse_request(self) -> bool:
        """Parse the request and also answer it, whatever its method is.

        This always returns False, which keeps the base class from looking for a method such as `do_GET`. The routes
        decide which HTTP methods are allowed.
        """
        if self.server.for_proxy and self.raw_requestline.strip() == AGENT_REQUEST.encode():
            self.wfile.write(f"{self.server.for_proxy()}\n".encode())  # HAProxy's agent check does not speak HTTP
        elif super().parse_request():
            self._serve()
        return False

    def _serve(self) -> None:
        rejection = self._malformed()
        if rejection is not None:
            self._send(rejection)
            return
        path, _, query = self.path.partition("?")
        headers = {name.lower(): text for name, text in self.headers.items()}
        answer = self.server.respond(Request(self.command, path, query, headers, str(self.client_address[0])))
        if answer.on_received is None:
            self._send(answer)
        elif deliver(self.connection, lambda: self._send(answer)):
            answer.on_received()

    def _malformed(self) -> Answer | None:
        """Return the error response for an invalid request. For a valid one, discard its body and return None."""
        hosts = self.headers.get_all("Host") or []
        if len(hosts) > 1 or any(HOST.fullmatch(host) is None for host in hosts):
            return Answer(400, TEXT, "the Host header is not usable\n")
        if not all(map(self.server.is_called, hosts)):
            return Answer(421, TEXT, "this member has another name; a proxy's belongs in RMQCLUSTER_HTTP_HOSTS\n")
        if self.headers.get("Transfer-Encoding") is not None:
            return Answer(501, TEXT, "send a Content-Length\n")
        length = self.headers.get("Content-Length", "0")
        if not (length.isascii() and length.isdigit()):
            return Answer(400, TEXT, "the Content-Length is not a number\n")
        if len(length) > 9 or int(length) > BODY_BYTES_MAX:
            return Answer(413, TEXT, f"a body may have at most {BODY_BYTES_MAX} bytes\n")
        self.rfile.read(int(length))
        return None

    def _send(self, answer: Answer) -> None:
        """Write the response. If it has a stream, keep writing until the stream or the connection ends."""
        is_streaming = answer.stream is not None and self.command != "HEAD"
        if is_streaming and not self.server.connections.listen(self.connection):
            is_streaming = False
            answer = not_now("too many listen to this member: ask another one, or read /history")
        body = answer.body.encode("utf-8", "replace")
        self.send_response(answer.status)
        self.send_header("Content-Type", answer.content_type)
        if not is_streaming:
            self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Connection", "close")
        for name, value in answer.headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
        if is_streaming:
            for piece in answer.stream or ():
                self.wfile.write(piece.encode())  # This raises TimeoutError if the client has stopped reading.

    def send_error(self, code: int, *_: str | None, **__: str | None) -> None:
        """Send an error that the base class has found, as plain text that quotes nothing from the request."""
        self._send(Answer(int(code), TEXT, f"{HTTPStatus(code).phrase}\n"))

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the name is the base class's
        """Log nothing, because health checks would fill the log, and the text of a request is untrusted."""


def deliver(connection: socket.socket, send: Callable[[], None]) -> bool:
    """Call `send`, and tell whether the client received the response while it was still waiting for it."""
    was_waiting = not _closes_within(connection, 0.0)
    with suppress(ConnectionError):  # A proxy needs only the status line, and may close before the body is written.
        send()
    return was_waiting and (_closes_within(connection, CLOSE_SECONDS) or _is_all_acknowledged(connection))


def _closes_within(connection: socket.socket, seconds: float) -> bool:
    poller = select.poll()
    poller.register(connection, select.POLLRDHUP)
    return bool(poller.poll(1000 * seconds))


def _is_all_acknowledged(connection: socket.socket) -> bool:
    """Tell whether the client's host has acknowledged every byte, so that the send queue is empty."""
    zero = bytes(4)
    return fcntl.ioctl(connection, termios.TIOCOUTQ, zero) == zero
