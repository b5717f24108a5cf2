"""The client of RabbitMQ's management API: a deadline for each whole answer, and a limit to its size."""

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
STATISTICS_SECONDS = 6.0  # the management API's are up to 5 s old
DENIED = (401, 403)
BASIC_AUTH_SETTING = "management.disable_basic_auth"
PREFIX_SETTING = "management.path_prefix"
_BASIC_AUTH_REASON = "basic auth disabled"  # only this text tells it from a wrong password
_LISTING = re.compile(r"/api/[a-z-]+(\?.*)?")  # it names nothing that could be absent
_IF_NOBODY_LISTENS = "If that broker runs, check that its enabled_plugins has rabbitmq_management"
_REOPEN = "remove {} from its rabbitmq.conf or advanced.config, and restart the brokers in turn"
_REASON_CHARACTERS = 400
_CUT = (ssl.SSLEOFError, ssl.SSLZeroReturnError)  # by a broker that stops


class ReplyLost(BrokerUnavailable):
    """The connection was open, so the request may have taken effect."""


class StatusError(BrokerUnavailable):
    """The broker answered with this HTTP `status`. `reason` is RabbitMQ's own, made printable; "" if it gave none."""

    def __init__(self, message: str, status: int, reason: str) -> None:
        super().__init__(message)
        self.status, self.reason = status, reason


class _RefusedStatusError(StatusError, BrokerRefused):
    pass


class ApiClosed(_RefusedStatusError):
    """This `setting` of the broker closes its management API to us, whatever the account."""

    def __init__(self, message: str, status: int = 0, reason: str = "", setting: str = "") -> None:
        super().__init__(message, status, reason)  # callers raise its type again with only a longer message
        self.setting = setting
        self.fix = _REOPEN.format(setting)


class Https:
    """How management APIs are reached over TLS. On the loopback interface the broker is `own_name`, verified by `own`.

    The connection to it is kept between requests: a handshake costs the broker more than a probe does.
    """

    def __init__(self, peers: ReloadingContext, own: ReloadingContext, own_name: str) -> None:
        self._peers, self._own, self._own_name = peers, own, own_name
        self.idle: dict[tuple[str, int], Timed] = {}  # a thread takes it out while it asks

    def open(self, host: str, port: int, seconds: float) -> Timed:
        """Raises OSError."""
        context, name = (self._own.current(), self._own_name) if host == LOOPBACK else (self._peers.current(), host)
        with connect(host, port, seconds) as connected:
            return secured(connected, context, name, seconds)

    def __del__(self) -> None:
        for idle in self.idle.values():
            idle.close()


def api_path(*parts: str) -> str:
    """`/api/…` with each part quoted. Raises CommandFailed for a name that would address another resource."""
    if dots := {".", ".."}.intersection(parts):  # RabbitMQ resolves them even if they are quoted
        raise CommandFailed(f'the management API cannot address the name "{min(dots)}"; use rabbitmqctl')
    return "/".join(["/api", *(quote(part, "") for part in parts)])


@dataclass(frozen=True, slots=True)
class ManagementClient:
    """For the API at `address` ("host:port"); anonymous without a `password`. The limits apply to each request.

    Every error is a BrokerUnavailable: a StatusError, a ReplyLost, or a plain one. After HTTP 401, 403 or 404 and
    after a failed TLS handshake it is a BrokerRefused.
    """

    address: str
    user: str = ""
    password: Secret | None = None
    tls: Https | None = None
    seconds: float = 20.0
    bytes_max: int = 4 * MIB
    values_max: int | None = None

    def get(self, path: str, also_accept: int = 200) -> Any:
        status, body = self._request("GET", path, None)
        if status == http.client.NOT_FOUND and _LISTING.fullmatch(path):
            raise self._closed_by(PREFIX_SETTING, status, "")
        if status not in (200, also_accept):
            raise self._status_error(path, status, body)
        try:
            return parse_json(body)
        except ValueError as error:
            words = f"the broker at {self.address} answered {path} with something that is not JSON"
            raise BrokerUnavailable(words) from error

    def rows(self, path: str) -> list[dict[str, Any]]:
        """GET a listing."""
        return as_rows(self.get(path), self.address, path)

    def send(self, method: str, path: str, document: object = None) -> Any:
        """PUT, POST or DELETE, never repeated here. The status decides; the answer is None unless it is JSON."""
        status, body = self._request(method, path, None if document is None else json.dumps(document).encode())
        if status >= http.client.MULTIPLE_CHOICES:
            raise self._status_error(path, status, body)
        return _json_or_none(body)

    def _request(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        try:
            host, port = parse.address(self.address)
        except ValueError as allowed:
            raise BrokerUnavailable(f"{self.address!r} is not a management address; it must be {allowed}") from None
        exchange, opened = partial(self._exchange, (host, port), method, path, body), None
        try:
            if self.tls and method == "GET" and (idle := self.tls.idle.pop((host, port), None)):
                with suppress(ConnectionError, ssl.SSLError):  # the broker closes idle connections
                    return exchange(idle)
            soon = min(self.seconds, CONNECT_SECONDS_MAX)
            opened = self.tls.open(host, port, soon) if self.tls else TimedSocket(connect(host, port, soon), soon)
            return exchange(opened)
        except (OSError, http.client.HTTPException) as error:
            is_tls_fault = isinstance(error, FileNotFoundError | PermissionError | ssl.SSLError)
            if self.tls and is_tls_fault and not isinstance(error, _CUT) and (method == "GET" or opened is None):
                raise BrokerRefused(
                    f"TLS with the management API at {host}:{port} failed: {error}; check its certificate, and "
                    "RMQCLUSTER_TLS and RMQCLUSTER_TLS_CA here"
                ) from error
            words = f"the management API at {host}:{port} did not answer in time: {str(error) or type(error).__name__}"
            if isinstance(error, ConnectionRefusedError):
                words += f". {_IF_NOBODY_LISTENS}"
            raise (BrokerUnavailable if opened is None else ReplyLost)(words) from error

    def _exchange(
        self, peer: tuple[str, int], method: str, path: str, body: bytes | None, opened: Timed
    ) -> tuple[int, bytes]:
        headers = {} if method == "GET" else {"Content-Type": "application/json"}
        headers |= {} if self.password is None else login(self.user, self.password.value)
        with closing(http.client.HTTPConnection(*peer)) as connection:
            connection.sock = opened
            opened.allow(self.seconds)
            connection.request(method, path, body, headers)
            with connection.getresponse() as answer:
                content = self._read(answer, path)
            is_reusable = peer[0] == LOOPBACK and not answer.will_close
            if self.tls and is_reusable and self.tls.idle.setdefault(peer, opened) is opened:
                connection.sock = None
            return answer.status, content

    def _read(self, answer: http.client.HTTPResponse, path: str) -> bytes:
        parts, size, values = [], 0, 0
        for part in iter(partial(answer.read, MIB), b""):  # one large read would reserve its whole limit
            size, values = size + len(part), values + count_values(part)
            if size > self.bytes_max or (self.values_max and values > self.values_max):
                limit = f"{self.bytes_max // MIB} MiB" + (f" or {self.values_max:,} values" if self.values_max else "")
                words = f"the answer of the broker at {self.address} to {path} is past the limit of {limit}"
                raise BrokerUnavailable(words)
            parts.append(part)
        return b"".join(parts)

    def _closed_by(self, setting: str, status: int, reason: str) -> ApiClosed:
        closed = f"{setting} closes the management API at {self.address} to rmqcluster (HTTP {status})"
        return ApiClosed(f"{closed}; {_REOPEN.format(setting)}", status, reason, setting)

    def _status_error(self, path: str, status: int, body: bytes) -> StatusError:
        answer = _json_or_none(body)
        reason = printable(str(answer.get("reason") or ""), _REASON_CHARACTERS) if isinstance(answer, Mapping) else ""
        if status in DENIED and _BASIC_AUTH_REASON in reason:
            return self._closed_by(BASIC_AUTH_SETTING, status, reason)
        kind, words = StatusError, f"answered {path} with HTTP {status}"
        if status in DENIED:
            kind, words = _RefusedStatusError, f"does not accept the account {self.user} (HTTP {status})"
        elif status == http.client.NOT_FOUND:
            kind, words = _RefusedStatusError, f"has no {path} (HTTP 404)"
        return kind(f"the broker at {self.address} {words}", status, reason)


def as_rows(answer: Any, address: str, path: str) -> list[dict[str, Any]]:
    """Check that the answer is a listing. Raises BrokerUnavailable."""
    if not isinstance(answer, list) or not all(isinstance(row, dict) for row in answer):
        raise BrokerUnavailable(f"the broker at {address} answered {path} with something else than a list")
    return answer


def _json_or_none(body: bytes) -> Any:
    with suppress(ValueError):
        return parse_json(body)
    return None
