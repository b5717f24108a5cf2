"""Performs one AMQP 0-9-1 login on a socket, and reports how far it got. The login check is built on it.

It does not use pika, which would cost a supervisor 2.8 MB of memory and cannot tell a silent broker from a login that
hangs. It opens no channel, because a conversion keeps clients from opening channels while it runs.
"""

import re
import socket
import ssl
import struct
import time
from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.text import printable
from rmqcluster.base.timed_http import Timed, TimedSocket, connect, secured
from rmqcluster.cluster.core.logins import LoginOutcome

ANSWER_SECONDS = 10.0  # for each step; RabbitMQ allows a client as long for its whole handshake
# A broker that needs more than this share of that time for its greeting is overloaded. If its login then times
# out, the authentication backend is not to blame.
PROMPT_SHARE = 0.2
CONNECTION_NAME = "rmqcluster login check"
_PROTOCOL = b"AMQP\x00\x00\x09\x01"
_HEADER = struct.Struct(">BHI")  # type, channel, size
_TUNING = struct.Struct(">HIH")  # channel_max, frame_max, heartbeat
_FRAME_BYTES_MAX = 128 * 1024
_METHOD_FRAME = 1
_FRAME_END = b"\xce"
_CONNECTION_CLASS = 10
# The ids of that class's methods.
_START = 10
_START_OK = 11
_TUNE = 30
_TUNE_OK = 31
_OPEN = 40
_OPEN_OK = 41
_CLOSE = 50
_CLOSE_OK = 51
# Reply codes of `connection.close`.
_ACCESS_REFUSED = 403
_INTERNAL_ERROR = 541
# A connection limit and a missing permission both have the code 530, so only the reply's text tells them apart.
_LIMIT = re.compile(r"(?P<node>node )?connection limit (\((?P<limit>\d+)\) is reached|cannot be queried)")
_ACCOUNT = re.compile(r" for user '.*'", re.DOTALL)
_CERTIFICATE_ALERT = "TLSV13_ALERT_CERTIFICATE_REQUIRED"


@dataclass(frozen=True, slots=True)
class LoginAccount:
    user: str
    password: Secret
    vhost: str


@dataclass(frozen=True, slots=True)
class LoginResult:
    outcome: LoginOutcome
    detail: str = ""


@dataclass(frozen=True, slots=True)
class LoginAddress:
    host: str
    port: int
    tls: ssl.SSLContext | None = None
    name: str = ""  # the name that the broker's certificate must have, if that is not `host`


class _Ended(Exception):
    """Raised to end a login attempt early, with its result."""

    def __init__(self, outcome: LoginOutcome, detail: str = "") -> None:
        self.result = LoginResult(outcome, printable(detail, 150))


def log_in(address: LoginAddress, account: LoginAccount | None, seconds: float = ANSWER_SECONDS) -> LoginResult:
    """Connect, log in, open the virtual host and close the connection cleanly. A failure is returned as a result.

    Without an account, only read the broker's greeting. `seconds` is the time allowed for each step.
    """
    try:
        with _connected(address, seconds) as connection:
            return _Handshake(connection, seconds).run(account)
    except _Ended as ended:
        return ended.result
    except TimeoutError:
        return LoginResult(LoginOutcome.SILENT)
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
        return LoginResult(LoginOutcome.DROPPED)
    except ssl.SSLError as error:
        if error.reason == _CERTIFICATE_ALERT:
            return LoginResult(LoginOutcome.NEEDS_CERTIFICATE)
        return LoginResult(LoginOutcome.TLS_FAILED, printable(getattr(error, "verify_message", error.reason or "")))
    except OSError:
        return LoginResult(LoginOutcome.DROPPED)
    except (struct.error, IndexError):
        return LoginResult(LoginOutcome.REFUSED, "the answer is not AMQP 0-9-1")


def _connected(address: LoginAddress, seconds: float) -> Timed:
    """Open the connection, with TLS if the address has a context. Raises _Ended or OSError."""
    try:
        plain = connect(address.host, address.port, seconds)
    except TimeoutError:
        raise
    except (ConnectionRefusedError, socket.gaierror):
        raise _Ended(LoginOutcome.CLOSED) from None
    except ConnectionError:
        raise
    except OSError as error:  # this process may have run out of descriptors, which says nothing of the broker
        raise _Ended(LoginOutcome.UNKNOWN, error.strerror or str(error)) from None
    with plain:  # closed only after an error: both wrappers take over its descriptor
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if address.tls is None:
            return TimedSocket(plain, seconds)
        return secured(plain, address.tls, address.name or address.host, seconds)


class _Handshake:
    """The client's side of the AMQP handshake, on an open connection."""

    def __init__(self, connection: Timed, seconds: float) -> None:
        self._connection = connection
        self._seconds = seconds

    def run(self, account: LoginAccount | None) -> LoginResult:
        began_at = time.monotonic()
        # If sending fails, read anyway: a TLS alert with the reason may be waiting.
        with suppress(ConnectionError, ssl.SSLEOFError):
            self._connection.sendall(_PROTOCOL)
        mechanisms = _mechanisms(self._receive(_START))
        was_prompt = time.monotonic() - began_at < PROMPT_SHARE * self._seconds
        if not mechanisms:
            return LoginResult(LoginOutcome.REFUSED, "it offers no mechanism for logins")
        if b"PLAIN" not in mechanisms:
            return LoginResult(LoginOutcome.NO_PASSWORDS)
        if account is None:
            return LoginResult(LoginOutcome.NO_ACCOUNT)
        self._send(_START_OK, _start_ok(account))
        try:
            channel_max, frame_max, _ = _TUNING.unpack(self._receive(_TUNE))
        except TimeoutError:
            return LoginResult(LoginOutcome.HANGS if was_prompt else LoginOutcome.SILENT)
        self._send(_TUNE_OK, _TUNING.pack(channel_max, frame_max, 0))
        self._send(_OPEN, _short(account.vhost) + _short("") + b"\0")
        self._receive(_OPEN_OK)
        # the login has worked, even if a drain or a conversion closes the connection first
        with suppress(OSError, _Ended):
            self._send(_CLOSE, struct.pack(">H", 200) + _short("") + bytes(4))
            self._receive(_CLOSE_OK)
        return LoginResult(LoginOutcome.ACCEPTED)

    def _send(self, method: int, arguments: bytes = b"") -> None:
        payload = struct.pack(">HH", _CONNECTION_CLASS, method) + arguments
        self._connection.sendall(_HEADER.pack(_METHOD_FRAME, 0, len(payload)) + payload + _FRAME_END)

    def _receive(self, expected: int) -> bytes:
        """Read the next method and return its arguments. Raises _Ended if it is not the `expected` one."""
        self._connection.allow(self._seconds)
        kind, _, size = _HEADER.unpack(self._read(_HEADER.size))
        if kind != _METHOD_FRAME or size > _FRAME_BYTES_MAX:
            raise _Ended(LoginOutcome.REFUSED, "the answer is not AMQP 0-9-1")
        payload = self._read(size + len(_FRAME_END))
        _, method = struct.unpack_from(">HH", payload)
        arguments = payload[4:-1]
        if method == expected:
            return arguments
        if method != _CLOSE:
            raise _Ended(LoginOutcome.REFUSED, f"it answers with the unexpected method {method}")
        with suppress(OSError):
            self._send(_CLOSE_OK)
        reason = arguments[3 : 3 + arguments[2]].decode(errors="replace")
        raise _refusal(int.from_bytes(arguments[:2]), reason)

    def _read(self, size: int) -> bytes:
        """Read exactly `size` bytes. Raises _Ended if the broker closes the connection first."""
        buffer = bytearray(size)
        missing = memoryview(buffer)
        while missing:
            count = self._connection.recv_into(missing)
            if not count:
                raise _Ended(LoginOutcome.DROPPED)
            missing = missing[count:]
        return bytes(buffer)


def _refusal(code: int, reason: str) -> _Ended:
    """Classify the reply code and text with which the broker has closed the connection."""
    if limit := _LIMIT.search(reason):
        if limit["node"] and limit["limit"] == "0":
            return _Ended(LoginOutcome.REFUSED, "connection_max is 0")
        return _Ended(LoginOutcome.FULL)
    if code == _INTERNAL_ERROR:
        return _Ended(LoginOutcome.VHOST_DOWN)
    if code == _ACCESS_REFUSED or _ACCOUNT.search(reason):
        return _Ended(LoginOutcome.DENIED)
    return _Ended(LoginOutcome.REFUSED, reason)


def _mechanisms(start: bytes) -> list[bytes]:
    """Return the SASL mechanisms in `connection.start`. They follow the version and the server's properties."""
    (properties_size,) = struct.unpack_from(">I", start, 2)
    offset = 6 + properties_size
    (size,) = struct.unpack_from(">I", start, offset)
    return start[offset + 4 : offset + 4 + size].split()


def _start_ok(account: LoginAccount) -> bytes:
    """Encode the arguments of `connection.start-ok` for a PLAIN login.

    The capability makes RabbitMQ answer a denied login with `connection.close`, instead of only closing the socket.
    """
    capabilities = _short("authentication_failure_close") + b"t\x01"
    properties = _short("connection_name") + b"S" + _long(CONNECTION_NAME.encode())
    properties += _short("capabilities") + b"F" + _long(capabilities)
    response = f"\0{account.user}\0{account.password.value}".encode()
    return _long(properties) + _short("PLAIN") + _long(response) + _short("en_US")


def _short(text: str) -> bytes:
    """Encode an AMQP short string."""
    encoded = text.encode()
    return bytes([len(encoded)]) + encoded


def _long(content: bytes) -> bytes:
    """Encode an AMQP long string or table, both of which begin with a 32-bit length."""
    return len(content).to_bytes(4) + content
