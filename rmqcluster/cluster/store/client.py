"""Creates redis-py clients with our credentials, TLS and Sentinel settings, and with a timeout on every wait.

No command is retried here, because the caller's next round is the retry. redis-py closes a connection that timed out,
so a late reply can never be mistaken for the reply to another command.
"""

import socket
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.credentials import CredentialProvider, UsernamePasswordCredentialProvider
from redis.retry import Retry
from redis.sentinel import Sentinel, SentinelConnectionPool, SentinelManagedConnection

from rmqcluster.base.config.secrets import marked_secret, read_secret_file
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.base.timed_http import connect_to_first, resolved
from rmqcluster.cluster.store.address import Address, Login, read_address
from rmqcluster.cluster.store.trouble import PasswordUnreadable

REPLY_SECONDS_MAX = 2.5
SENTINEL_SECONDS_MIN = 0.2


class FreshLogin(CredentialProvider):
    """Credentials that are read from the password file for every new connection, so a rotation needs no restart.

    If the file cannot be read, the password from startup is used. That is the normal case for a file that only root may
    read, once the process has dropped its privileges. If there is no such password, PasswordUnreadable is raised.
    """

    def __init__(self, login: Login) -> None:
        self._login = login

    def get_credentials(self) -> tuple[str, str]:
        # Always name the user: a bare AUTH fails on a server without a password, which only deserves a warning.
        # Redis before version 6 accepts no user, and redis-py then falls back to the password alone.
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

    def log_in(self, connection: Any) -> None:
        """Log in on a new connection. If that is refused, try the password with the marks of its file.

        Stored format: a stack's directory may still have the `redis-start.sh` of 0.18.2 or before, since `init` keeps
        the files that are there. That script gives Redis a byte order mark or carriage return too.
        """
        try:
            connection.on_connect()
        except redis.AuthenticationError:
            marked = marked_secret(self._login.password_file)
            if marked is None or connection.credential_provider is not self:
                raise
            connection.disconnect()
            connection.credential_provider = UsernamePasswordCredentialProvider(self._login.user or "default", marked)
            try:
                connection.connect()
            finally:
                connection.credential_provider = self


class _Connection(redis.Connection):
    """A connection whose DNS lookup has a timeout. redis-py's own would wait as long as the resolver takes."""

    def __init__(self, lookup_seconds: float, find_host: Callable[[], str] | None = None, **options: Any) -> None:
        super().__init__(**options)  # type: ignore[no-untyped-call]
        self._lookup_seconds = lookup_seconds
        self._find_host = find_host

    def _connect(self) -> socket.socket:
        if self._find_host:
            self.host = self._find_host()
        try:
            addresses = resolved(self.host, self.port, self._lookup_seconds)
        except TimeoutError as error:  # redis-py would blame a TimeoutError on a slow server
            raise OSError(str(error)) from error
        tcp_socket = connect_to_first(addresses, self.socket_connect_timeout or 0.0)
        tcp_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        tcp_socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        tcp_socket.settimeout(self.socket_timeout)
        return tcp_socket


class _TlsConnection(redis.SSLConnection, _Connection):
    pass


class _MasterConnection(SentinelManagedConnection, _Connection):
    pass


class _MasterTlsConnection(SentinelManagedConnection, _TlsConnection):
    pass


class _MasterPool(SentinelConnectionPool):
    """A Sentinel pool that also closes its connections to the Sentinels, which redis-py's own leaves open."""

    def disconnect(self, inuse_connections: bool = True) -> None:
        super().disconnect(inuse_connections)
        if inuse_connections:  # otherwise the pool only switches masters, and still needs the Sentinels
            for sentinel in self.sentinel_manager.sentinels:
                sentinel.close()


class _PrivateTlsConnection(_Connection):
    """A TLS connection that trusts only the CAs in one file.

    redis-py's own would also load all of the system's CAs, and do so again for every connection.
    """

    def __init__(self, ca: Path, **options: Any) -> None:
        super().__init__(**options)
        self._context = _shared_context(ca)

    def _connect(self) -> socket.socket:
        with super()._connect() as tcp_socket:
            return self._context.current().wrap_socket(tcp_socket, server_hostname=self.host)


@cache
def _shared_context(ca: Path) -> ReloadingContext:
    return ReloadingContext(client_context, TlsSettings(ca=ca))


def reply_seconds(settings: Settings) -> float:
    """Return the timeout for one reply of Redis: half the heartbeat interval, and at most 2.5 s."""
    return min(settings.policy.heartbeat_seconds / 2, REPLY_SECONDS_MAX)


def connect(settings: Settings, name: str, seconds: float, *, retries_soon: bool = False) -> "redis.Redis":
    """Return a client called `name` that waits at most `seconds` for each reply. It connects on first use.

    Connecting may take `reply_seconds`. The DNS lookup may take REPLY_SECONDS_MAX, because a command has only one
    attempt. A caller that `retries_soon` gets `reply_seconds` for the lookup too. Raises ConfigurationError for a
    malformed URL.
    """
    address = read_address(settings.redis)
    connect_seconds = reply_seconds(settings)
    options = _options(address, name, seconds, connect_seconds)
    if retries_soon:
        options["lookup_seconds"] = connect_seconds
    if address.service is not None:
        return redis.Redis.from_pool(_sentinel_pool(address, options, connect_seconds))
    return _direct_client(address, options)


def answers_without_password(settings: Settings) -> bool | None:
    """Tell whether Redis answers a client that gives no password. Returns None if unknown, as with Sentinel."""
    address = read_address(settings.redis)
    if address.service is not None:
        return None
    seconds = reply_seconds(settings)
    anonymous_client = _direct_client(
        address, _options(replace(address, login=Login(), database=0), "", seconds, seconds)
    )
    try:
        anonymous_client.ping()
    except (redis.AuthenticationError, redis.ResponseError):
        return False
    except redis.RedisError:
        return None
    finally:
        anonymous_client.close()
    return True


def _direct_client(address: Address, options: dict[str, Any]) -> "redis.Redis":
    """Return a client for the first server of `address`, without asking any Sentinel."""
    host, port = address.places[0]
    connection_class: type[redis.Connection] = _TlsConnection if address.tls else _Connection
    if address.tls and address.only_ca is not None:
        connection_class = _PrivateTlsConnection
        options = {**options, "ca": address.only_ca}
    return redis.Redis.from_pool(
        redis.ConnectionPool(connection_class=connection_class, host=host, port=port, **options)
    )


def _options(address: Address, name: str, seconds: float, connect_seconds: float) -> dict[str, Any]:
    """Return the keyword arguments for redis-py's connections. `seconds` is the timeout of one reply."""
    options: dict[str, Any] = {
        "db": address.database,
        "protocol": 2,  # RESP2 behaves the same on every version of Redis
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
    if address.find_host:
        options["find_host"] = address.find_host
    if address.login:
        login = FreshLogin(address.login)
        options |= {"credential_provider": login, "redis_connect_func": login.log_in}
    if address.tls and address.only_ca is None:
        options |= {"ssl_cert_reqs": "required", "ssl_check_hostname": True, **address.tls_files}
    return options


def _without_library_name() -> dict[str, None]:
    """Return the options that keep redis-py from sending its name and version, which costs two round trips."""
    if hasattr(redis, "DriverInfo"):
        return {"driver_info": None}
    return {"lib_name": None, "lib_version": None}


def _sentinel_pool(address: Address, options: dict[str, Any], total_seconds: float) -> SentinelConnectionPool:
    """Return a pool that asks the Sentinels for the current master, and connects to it."""
    # The Sentinels are asked in turn until one answers, so they have to share the time of one reply.
    seconds_each = max(SENTINEL_SECONDS_MIN, total_seconds / len(address.places))
    sentinel_options = {
        **options,
        "db": 0,
        "socket_timeout": seconds_each,
        "socket_connect_timeout": seconds_each,
        "client_name": None,
    }
    sentinel_options.pop("credential_provider", None)
    if address.sentinel_login:
        sentinel_options["credential_provider"] = FreshLogin(address.sentinel_login)
    sentinel_options["lookup_seconds"] = max(seconds_each, options["lookup_seconds"] / len(address.places))
    sentinel_class: Any = Sentinel  # untyped in redis-py
    manager = sentinel_class([])
    manager.sentinels = [
        _direct_client(replace(address, places=(place,)), sentinel_options) for place in address.places
    ]
    connection_class = _MasterTlsConnection if address.tls else _MasterConnection
    pool_class: Any = _MasterPool
    pool: SentinelConnectionPool = pool_class(address.service, manager, connection_class=connection_class, **options)
    return pool
