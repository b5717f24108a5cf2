"""The HTTP server of a supervisor: the standard library's, with every resource bounded.

Bounded are: threads, seconds per connection (slow senders are cut off), size of a request. One request per
connection. No redirects, no cross-origin access, no version in the headers.
"""

import re
import socket
import sys
import time
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Lock
from typing import Any

from rmqcluster.base.config.parse import is_ip_address
from rmqcluster.base.config.tls_context import ReloadingContext
from rmqcluster.base.process.reserve import VITAL_PORTIONS, Reserve
from rmqcluster.cluster.core.admission import AGENT_REQUEST
from rmqcluster.supervisor.api.answers import TEXT, Answer, Request, not_now

REQUEST_SECONDS = 5.0
RESERVED_DESCRIPTORS = 4  # for health checks while this process has used up all others
BODY_BYTES_MAX = 64 * 1024
HOST = re.compile(r"(\[[0-9A-Fa-f:.]{2,45}\]|[A-Za-z0-9._-]{1,255})(:[0-9]{1,5})?")
CONNECTIONS_MAX = 8  # from other hosts, and as many from this one: other hosts cannot block its health check
LISTENERS_MAX = 32  # of `/events`, beside them
LOCAL = ("127.0.0.1", "::1", "::ffff:127.0.0.1")
BUFFER_BYTES = 64 * 1024  # what a listener may leave unread, beside what its own host holds


class Connections:
    """Those that are open, within limits: nobody can keep others out by holding some open."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._open: dict[socket.socket, tuple[float, bool]] = {}  # since when, and whether from this host; oldest first
        self._listening: set[socket.socket] = set()

    def admit(self, connection: socket.socket, address: str) -> bool:
        """If there are too many, the newest replaces the oldest, so that slow ones cannot block others."""
        is_local = address in LOCAL
        with self._lock:
            others = [other for other, (_, local) in self._open.items() if local == is_local]
            if len(others) >= 2 * CONNECTIONS_MAX:
                return False  # the closed ones have not ended yet
            if len(others) >= CONNECTIONS_MAX:
                _shut(others[len(others) - CONNECTIONS_MAX])
            self._open[connection] = (time.monotonic(), is_local)
            return True

    def listen(self, connection: socket.socket) -> bool:
        """From now on it may last, and counts as a listener. False if there are too many."""
        with self._lock:
            if connection not in self._open or len(self._listening) >= LISTENERS_MAX:
                return False
            del self._open[connection]
            self._listening.add(connection)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
        return True

    def forget(self, connection: socket.socket) -> None:
        with self._lock:
            self._open.pop(connection, None)
            self._listening.discard(connection)

    def cut(self, older_than_seconds: float) -> None:
        """Close connections that last too long, so that their threads end. Listeners may last."""
        now = time.monotonic()
        with self._lock:
            for connection, (since, _) in self._open.items():
                if now - since >= older_than_seconds:
                    _shut(connection)

    def cut_all(self) -> None:
        self.cut(older_than_seconds=0.0)
        with self._lock:
            for connection in self._listening:
                _shut(connection)


def _shut(connection: socket.socket) -> None:
    try:
        socket.socket.shutdown(connection, socket.SHUT_RDWR)  # a TLS socket's own would drop TLS under its thread
    except OSError:
        return  # already gone


class HttpServer(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = False
    request_queue_size = 64  # the kernel delays connections beyond it by a second

    def __init__(
        self,
        address: tuple[str, int],
        respond: Callable[[Request], Answer],
        names: tuple[str, ...] | None,
        tls: ReloadingContext | None = None,
        for_proxy: Callable[[], str] | None = None,
    ) -> None:
        """`names` are the host names by which it may be called; None for any, where each request takes a password."""
        if ":" in address[0]:
            self.address_family = socket.AF_INET6
        self.respond, self._names = respond, None if names is None else {name.lower() for name in names}
        self.connections, self._tls = Connections(), tls
        self.for_proxy = for_proxy
        self._reserve = Reserve(RESERVED_DESCRIPTORS, VITAL_PORTIONS)
        super().__init__(address, Handler)

    def server_bind(self) -> None:
        """Bind like a plain TCP server: the standard one looks its own name up in DNS, which may hang."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)
        self.server_address = self.socket.getsockname()
        self.server_name, self.server_port = str(self.server_address[0]), int(self.server_address[1])

    def get_request(self) -> Any:
        with self._reserve.lent():
            connection, address = super().get_request()
        if self._tls is not None:  # the connection's own thread shakes hands, with its first read
            connection = self._tls.current().wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        return connection, address

    def server_close(self) -> None:
        super().server_close()
        self._reserve.close()

    def verify_request(self, request: Any, client_address: Any) -> bool:
        return self.connections.admit(request, client_address[0])

    def is_called(self, host: str) -> bool:
        """Is this Host header one of mine? A web page whose DNS name points at me must not read me.

        Names without a dot exist only on the local network.
        """
        found = HOST.fullmatch(host)
        if found is None or self._names is None:
            return found is not None
        name = found[1].lower()
        return "." not in name or name in self._names or is_ip_address(name.strip("[]"))

    def service_actions(self) -> None:
        """Called by `serve_forever` at every poll and after each request."""
        self.connections.cut(older_than_seconds=REQUEST_SECONDS)

    def shutdown_request(self, request: Any) -> None:
        self.connections.forget(request)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore peers that left or were cut off; anything else is a bug and is printed."""
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class Handler(BaseHTTPRequestHandler):
    server: HttpServer
    raw_requestline: bytes
    timeout = REQUEST_SECONDS
    protocol_version = "HTTP/1.0"
    default_request_version = "HTTP/1.0"  # invalid requests get a status line, too

    def version_string(self) -> str:
        return "rmqcluster"

    def parse_request(self) -> bool:
        """Send every method to `_serve`: the routes decide, not the names of this class's methods."""
        if self.server.for_proxy and self.raw_requestline.strip() == AGENT_REQUEST.encode():
            self.wfile.write(f"{self.server.for_proxy()}\n".encode())  # HAProxy's agent check does not speak HTTP
        elif super().parse_request():
            self._serve()
        return False

    def _serve(self) -> None:
        trouble = self._malformed()
        if trouble is not None:
            self._send(trouble)
            return
        path, _, query = self.path.partition("?")
        headers = {name.lower(): text for name, text in self.headers.items()}
        self._send(self.server.respond(Request(self.command, path, query, headers, str(self.client_address[0]))))

    def _malformed(self) -> Answer | None:
        """Reject invalid requests before the routes; read and drop the body, within bounds."""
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

    def _send(self, found: Answer) -> None:
        streams = found.stream is not None and self.command != "HEAD"
        if streams and not self.server.connections.listen(self.connection):
            streams, found = False, not_now("too many listen to this member: ask another one, or read /history")
        body = found.body.encode("utf-8", "replace")
        self.send_response(found.status)
        self.send_header("Content-Type", found.content_type)
        if not streams:
            self.send_header("Content-Length", str(len(body)))
        self.send_header("Cache-Control", "no-store")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Connection", "close")
        for name, value in found.headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
        for piece in found.stream or () if streams else ():
            self.wfile.write(piece.encode())  # raises TimeoutError if its reader takes nothing

    def send_error(self, code: int, *_: str | None, **__: str | None) -> None:
        """Answer for errors of the base class, without repeating the request."""
        self._send(Answer(int(code), TEXT, f"{HTTPStatus(code).phrase}\n"))

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the name is the base class's
        """Log no requests: health checks would fill the log, and their text is untrusted."""
