"""A client for RabbitMQ's management API, which limits both the time and the size of each response."""

import http.client
import json
import re
import ssl
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import quote

from rmqcluster.base.config import parse
from rmqcluster.base.config.files import MIB
from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.tls_context import ReloadingContext
from rmqcluster.base.strict_json import count_values, parse_json
from rmqcluster.base.text import printable
from rmqcluster.base.timed_http import Timed, TimedSocket, connect, login, secured
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed

LOOPBACK = "127.0.0.1"
CONNECT_SECONDS_MAX = 15.0
STATISTICS_SECONDS = 6.0  # how long to wait for fresh statistics: the management API's are up to 5 s old
LISTING_BYTES_MAX = 64 * MIB  # for a command's list of all queues or bindings
DENIED = (401, 403)
BASIC_AUTH_SETTING = "management.disable_basic_auth"
PREFIX_SETTING = "management.path_prefix"
_BASIC_AUTH_REASON = "basic auth disabled"  # only this text distinguishes that setting from a wrong password
_LISTING = re.compile(r"/api/[a-z-]+(\?.*)?")  # a path like /api/queues, which names no object and so always exists
_IF_NOBODY_LISTENS = "If that broker runs, check that its enabled_plugins has rabbitmq_management"
_REOPEN = "remove {} from its rabbitmq.conf or advanced.config, and restart the brokers in turn"
_REASON_CHARACTERS = 400
_TLS_CUT_OFF = (ssl.SSLEOFError, ssl.SSLZeroReturnError)  # what a stopping broker causes; no fault of TLS


class ReplyLost(BrokerUnavailable):
    """No reply came, but the connection was open, so the request may have taken effect."""


class StatusError(BrokerUnavailable):
    """The broker answered with an unexpected HTTP `status`. `reason` is RabbitMQ's own explanation, or ""."""

    def __init__(self, message: str, status: int, reason: str) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason


class _RefusedStatusError(StatusError, BrokerRefused):
    pass


class ApiClosed(_RefusedStatusError):
    """The broker's `setting` makes its management API unusable for us, whatever the account."""

    def __init__(self, message: str, status: int = 0, reason: str = "", setting: str = "") -> None:
        # The other arguments have defaults, because callers raise this type again with only a longer message.
        super().__init__(message, status, reason)
        self.setting = setting
        self.fix = _REOPEN.format(setting)


class Https:
    """Opens TLS connections to management APIs.

    Other brokers are verified by the context `peers`. On the loopback address, the broker is verified by the context
    `own`, under the name `own_name`. That connection is kept between requests, because a handshake costs the broker
    more than a probe does.
    """

    def __init__(self, peers: ReloadingContext, own: ReloadingContext, own_name: str) -> None:
        self._peers = peers
        self._own = own
        self._own_name = own_name
        self.idle: dict[tuple[str, int], Timed] = {}  # by host and port; a thread removes the one that it uses

    def open(self, host: str, port: int, seconds: float) -> Timed:
        """Connect and complete the TLS handshake, allowing `seconds` for each. Raises OSError."""
        context, name = (self._own.current(), self._own_name) if host == LOOPBACK else (self._peers.current(), host)
        with connect(host, port, seconds) as tcp_socket:
            return secured(tcp_socket, context, name, seconds)

    def __del__(self) -> None:
        for idle in self.idle.values():
            idle.close()


def api_path(*parts: str) -> str:
    """Return the path `/api/…` of these parts, each of them quoted.

    Raises CommandFailed for the names "." and "..", which would address another resource.
    """
    if dots := {".", ".."}.intersection(parts):  # RabbitMQ resolves them even if they are quoted
        raise CommandFailed(f'the management API cannot address the name "{min(dots)}"; use rabbitmqctl')
    return "/".join(["/api", *(quote(part, "") for part in parts)])


@dataclass(frozen=True, slots=True)
class ManagementClient:
    """A client of the management API at `address` ("host:port"). Without a `password`, it does not log in.

    A response has to arrive within `seconds`, and is limited to `bytes_max` bytes and `values_max` JSON values. Each
    step of connecting has its own time before that: `seconds` again, but at most CONNECT_SECONDS_MAX.

    Every error is a BrokerUnavailable, or its subclass StatusError or ReplyLost. After HTTP 401, 403 or 404, and after
    a failed TLS handshake, the error is also a BrokerRefused.
    """

    address: str
    user: str = ""
    password: Secret | None = None
    tls: Https | None = None
    seconds: float = 20.0
    bytes_max: int = 4 * MIB
    values_max: int | None = None

    def get(self, path: str, also_accept: int = 200) -> Any:
        """GET a path and return its JSON. Any status other than 200 and `also_accept` raises StatusError."""
        status, body = self._request("GET", path, None)
        if status == http.client.NOT_FOUND and _LISTING.fullmatch(path):
            raise self._closed_by(PREFIX_SETTING, status, "")
        if status not in (200, also_accept):
            raise self._status_error(path, status, body)
        try:
            return parse_json(body)
        except ValueError as error:
            message = f"the broker at {self.address} answered {path} with something that is not JSON"
            raise BrokerUnavailable(message) from error

    def rows(self, path: str) -> list[dict[str, Any]]:
        """GET a path that returns a list of objects."""
        return as_rows(self.get(path), self.address, path)

    def send(self, method: str, path: str, document: object = None) -> Any:
        """Send a PUT, POST or DELETE once, without retries. Return the response's JSON, or None if it has none.

        A status of 300 or above raises StatusError.
        """
        status, body = self._request(method, path, None if document is None else json.dumps(document).encode())
        if status >= http.client.MULTIPLE_CHOICES:
            raise self._status_error(path, status, body)
        return _json_or_none(body)

    def _request(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        """Make one request, and return the response's status and body.

        Only a GET reuses an idle connection, because it can safely be repeated if the broker has closed that.
        """
        try:
            host, port = parse.address(self.address)
        except ValueError as expected_form:
            raise BrokerUnavailable(
                f"{self.address!r} is not a management address; it must be {expected_form}"
            ) from None
        exchange = partial(self._exchange, (host, port), method, path, body)
        connection = None
        try:
            if self.tls and method == "GET" and (idle := self.tls.idle.pop((host, port), None)):
                with suppress(ConnectionError, ssl.SSLError):  # the broker closes idle connections
                    return exchange(idle)
            connect_seconds = min(self.seconds, CONNECT_SECONDS_MAX)
            connection = (
                self.tls.open(host, port, connect_seconds)
                if self.tls
                else TimedSocket(connect(host, port, connect_seconds), connect_seconds)
            )
            return exchange(connection)
        except (OSError, http.client.HTTPException) as error:
            is_tls_fault = isinstance(error, FileNotFoundError | PermissionError | ssl.SSLError)
            if (
                self.tls
                and is_tls_fault
                and not isinstance(error, _TLS_CUT_OFF)
                and (method == "GET" or connection is None)
            ):
                raise BrokerRefused(
                    f"TLS with the management API at {host}:{port} failed: {error}; check its certificate, and "
                    "RMQCLUSTER_TLS and RMQCLUSTER_TLS_CA here"
                ) from error
            message = (
                f"the management API at {host}:{port} did not answer in time: {str(error) or type(error).__name__}"
            )
            if isinstance(error, ConnectionRefusedError):
                message += f". {_IF_NOBODY_LISTENS}"
            raise (BrokerUnavailable if connection is None else ReplyLost)(message) from error

    def _exchange(
        self, peer: tuple[str, int], method: str, path: str, body: bytes | None, open_socket: Timed
    ) -> tuple[int, bytes]:
        """Send the request on an open socket, and read the response.

        Keep a TLS socket to the loopback address for reuse.
        """
        headers = {} if method == "GET" else {"Content-Type": "application/json"}
        headers |= {} if self.password is None else login(self.user, self.password.value)
        with closing(http.client.HTTPConnection(*peer)) as connection:
            connection.sock = open_socket
            open_socket.allow(self.seconds)
            connection.request(method, path, body, headers)
            with connection.getresponse() as answer:
                content = self._read(answer, path)
            is_reusable = peer[0] == LOOPBACK and not answer.will_close
            if self.tls and is_reusable and self.tls.idle.setdefault(peer, open_socket) is open_socket:
                connection.sock = None  # so that closing the connection leaves the socket open
            return answer.status, content

    def _read(self, answer: http.client.HTTPResponse, path: str) -> bytes:
        """Read the response's body. Raises BrokerUnavailable as soon as it exceeds a limit."""
        parts = []
        size = 0
        values = 0
        for part in iter(partial(answer.read, MIB), b""):  # one large read would allocate the whole limit at once
            size = size + len(part)
            values = values + count_values(part)
            if size > self.bytes_max or (self.values_max and values > self.values_max):
                limit = f"{self.bytes_max // MIB} MiB" + (f" or {self.values_max:,} values" if self.values_max else "")
                message = f"the answer of the broker at {self.address} to {path} is past the limit of {limit}"
                raise BrokerUnavailable(message)
            parts.append(part)
        return b"".join(parts)

    def _closed_by(self, setting: str, status: int, reason: str) -> ApiClosed:
        closed = f"{setting} closes the management API at {self.address} to rmqcluster (HTTP {status})"
        return ApiClosed(f"{closed}; {_REOPEN.format(setting)}", status, reason, setting)

    def _status_error(self, path: str, status: int, body: bytes) -> StatusError:
        """Return the error to raise for a response with an unexpected status."""
        answer = _json_or_none(body)
        reason = printable(str(answer.get("reason") or ""), _REASON_CHARACTERS) if isinstance(answer, Mapping) else ""
        if status in DENIED and _BASIC_AUTH_REASON in reason:
            return self._closed_by(BASIC_AUTH_SETTING, status, reason)
        error_class = StatusError
        problem = f"answered {path} with HTTP {status}"
        if status in DENIED:
            error_class = _RefusedStatusError
            problem = f"does not accept the account {self.user} (HTTP {status})"
        elif status == http.client.NOT_FOUND:
            error_class = _RefusedStatusError
            problem = f"has no {path} (HTTP 404)"
        return error_class(f"the broker at {self.address} {problem}", status, reason)


def as_rows(answer: Any, address: str, path: str) -> list[dict[str, Any]]:
    """Return `answer` if it is a list of objects, and raise BrokerUnavailable otherwise."""
    if not isinstance(answer, list) or not all(isinstance(row, dict) for row in answer):
        raise BrokerUnavailable(f"the broker at {address} answered {path} with something else than a list")
    return answer


def _json_or_none(body: bytes) -> Any:
    with suppress(ValueError):
        return parse_json(body)
    return None
