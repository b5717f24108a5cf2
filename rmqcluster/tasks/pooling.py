"""What the pools for threads and for asyncio share.

psycopg_pool connects in the background and tells a caller only that time ran out. So our pools make each attempt
themselves and keep its error, and a caller waits in short slices and looks at that in between.
"""

import socket
import time
from contextlib import suppress
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.database import CLIENT_TIMEOUTS
from rmqcluster.tasks.storage.schema import FINISHED
from rmqcluster.tasks.storage.steps import Bracket, Statement

CONNECTIONS = 4
BUSY_SECONDS = 70.0  # for a free connection, and for an answer; longer than a statement may take
SLICE_SECONDS_MIN, SLICE_SECONDS_MAX = 0.05, 1.0
RELISTEN_SECONDS = 1.0
CLOSE_SECONDS = 1.0
NAME, LISTENER_NAME = "rmqcluster tasks", "rmqcluster waits"
LISTEN = Statement(f"listen {FINISHED}")

_LOCAL = "".join(f"; set local {setting} = '{value}'" for setting, value in CLIENT_TIMEOUTS.items())
_TRANSACTION = Bracket("begin" + _LOCAL, "commit", "rollback")
_SAVEPOINT = Bracket("savepoint rmqcluster", "release rmqcluster", "rollback to rmqcluster; release rmqcluster")
_SET_IF_DIRECT = """
    select set_config(name, value, false) from unnest(%s::text[], %s::text[]) as wanted (name, value)
    where pg_backend_pid() = %s"""


class Dialled:
    """Stands in for a pool's connection class."""

    @staticmethod
    def connect(_conninfo: str, *, dial: Any, **_: Any) -> Any:
        return dial()


class PoolState:
    """The connections of one pool, and why the last one could not be opened."""

    def __init__(self, size: int) -> None:
        self._size, self.is_closed = size, False
        self._is_direct: dict[Any, bool] = {}  # replaced, never changed: other threads read it
        self._failure: DatabaseUnavailable | None = None
        self._failed_at = 0.0

    def arguments(self, dial: Any) -> dict[str, Any]:
        """For a pool that connects only when a caller asks, and so has no delay of its own after an outage."""
        sizes = {"min_size": 0, "max_size": self._size, "num_workers": 1, "reconnect_timeout": 0}
        return {"connection_class": Dialled, "kwargs": {"dial": dial}, "name": NAME, "open": False, **sizes}

    def opened(self, connection: Any, is_direct: bool) -> None:
        kept = {one: direct for one, direct in self._is_direct.items() if not one.closed}
        self._is_direct, self._failure = kept | {connection: is_direct}, None

    def failed(self, error: DatabaseUnavailable) -> None:
        self._failed_at, self._failure = time.monotonic(), error

    @property
    def can_listen(self) -> bool:
        return any(self._is_direct.values())

    def slice_seconds(self, began_at: float) -> float:
        """How long to wait for a connection before asking again. Raises when waiting is of no use."""
        waited, failure = time.monotonic() - began_at, self._failure
        if self.is_closed:
            raise OperationRefused("the client for tasks was closed during this call")
        if failure is not None and self._failed_at >= began_at and all(one.closed for one in self._is_direct):
            raise DatabaseUnavailable(str(failure)) from failure.__cause__
        if waited > BUSY_SECONDS:
            raise DatabaseUnavailable(f"PostgreSQL: no connection was free for {BUSY_SECONDS:g} s; raise connections=")
        return min(SLICE_SECONDS_MAX, SLICE_SECONDS_MIN + waited)

    def bracket(self, connection: Any, statements: list[Statement]) -> Bracket | None:
        """Behind a pooler the timeouts are set for each transaction, as its sessions are shared."""
        return None if len(statements) == 1 and self._is_direct.get(connection) else _TRANSACTION


def checked_size(connections: int) -> int:
    if connections < 1:
        raise ConfigurationError(f"connections={connections}: give 1 or more")
    return connections


def set_if_direct(connection: Any) -> Statement:
    """Sets the timeouts and has rows if the session is ours alone. A pooler makes up the process id that it reports."""
    return Statement(
        _SET_IF_DIRECT, (list(CLIENT_TIMEOUTS), list(CLIENT_TIMEOUTS.values()), connection.info.backend_pid)
    )


def is_alive(connection: Any) -> bool:
    """Without a round trip: a server that ends an idle session sends its reason, and then closes the socket."""
    with suppress(psycopg.OperationalError):
        connection.pgconn.consume_input()
        connection.pgconn.consume_input()
        return not connection.closed
    return False


def cut(connection: Any) -> None:
    """Fail the statement under way. The host of a frozen server still answers TCP's keepalives."""
    with suppress(psycopg.OperationalError, OSError), socket.socket(fileno=socket.dup(connection.fileno())) as copy:
        copy.shutdown(socket.SHUT_RDWR)


def callers_bracket(connection: Any, kind: type) -> Bracket | None:
    """Keeps the caller's transaction usable after an error, and never ends it."""
    if not isinstance(connection, kind):
        raise TypeError(f"connection= takes a psycopg.{kind.__name__} (version 3), not {type(connection).__name__}")
    is_outside = connection.autocommit and connection.info.transaction_status is TransactionStatus.IDLE  # type: ignore[attr-defined]
    return None if is_outside else _SAVEPOINT
