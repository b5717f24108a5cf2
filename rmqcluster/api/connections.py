"""The open connections of the HTTP server, within limits: nobody can keep others out by holding some open."""

import socket
import time
from threading import Lock

CONNECTIONS_MAX = 8  # from other hosts, and as many from this one: other hosts cannot block its health check
LISTENERS_MAX = 32  # of `/events`, beside them
LOCAL = ("127.0.0.1", "::1", "::ffff:127.0.0.1")
BUFFER_BYTES = 64 * 1024  # what a listener may leave unread, beside what its own host holds


class Connections:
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
