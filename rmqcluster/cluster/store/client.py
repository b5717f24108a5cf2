"""Connections to Redis: credentials, TLS, Sentinel, and a limit on every wait.

Nothing is retried here: the next round of the caller is the retry. A connection that timed out is closed by
redis-py, so a late reply can never be taken for the answer to another question.
"""

import socket
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.credentials import CredentialProvider, UsernamePasswordCredentialProvider
from redis.retry import Retry
from redis.sentinel import Sentinel, SentinelConnectionPool, SentinelManagedConnection

from rmqcluster.base.config.secrets import read_secret_file, verbatim
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.base.timed_http import connect_to_first, resolved
from rmqcluster.cluster.store.address import Address, Login, read_address
from rmqcluster.cluster.store.trouble import PasswordUnreadable

REPLY_SECONDS_MAX = 2.5
SENTINEL_SECONDS_MIN = 0.2


class FreshLogin(CredentialProvider):
    """Reads the password file at every new connection, so that a rotated password needs no restart.

    A file that only root may read was read at the start; after dropping privileges that password stays valid.
    """

    def __init__(self, login: Login) -> None:
        self._login = login

    def get_credentials(self) -> tuple[str, str]:
        # The user is always named: a bare AUTH fails on a server that has no password, and that only deserves
        # a warning. Redis older than 6 takes no user; redis-py then falls back to the password alone.
        user = self._login.user or "default"
        if self._login.password_file is None:
            return user, self._login.password.value if self._login.password else ""
        try:
            password, _ = read_secret_file(self._login.password_file)
        except ValueError as error:
            if self._login.password is not None:
                return user, self._login.password.value
            raise PasswordUnreadable(f"REDIS_PASS_FILE: {error}") from None
        return user, password


class _Connection(redis.Connection):
    """redis-py's own waits for the lookup of a name as long as the resolver likes."""

    def __init__(self, lookup_seconds: float, **options: Any) -> None:
        super().__init__(**options)  # type: ignore[no-untyped-call]
        self._lookup_seconds = lookup_seconds

    def _connect(self) -> socket.socket:
        try:
            addresses = resolved(self.host, self.port, self._lookup_seconds)
        except TimeoutError as error:  # redis-py would report a server that is slow
            raise OSError(str(error)) from error
        connected = connect_to_first(addresses, self.socket_connect_timeout or 0.0)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        connected.settimeout(self.socket_timeout)
        return connected


class _TlsConnection(redis.SSLConnection, _Connection):
    pass


class _MasterConnection(SentinelManagedConnection, _Connection):
    pass


class _MasterTlsConnection(SentinelManagedConnection, _TlsConnection):
    pass


class _MasterPool(SentinelConnectionPool):
    """Closes its connections to the Sentinels too, which redis-py's leaves open."""

    def disconnect(self, inuse_connections: bool = True) -> None:
        super().disconnect(inuse_connections)
        if inuse_connections:  # otherwise the pool goes on, with another master
            for sentinel in self.sentinel_manager.sentinels:
                sentinel.close()


class _PrivateTlsConnection(_Connection):
    """Trusts one file of CAs. redis-py's own would also load all of the system's, again for every connection."""

    def __init__(self, ca: Path, **options: Any) -> None:
        super().__init__(**options)
        self._context = _shared_context(ca)

    def _connect(self) -> socket.socket:
        with super()._connect() as connected:
            return self._context.current().wrap_socket(connected, server_hostname=self.host)


@cache
def _shared_context(ca: Path) -> ReloadingContext:
    return ReloadingContext(client_context, TlsSettings(ca=ca))


def _greet(connection: Any) -> None:
    """Log in; if that is refused, once more as the password's file has it: Redis may store its line end."""
    login = connection.credential_provider
    try:
        connection.on_connect()
    except redis.AuthenticationError:
        user, password = login.get_credentials() if isinstance(login, FreshLogin) else ("", "")
        if verbatim(password) == password:
            raise
        connection.disconnect()
        connection.credential_provider = UsernamePasswordCredentialProvider(user, verbatim(password))
        try:
            connection.connect()
        finally:
            connection.credential_provider = login


def reply_seconds(settings: Settings) -> float:
    """How long one reply may take: half a heartbeat, at most 2.5 s."""
    return min(settings.policy.heartbeat_seconds / 2, REPLY_SECONDS_MAX)


def connect(settings: Settings, name: str, seconds: float, *, retries_soon: bool = False) -> "redis.Redis":
    """A client that waits at most `seconds` for a connection and for each reply; nothing is sent yet.

    A name may take REPLY_SECONDS_MAX to resolve, as a command has one attempt; with `retries_soon`, as long as a reply.
    Raises ConfigurationError for a malformed URL.
    """
    address = read_address(settings.redis)
    limit = reply_seconds(settings)
    options = _options(address, name, seconds, limit)
    if retries_soon:
        options["lookup_seconds"] = limit
    if address.service is not None:
        return redis.Redis.from_pool(_sentinel_pool(address, options, limit))
    return _direct(address, options)


def answers_without_password(settings: Settings) -> bool | None:
    """Does Redis answer a client without a password? None if unknown."""
    address = read_address(settings.redis)
    if address.service is not None:
        return None
    limit = reply_seconds(settings)
    stranger = _direct(address, _options(replace(address, login=Login(), database=0), "", limit, limit))
    try:
        stranger.ping()
    except (redis.AuthenticationError, redis.ResponseError):
        return False
    except redis.RedisError:
        return None
    finally:
        stranger.close()
    return True


def _direct(address: Address, options: dict[str, Any]) -> "redis.Redis":
    host, port = address.places[0]
    kind: type[redis.Connection] = _TlsConnection if address.tls else _Connection
    if address.tls and address.only_ca is not None:
        kind, options = _PrivateTlsConnection, {**options, "ca": address.only_ca}
    return redis.Redis.from_pool(redis.ConnectionPool(connection_class=kind, host=host, port=port, **options))


def _options(address: Address, name: str, seconds: float, connect_seconds: float) -> dict[str, Any]:
    options: dict[str, Any] = {
        "db": address.database,
        "protocol": 2,  # the same on every version of Redis
        "socket_timeout": seconds,
        "socket_connect_timeout": connect_seconds,
        "lookup_seconds": REPLY_SECONDS_MAX,
        "decode_responses": True,
        "encoding_errors": "backslashreplace",  # invalid bytes must not fail a reading
        "client_name": name,
        "retry": Retry(NoBackoff(), 0),
        "health_check_interval": 0,
        **_without_library_name(),
    }
    if address.login:
        options |= {"credential_provider": FreshLogin(address.login), "redis_connect_func": _greet}
    if address.tls and address.only_ca is None:
        options |= {"ssl_cert_reqs": "required", "ssl_check_hostname": True, **address.tls_files}
    return options


def _without_library_name() -> dict[str, None]:
    """Each connection would also send the client library's name and version: two more round trips."""
    if hasattr(redis, "DriverInfo"):
        return {"driver_info": None}
    return {"lib_name": None, "lib_version": None}


def _sentinel_pool(address: Address, options: dict[str, Any], limit: float) -> SentinelConnectionPool:
    # If the first Sentinels are dead, the others are asked in turn; together they get the time of one reply.
    each = max(SENTINEL_SECONDS_MIN, limit / len(address.places))
    own = {**options, "db": 0, "socket_timeout": each, "socket_connect_timeout": each, "client_name": None}
    own.pop("credential_provider", None)
    if address.sentinel_login:
        own["credential_provider"] = FreshLogin(address.sentinel_login)
    own["lookup_seconds"] = max(each, options["lookup_seconds"] / len(address.places))
    sentinel: Any = Sentinel  # untyped in redis-py
    manager = sentinel([])
    manager.sentinels = [_direct(replace(address, places=(place,)), own) for place in address.places]
    kind = _MasterTlsConnection if address.tls else _MasterConnection
    pool: Any = _MasterPool
    found: SentinelConnectionPool = pool(address.service, manager, connection_class=kind, **options)
    return found
