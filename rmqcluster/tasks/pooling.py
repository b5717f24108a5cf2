"""What the client's two connection pools, `thread_pool` and `async_pool`, have in common.

psycopg_pool connects in the background, and tells a waiting caller only that its time ran out. So our pools open each
connection themselves and keep the error of a failed attempt. A caller waits in short slices, and checks for such an
error between them.

A connection is *direct* if it has a PostgreSQL session to itself, and does not go through a pooler such as PgBouncer.
"""

import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
from psycopg.pq import TransactionStatus

from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.errors import DatabaseUnavailable
from rmqcluster.tasks.storage.database import CLIENT_TIMEOUTS
from rmqcluster.tasks.storage.schema import FINISHED
from rmqcluster.tasks.storage.steps import Bracket, Statement

CONNECTIONS = 4  # the default size of a pool
# The longest wait for a free connection, and for an answer. It exceeds the server's statement timeout.
BUSY_SECONDS = 70.0
SLICE_SECONDS_MIN = 0.05
SLICE_SECONDS_MAX = 1.0
# An attempt to connect that began before a call may have been refused just before the outage ended. It tells about
# the call's own time only if it goes on for this long into it.
OVERLAP_SECONDS = 3.0
RELISTEN_SECONDS = 1.0  # the pause before the listener connects again
CLOSE_SECONDS = 1.0  # how long closing a pool waits for work in progress
# These name the pools' threads, and their connections in PostgreSQL's `application_name`.
NAME = "rmqcluster tasks"
LISTENER_NAME = "rmqcluster waits"
LISTEN = Statement(f"listen {FINISHED}")

_SET_LOCAL_TIMEOUTS = "".join(f"; set local {setting} = '{value}'" for setting, value in CLIENT_TIMEOUTS.items())
_TRANSACTION = Bracket("begin" + _SET_LOCAL_TIMEOUTS, "commit", "rollback")
_SAVEPOINT = Bracket("savepoint rmqcluster", "release rmqcluster", "rollback to rmqcluster; release rmqcluster")
_SET_IF_DIRECT = """
    select set_config(name, value, false) from unnest(%s::text[], %s::text[]) as wanted (name, value)
    where pg_backend_pid() = %s"""


class Dialled:
    """A substitute for psycopg_pool's connection class, which makes the pool connect through our function `dial`."""

    @staticmethod
    def connect(_conninfo: str, *, dial: Any, **_: Any) -> Any:
        return dial()


class PoolState:
    """What a pool knows of its connections: which are direct, and why the last attempt to open one failed."""

    def __init__(self, size: int) -> None:
        self._size = size
        self.is_closed = False
        # By connection. Other threads read this dict, so it is replaced and never changed in place.
        self._is_direct: dict[Any, bool] = {}
        self._failure: DatabaseUnavailable | None = None
        self._failure_holds_until = 0.0  # Calls that began later wait for another attempt.

    def arguments(self, dial: Any) -> dict[str, Any]:
        """Return the arguments for a psycopg pool that opens its connections by calling `dial`.

        The pool connects only when a caller asks, so it adds no reconnection delay of its own after an outage.
        """
        sizes = {"min_size": 0, "max_size": self._size, "num_workers": 1, "reconnect_timeout": 0}
        return {"connection_class": Dialled, "kwargs": {"dial": dial}, "name": NAME, "open": False, **sizes}

    def opened(self, connection: Any, is_direct: bool) -> None:
        """Record a new connection, and forget closed connections and the last failure."""
        still_open = {other: direct for other, direct in self._is_direct.items() if not other.closed}
        self._is_direct = still_open | {connection: is_direct}
        self._failure = None

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Record the failure, if the block cannot open a connection."""
        began_at = time.monotonic()
        try:
            yield
        except DatabaseUnavailable as error:
            self._failure_holds_until = max(began_at, time.monotonic() - OVERLAP_SECONDS)
            self._failure = error
            raise

    @property
    def can_listen(self) -> bool:
        """Whether a direct connection has been seen. LISTEN does not work through a pooler."""
        return any(self._is_direct.values())

    def slice_seconds(self, began_at: float) -> float:
        """Return how long a caller that has waited since `began_at` should wait for a connection before asking
        again.

        Raises OperationRefused if the pool is closed. Raises DatabaseUnavailable if the caller has waited too long, or
        if an attempt to connect has failed during its wait and no other connection is open.
        """
        waited_seconds = time.monotonic() - began_at
        failure = self._failure
        if self.is_closed:
            raise OperationRefused("the client for tasks was closed during this call")
        if (
            failure is not None
            and began_at <= self._failure_holds_until
            and all(connection.closed for connection in self._is_direct)
        ):
            raise DatabaseUnavailable(str(failure)) from failure.__cause__
        if waited_seconds > BUSY_SECONDS:
            raise DatabaseUnavailable(f"PostgreSQL: no connection was free for {BUSY_SECONDS:g} s; raise connections=")
        return min(SLICE_SECONDS_MAX, SLICE_SECONDS_MIN + waited_seconds)

    def bracket(self, connection: Any, statements: list[Statement]) -> Bracket | None:
        """Return the transaction to wrap these statements in, or None for a single one on a direct connection.

        A pooler shares its sessions, so behind one the timeouts have to be set again in each transaction.
        """
        return None if len(statements) == 1 and self._is_direct.get(connection) else _TRANSACTION


def checked_size(connections: int) -> int:
    """Return the size of a pool unchanged. Raises ConfigurationError if it is below 1."""
    if connections < 1:
        raise ConfigurationError(f"connections={connections}: give 1 or more")
    return connections


def set_if_direct(connection: Any) -> Statement:
    """Return a statement that sets the session's timeouts and returns rows, but only on a direct connection.

    A pooler is recognised because it reports a made-up process id, which differs from the server's.
    """
    return Statement(
        _SET_IF_DIRECT, (list(CLIENT_TIMEOUTS), list(CLIENT_TIMEOUTS.values()), connection.info.backend_pid)
    )


def is_alive(connection: Any) -> bool:
    """Tell whether an idle connection is still open, without a round trip to the server.

    It reads twice, because a server that ends an idle session first sends its reason and then closes the socket.
    """
    with suppress(psycopg.OperationalError):
        connection.pgconn.consume_input()
        connection.pgconn.consume_input()
        return not connection.closed
    return False


def cut(connection: Any) -> None:
    """Shut down the connection's socket, so that the statement in progress fails.

    TCP's keepalives would not end it, because the host of a frozen server still answers them.
    """
    with suppress(psycopg.OperationalError, OSError), socket.socket(fileno=socket.dup(connection.fileno())) as copy:
        copy.shutdown(socket.SHUT_RDWR)


def callers_bracket(connection: Any, kind: type) -> Bracket | None:
    """Return the savepoint that protects our statements on a connection that the application has passed in.

    The savepoint keeps the application's transaction usable after an error, and never ends it. Returns None if the
    connection is in autocommit mode and outside a transaction. Raises TypeError unless it is an instance of `kind`.
    """
    if not isinstance(connection, kind):
        raise TypeError(f"connection= takes a psycopg.{kind.__name__} (version 3), not {type(connection).__name__}")
    is_outside = connection.autocommit and connection.info.transaction_status is TransactionStatus.IDLE  # type: ignore[attr-defined]
    return None if is_outside else _SAVEPOINT
