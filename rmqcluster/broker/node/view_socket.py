"""Reads this member's broker through a Unix socket that we make the broker open.

Unlike the management API, the socket needs no login. So an authentication backend such as LDAP gets no requests from
us, and cannot make the broker look dead when it hangs. Unlike Erlang's tools, it starts no process and needs no TLS.

Each connection carries one request, and has a process of its own in the broker, so a slow one delays no other:

- A request for the *view* gets two lines of JSON. The first has the alarms, and comes at once. The second lists the
  nodes, for which the broker may have to wait for a peer.
- A request with an Erlang expression gets one line: "+" and the value, or "-" and the reason for its failure.

Evaluating expressions gives as much power as the Erlang cookie. So each request begins with a random key, which exists
only in the supervisor's memory.
"""

import base64
import hashlib
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from io import BufferedIOBase
from pathlib import Path
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.erlang import as_json, function, json_call
from rmqcluster.errors import BrokerUnavailable, CommandFailed

FIRST_LINE_SECONDS = 2.0
LAST_LINE_SECONDS = 20.0  # the broker waits 10 s for a silent peer
OPEN_AGAIN_SECONDS = 5.0  # the pause after a failure to open the socket, since each try may start an Erlang VM
LINE_BYTES_MAX = 1024 * 1024
VALUE_BYTES_MAX = 64 * 1024 * 1024
CLEAN_UP_SECONDS = 10.0  # how long after the caller's deadline the broker drops a request
_KEY_BYTES = 32
# The key, the broker's timeout in milliseconds, and the size of the expression that follows. Size 0 asks for the view.
_HEADER = struct.Struct(f"!{_KEY_BYTES}sII")
_CREDENTIALS = struct.Struct("iII")  # the process, user and group at the other end of a Unix socket
_SERVE = function("node/serve_view")
EVALUATE_TEXT = function("node/evaluate_text")


class NotOpen(BrokerUnavailable):
    """Nothing listens on the socket: the broker has not opened it, or could not be made to."""


class ViewSocket:
    """The supervisor's end of the socket."""

    def __init__(
        self, path: Path, evaluate: Callable[[str], object], monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        """`evaluate` runs Erlang in the broker. `path` must be in a directory that only the broker's user can enter."""
        self._path = path
        self._evaluate = evaluate
        self._monotonic = monotonic
        self._may_open_at = float("-inf")
        self._opening = threading.Lock()
        self._key = os.urandom(_KEY_BYTES)

    def read(self) -> dict[str, Any]:
        """Return the broker's `alarms` and `nodes`, and whether it is `drained` or `full` (at its connection limit).

        If nothing listens, as after each boot, the broker is first made to open the socket. Raises BrokerUnavailable.
        """
        with suppress(NotOpen):
            return self._ask()
        self.open(self._evaluate, LAST_LINE_SECONDS)
        return self._ask()

    def open(self, evaluate: Callable[[str], object], wait_seconds: float) -> None:
        """Make the broker open the socket through `evaluate`, unless it is open. Raises NotOpen.

        If another thread is already doing that, this waits up to `wait_seconds` for its result.
        """
        if not self._opening.acquire(timeout=wait_seconds):
            raise NotOpen(f"the broker has not opened {self._path} yet")
        try:
            self._open(evaluate)
        finally:
            self._opening.release()

    def _open(self, evaluate: Callable[[str], object]) -> None:
        try:
            return self._check_open()
        except NotOpen:
            if self._monotonic() < self._may_open_at:
                raise
        key_digest = base64.b64encode(hashlib.sha256(self._key).digest()).decode()
        try:
            evaluate(json_call(_SERVE, as_json(str(self._path)), as_json(key_digest), EVALUATE_TEXT))
            return self._check_open()
        except (CommandFailed, NotOpen) as error:
            self._may_open_at = self._monotonic() + OPEN_AGAIN_SECONDS
            raise NotOpen(f"the broker did not open {self._path}: {error}") from error

    def _check_open(self) -> None:
        """Raise NotOpen if nothing listens. Any other failure is left for the next request to report."""
        with suppress(OSError), self._connected(FIRST_LINE_SECONDS):
            pass

    def value_of(self, expression: str, deadline_seconds: float) -> bytes:
        """Evaluate an expression whose value is a binary without a line break, and return that.

        Raises NotOpen if nothing was sent because the socket is not open, and otherwise CommandFailed.
        """
        ends_at = time.monotonic() + deadline_seconds
        try:
            with self._connected(deadline_seconds) as connection:
                connection.sendall(self._request(expression.encode(), deadline_seconds))
                line = _receive_line(connection, ends_at)
        except TimeoutError as error:
            raise CommandFailed(f"it did not end within {deadline_seconds:.0f} s", timed_out=True) from error
        except OSError as error:
            raise CommandFailed(f"the broker did not answer: {error}") from error
        if not line.startswith(b"+"):
            raise CommandFailed(line[1:].decode(errors="replace"))
        return line[1:]

    def _ask(self) -> dict[str, Any]:
        """Ask once for the view, and merge the two lines of the answer."""
        try:
            with self._connected(FIRST_LINE_SECONDS) as connection, connection.makefile("rb") as lines:
                connection.sendall(self._request(b"", LAST_LINE_SECONDS))
                alarms = _next_object(lines)
                connection.settimeout(LAST_LINE_SECONDS)
                return alarms | _next_object(lines)
        except OSError as error:
            raise BrokerUnavailable(f"the broker did not answer its supervisor in time: {error}") from error

    def _request(self, expression: bytes, deadline_seconds: float) -> bytes:
        timeout_ms = round(1000 * (deadline_seconds + CLEAN_UP_SECONDS))
        return _HEADER.pack(self._key, timeout_ms, len(expression)) + expression

    @contextmanager
    def _connected(self, timeout_seconds: float) -> Iterator[socket.socket]:
        """Yield a connection to the broker. Raises NotOpen or OSError."""
        with socket.socket(socket.AF_UNIX) as connection:
            _set_timeout(connection, timeout_seconds)
            try:
                connection.connect(str(self._path))
            except (FileNotFoundError, ConnectionRefusedError) as error:
                raise NotOpen(f"nothing listens on {self._path}") from error
            # If a cleaner of temporary files has removed the directory, any user can create one of that name.
            credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            _, listening_user, _ = _CREDENTIALS.unpack(credentials)
            if os.geteuid() not in (0, listening_user):
                raise NotOpen(f"another user listens on {self._path}")
            yield connection


def _set_timeout(connection: socket.socket, seconds_left: float) -> None:
    if seconds_left <= 0:
        raise TimeoutError
    connection.settimeout(seconds_left)


def _receive_line(connection: socket.socket, ends_at: float) -> bytes:
    """Return the one line that the broker sends by the monotonic time `ends_at`. Raises OSError or CommandFailed."""
    received = bytearray()
    while not received.endswith(b"\n"):
        _set_timeout(connection, ends_at - time.monotonic())
        piece = connection.recv(64 * 1024)
        if not piece:
            raise ConnectionError("it closed the connection")
        received += piece
        if len(received) > VALUE_BYTES_MAX:
            raise CommandFailed(f"its value has more than {VALUE_BYTES_MAX} bytes")
    return bytes(received[:-1])


def _next_object(lines: BufferedIOBase) -> dict[str, Any]:
    line = lines.readline(LINE_BYTES_MAX + 1)
    if len(line) > LINE_BYTES_MAX:
        raise BrokerUnavailable(f"the broker's answer to its supervisor has more than {LINE_BYTES_MAX} bytes")
    try:
        answer = parse_json(line)
    except ValueError:
        answer = None
    if not isinstance(answer, dict):
        raise BrokerUnavailable("the broker gave its supervisor no answer: its application may be stopped")
    return answer
