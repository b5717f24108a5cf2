"""One bounded HTTP request to a management API: a deadline for the whole answer, a limit to its size."""

import http.client
import ssl
from collections.abc import Mapping
from contextlib import closing, suppress

from rmqcluster.config import parse
from rmqcluster.config.settings import Secret
from rmqcluster.config.tls_context import ReloadingContext
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from rmqcluster.strict_json import parse_json
from rmqcluster.timed_http import Timed, TimedSocket, ask, connect, login, secured

REPLY_BYTES_MAX = 4 * 1024 * 1024
LOOPBACK = "127.0.0.1"
CONNECT_SECONDS_MAX = 15.0
_CUT = (ssl.SSLEOFError, ssl.SSLZeroReturnError)  # by a broker that stops


class Https:
    """How management APIs are reached over TLS. On the loopback interface the broker is `own_name`, verified by `own`.

    The connection to it is kept between requests: a handshake costs the broker more than a probe does.
    """

    def __init__(self, peers: ReloadingContext, own: ReloadingContext, own_name: str) -> None:
        self._peers, self._own, self._own_name = peers, own, own_name
        self._idle: dict[int, Timed] = {}  # by port; a thread takes it out while it asks

    def open(self, host: str, port: int, seconds: float) -> Timed:
        """Raises OSError."""
        context, name = (self._own.current(), self._own_name) if host == LOOPBACK else (self._peers.current(), host)
        with connect(host, port, seconds) as connected:
            return secured(connected, context, name, seconds)

    def get(self, host: str, port: int, path: str, headers: Mapping[str, str], seconds: float) -> tuple[int, bytes]:
        """Raises OSError or HTTPException."""
        if host == LOOPBACK and (idle := self._idle.pop(port, None)):
            idle.allow(seconds)
            with suppress(ConnectionError, ssl.SSLError):  # the broker closes idle connections
                return self._get(idle, host, port, path, headers)
        return self._get(self.open(host, port, seconds), host, port, path, headers)

    def _get(self, opened: Timed, host: str, port: int, path: str, headers: Mapping[str, str]) -> tuple[int, bytes]:
        with closing(http.client.HTTPConnection(host, port)) as connection:
            connection.sock = opened
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            body = answer.read(REPLY_BYTES_MAX + 1)
            is_reusable = host == LOOPBACK and answer.isclosed() and not answer.will_close
            if is_reusable and self._idle.setdefault(port, opened) is opened:
                connection.sock = None
            return answer.status, body

    def __del__(self) -> None:
        for idle in self._idle.values():
            idle.close()


def open_connection(host: str, port: int, tls: Https | None, seconds: float) -> http.client.HTTPConnection:
    """For one `ask`, whose answer may take so many seconds. Raises OSError."""
    connection, soon = http.client.HTTPConnection(host, port), min(seconds, CONNECT_SECONDS_MAX)
    opened = tls.open(host, port, soon) if tls else TimedSocket(connect(host, port, soon), soon)
    opened.allow(seconds)
    connection.sock = opened
    return connection


def get_json(
    address: str,
    path: str,
    user: str,
    password: Secret | None,
    *,
    deadline_seconds: float,
    also_accept: int = 200,
    tls: Https | None = None,
) -> object:
    """GET `path` at `address` ("host:port"), anonymously without a `password`. `tls` is the `ManagementEndpoint`'s.

    Raises BrokerRefused (401, 403, 404, no TLS handshake) or BrokerUnavailable.
    """
    try:
        host, port = parse.address(address)
    except ValueError as allowed:
        raise BrokerUnavailable(f"{address!r} is not a management address; it must be {allowed}") from None
    headers = login(user, password.value) if password is not None else {}
    try:
        if tls is not None:
            status, body = tls.get(host, port, path, headers, deadline_seconds)
        else:
            connection = open_connection(host, port, None, deadline_seconds)
            status, body = ask(connection, "GET", path, headers, REPLY_BYTES_MAX + 1)
    except (OSError, http.client.HTTPException) as error:
        if (
            isinstance(error, FileNotFoundError | PermissionError | ssl.SSLError)
            and tls
            and not isinstance(error, _CUT)
        ):
            raise BrokerRefused(
                f"TLS with the management API at {host}:{port} failed: {error}; check its certificate, and "
                "RMQCLUSTER_TLS and RMQCLUSTER_TLS_CA here"
            ) from error
        words = str(error) or type(error).__name__
        raise BrokerUnavailable(f"the management API at {host}:{port} did not answer in time: {words}") from error
    if len(body) > REPLY_BYTES_MAX:
        raise BrokerUnavailable(f"the answer of the management API at {address} is larger than 4 MiB")
    if status in (401, 403):
        raise BrokerRefused(f"the broker at {address} does not accept the account {user} (HTTP {status})")
    if status == 404:
        raise BrokerRefused(f"the broker at {address} has no {path} (HTTP 404): management.path_prefix has moved it")
    if status not in (200, also_accept):
        raise BrokerUnavailable(f"the broker at {address} answered {path} with HTTP {status}")
    try:
        return parse_json(body)
    except ValueError as error:
        raise BrokerUnavailable(f"the broker at {address} answered {path} with something that is not JSON") from error
