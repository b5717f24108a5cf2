"""Asks this member's broker which nodes it sees, through a Unix socket that we make the broker open.

Unlike the management API, the socket needs no login. So an authentication backend such as LDAP gets no requests from
us, and cannot make the broker look dead when it hangs.

The broker answers each connection with two lines of JSON. The first has its alarms, and comes at once. The second lists
the nodes, for which it may have to wait for a peer.
"""

import socket
import time
from collections.abc import Callable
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
_SERVE = function("node/serve_view")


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

    def read(self) -> dict[str, Any]:
        """Return the broker's `alarms` and `nodes`, and whether it is `drained` or `full` (at its connection limit).

        If nothing listens, as after each boot, the broker is first made to open the socket. Raises BrokerUnavailable.
        """
        try:
            return self._ask()
        except NotOpen:
            if self._monotonic() < self._may_open_at:
                raise
        try:
            self._evaluate(json_call(_SERVE, as_json(str(self._path))))
            return self._ask()
        except (CommandFailed, NotOpen) as error:
            self._may_open_at = self._monotonic() + OPEN_AGAIN_SECONDS
            raise NotOpen(f"the broker did not open {self._path}: {error}") from error

    def _ask(self) -> dict[str, Any]:
        """Connect once, and merge the two lines of the answer."""
        try:
            with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as lines:
                connection.settimeout(FIRST_LINE_SECONDS)
                connection.connect(str(self._path))
                alarms = _next_object(lines)
                connection.settimeout(LAST_LINE_SECONDS)
                return alarms | _next_object(lines)
        except (FileNotFoundError, ConnectionRefusedError) as error:
            raise NotOpen(f"nothing listens on {self._path}") from error
        except OSError as error:
            raise BrokerUnavailable(f"the broker did not answer its supervisor in time: {error}") from error


def _next_object(lines: BufferedIOBase) -> dict[str, Any]:
    try:
        answer = parse_json(lines.readline(LINE_BYTES_MAX))
    except ValueError:
        answer = None
    if not isinstance(answer, dict):
        raise BrokerUnavailable("the broker gave its supervisor no answer: its application may be stopped")
    return answer
