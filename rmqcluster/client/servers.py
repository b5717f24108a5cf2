"""`Servers`, which lists the brokers that a client may use and chooses the next one, and the settings that fill it."""

import logging
import os
import random
import ssl
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Lock

from rmqcluster.base.config import table
from rmqcluster.base.config.secrets import marks_warning
from rmqcluster.base.config.settings import TlsMode, TlsSettings
from rmqcluster.base.config.sources import Reader
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.client.errors import Refused
from rmqcluster.client.lifecycle import on_fork
from rmqcluster.client.password_file import FilePassword
from rmqcluster.client.pika_errors import LOGIN, why_refused
from rmqcluster.client.server import (
    ASK_SECONDS,
    DEFAULT_TIMEOUTS,
    ConnectionTimeouts,
    Server,
    check_timeouts,
    look_up,
    parse_servers,
)
from rmqcluster.errors import ConfigurationError

log = logging.getLogger("rmqcluster.client")

DOTENV = Path(".env")
SILENCE_SECONDS = DEFAULT_TIMEOUTS.silence_seconds
TCP_SHARE = 0.4  # the share of `silence_seconds` that the single round trip of a TCP handshake may take
SKIPPED_SECONDS_MAX = 30.0  # A failing server is skipped for 1, 2, 4 … seconds, up to this limit.
# How long to wait for a rotated password. The brokers learn it first, and its file may follow minutes later.
NEW_PASSWORD_SECONDS = 300.0


def configured(
    environ: Mapping[str, str] = os.environ, dotenv: Path | None = DOTENV, account: tuple[str, str] | None = None
) -> "Servers":
    """Return the `Servers` that the settings in the environment, or in `.env`, describe.

    `account` is a user name and password to use if the settings name no account. Raises ConfigurationError, which lists
    the invalid settings.
    """
    reader = Reader(environ, dotenv, lenient=False)
    return _servers(reader, table.SERVERS, account)


@dataclass(frozen=True, slots=True)
class BusSettings:
    """The servers and the exchange of a bus, and how often each instance announces itself."""

    servers: "Servers"
    exchange: str = "system.fanout"
    interval_seconds: float = 5.0


def configured_bus(
    environ: Mapping[str, str] = os.environ, dotenv: Path | None = DOTENV, account: tuple[str, str] | None = None
) -> BusSettings:
    """Return the `BusSettings` that the settings in the environment, or in `.env`, describe.

    The arguments and errors are those of `configured`. If `RMQCLUSTER_BUS_URL` is set, the bus uses those servers
    instead of the application's own.
    """
    reader = Reader(environ, dotenv, lenient=False)
    exchange = reader.value(table.BUS_EXCHANGE)
    interval_seconds = reader.value(table.BUS_INTERVAL)
    setting = table.BUS_URL if reader.optional(table.BUS_URL) else table.SERVERS
    return BusSettings(_servers(reader, setting, account), exchange, interval_seconds)


def _servers(reader: Reader, setting: table.Setting[str], account: tuple[str, str] | None) -> "Servers":
    """Build `Servers` from the addresses in `setting` and the other client settings. Raises ConfigurationError."""
    addresses = reader.value(setting)
    if not reader.given(setting) and reader.values.get(table.TLS.name) == TlsMode.ONLY:
        addresses = addresses.replace("amqp://", "amqps://")
    configured_account = reader.value(table.CLIENT_USER), _password(reader)
    user, password = configured_account if account is None or reader.given(table.CLIENT_USER) else account
    fallback = Server("", user=user, password=password, vhost=reader.value(table.VHOST))
    silence_seconds = reader.optional(table.SILENCE)
    tls = _tls(reader)
    heartbeat = reader.value(table.CLIENT_HEARTBEAT)
    connect = reader.value(table.CLIENT_CONNECT)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    if reader.skipped:
        log.warning("%s; only the environment is used", reader.skipped)
    servers = parse_servers(addresses, fallback, setting.name)
    return Servers(
        servers, silence_seconds=silence_seconds, heartbeat_seconds=heartbeat, connect_seconds=connect, tls=tls
    )


def _password(reader: Reader) -> str:
    """Return the configured password, or "guest" if there is none. One from a file is returned as a `FilePassword`."""
    password = reader.secret(table.CLIENT_PASSWORD)
    file = reader.file_of(table.CLIENT_PASSWORD)
    if password is None:
        return "guest"
    if warning := marks_warning(file):
        log.warning("%s", warning)
    return FilePassword.of(password.value, file.absolute()) if file else password.value


def _tls(reader: Reader) -> ReloadingContext | None:
    """Return the TLS context that the settings describe, or None to use the system's trusted authorities.

    Certificates and host names are verified in either case. A file that cannot be used is reported to `reader`.
    """
    authority, certificate, key = (
        reader.optional(setting) for setting in (table.TLS_CA, table.TLS_CERT, table.TLS_KEY)
    )
    if authority is certificate is key is None:
        return None
    context = ReloadingContext(client_context, TlsSettings(ca=authority, cert=certificate, key=key))
    try:
        context.current()
        return context
    except OSError as error:  # This includes SSLError.
        reader.refuse(f"RMQCLUSTER_TLS_CA, _CERT or _KEY cannot be used: {error}")
        return None


@dataclass(slots=True)
class _Record:
    """How often a server has failed in a row, and until when it is skipped."""

    failures: int = 0
    skipped_until: float = 0.0


class Servers:
    """The brokers that a client may connect to, and the timeouts for its connections.

    The list may change while clients use it. All methods may be called from any thread.
    """

    def __init__(
        self,
        servers: Iterable[Server],
        *,
        silence_seconds: float | None = None,
        heartbeat_seconds: int = DEFAULT_TIMEOUTS.heartbeat_seconds,
        connect_seconds: float = DEFAULT_TIMEOUTS.connect_seconds,
        tls: ssl.SSLContext | ReloadingContext | None = None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the list. Raises ConfigurationError if it is empty, or if a timeout is invalid.

        - `silence_seconds` is how long a client waits for a silent server, which it pings every second. By default, a
          publisher waits 2.5 s, and a consumer or a bus 15 s.
        - `heartbeat_seconds` is AMQP's heartbeat timeout. A broker drops a client that is silent for two to three times
          as long.
        - `connect_seconds` limits an attempt to connect once all other servers have failed. Until then, an attempt may
          take only as long as a publisher waits for a silent server.
        - `tls` is the context for servers that use TLS. By default, the system's authorities are trusted.
        - `monotonic` is the clock, which tests can replace.
        """
        check_timeouts(heartbeat_seconds, silence_seconds=silence_seconds, connect_seconds=connect_seconds)
        self.heartbeat_seconds = heartbeat_seconds
        self.connect_seconds = connect_seconds
        self._silence_seconds = silence_seconds
        self._tls = tls
        self._lock = Lock()
        self._monotonic = monotonic
        self._servers: tuple[Server, ...] = ()
        self._records: dict[Server, _Record] = {}
        self._found: dict[Server, list[Server]] = {}  # the brokers that each entry stood for at its last lookup
        self._has_logged_in = False
        self._refused_at: float | None = None  # since when that password has been refused
        self.set(servers)
        on_fork(self._replace_lock)

    @property
    def silence_seconds(self) -> float:
        """How long a publisher waits for a silent server. Once it is set, consumers and buses wait equally long."""
        return self._silence_seconds or SILENCE_SECONDS

    @silence_seconds.setter
    def silence_seconds(self, seconds: float) -> None:
        self._silence_seconds = seconds

    @property
    def tls(self) -> ssl.SSLContext | None:
        """The TLS context for the next connection. One from `configured` reloads its files when they change."""
        return self._tls.current() if isinstance(self._tls, ReloadingContext) else self._tls

    @tls.setter
    def tls(self, context: ssl.SSLContext | None) -> None:
        self._tls = context

    def _replace_lock(self) -> None:
        """Give a forked child a new lock, because another thread may have held the old one during the fork."""
        self._lock = Lock()

    def with_servers(self, servers: Iterable[Server]) -> "Servers":
        """Return a new `Servers` that lists only `servers`, with the timeouts and TLS context of this one."""
        return Servers(
            servers,
            silence_seconds=self._silence_seconds,
            heartbeat_seconds=self.heartbeat_seconds,
            connect_seconds=self.connect_seconds,
            tls=self._tls,
        )

    def with_heartbeat(self, seconds: int) -> "Servers":
        """Return a copy with this heartbeat timeout for all servers, whatever the settings and addresses say."""
        return self.with_servers(replace(server, heartbeat_seconds=seconds) for server in self.listed)

    def timeouts(self, server: Server) -> ConnectionTimeouts:
        """Return the timeouts for the next attempt to connect to `server`.

        They are short while another server may do better, and long once all others have failed.
        """
        with self._lock:
            has_alternative = any(not self._record(other).failures for other in self.found - {server})
        silence = self.silence_seconds
        heartbeat = server.heartbeat_seconds or self.heartbeat_seconds
        connect = server.connect_seconds or self.connect_seconds
        grace = self._silence_seconds or DEFAULT_TIMEOUTS.grace_seconds
        if has_alternative:
            tcp = min(connect, TCP_SHARE * silence)
            return ConnectionTimeouts(silence, heartbeat, min(connect, silence), tcp, grace)
        return ConnectionTimeouts(silence, heartbeat, connect, min(connect, silence), grace)

    def set(self, servers: Iterable[Server]) -> None:
        """Replace the list with `servers`. An open connection to a server that is no longer listed is kept.

        Raises ConfigurationError if `servers` is empty.
        """
        unique_servers = tuple(dict.fromkeys(servers))
        if not unique_servers:
            raise ConfigurationError("no server is given; name at least one")
        with self._lock:
            self._servers = unique_servers

    def add(self, server: Server) -> None:
        """Add a server to the list, unless it is already there."""
        with self._lock:
            self._servers = tuple(dict.fromkeys((*self._servers, server)))

    def remove(self, server: Server) -> None:
        """Remove a server from the list. Raises ConfigurationError if no server would remain."""
        with self._lock:
            remaining = tuple(other for other in self._servers if other != server)
            if not remaining:
                raise ConfigurationError("no server is given; name at least one")
            self._servers = remaining

    @property
    def listed(self) -> tuple[Server, ...]:
        """The servers as they were given, without looking up DNS names or asking supervisors."""
        return self._servers

    @property
    def found(self) -> frozenset[Server]:
        """The individual brokers that the listed servers stood for when they were last looked up successfully."""
        return frozenset(broker for server in self._servers for broker in self._found.get(server, ()))

    def choose(self) -> tuple[Server, float]:
        """Return the server to try next, and the seconds to wait before trying it.

        The server is a random one of those that are not being skipped after a failure. If all are, it is the one that
        is due first, and the wait is at most a second. This resolves names and asks supervisors, so it may block.
        """
        brokers = [broker for server in self._servers for broker in self._look_up(server)]
        with self._lock:
            now = self._monotonic()
            ready = [broker for broker in brokers if self._record(broker).skipped_until <= now]
            if ready:
                return random.choice(ready), 0.0
            soonest = min(brokers, key=lambda broker: (self._record(broker).skipped_until, random.random()))
            return soonest, min(1.0, self._record(soonest).skipped_until - now)

    def _look_up(self, server: Server) -> list[Server]:
        """Return the brokers that one entry of the list stands for, with its current password.

        If the lookup fails, use its previous result. If there is none, treat the entry's host as a single broker.
        """
        seconds = ASK_SECONDS if server in self._found else min(self.silence_seconds, self.connect_seconds)
        try:
            brokers = self._found[server] = _with_password(look_up(server, seconds), server.password)
        except (OSError, UnicodeError):  # A malformed name raises UnicodeError.
            if server not in self._found:
                return _with_password([replace(server, every=False, supervisor_port=0)], server.password)
            brokers = self._found[server] = _with_password(self._found[server], server.password)
        return brokers

    def failed(self, server: Server) -> bool:
        """Record a failed connection, so that `choose` prefers other servers for the next 1, 2, 4 … 30 s.

        Returns True if this is the server's first failure since it last worked.
        """
        with self._lock:
            record = self._record(server)
            record.skipped_until = self._monotonic() + min(2.0 ** min(record.failures, 10), SKIPPED_SECONDS_MAX)
            record.failures += 1
            return record.failures == 1

    def worked(self, server: Server) -> None:
        """Record a successful login, so that the server's earlier failures are forgotten."""
        with self._lock:
            self._records.pop(server, None)
            self._has_logged_in = True
            self._refused_at = None

    def _awaits_password(self) -> bool:
        """Tell whether to keep trying after a refused login, because the password's file may soon have a new one.

        That applies only if a login has worked before, and for `NEW_PASSWORD_SECONDS` from the first refusal.
        """
        if not self._has_logged_in or not any(isinstance(server.password, FilePassword) for server in self._servers):
            return False
        now = self._monotonic()
        refused_at = self._refused_at
        if refused_at is None:
            refused_at = self._refused_at = now
            log.warning("the password is no longer accepted; waiting for a new one in RMQCLUSTER_PASSWORD_FILE")
        return now - refused_at < NEW_PASSWORD_SECONDS

    def _record(self, server: Server) -> _Record:
        return self._records.setdefault(server, _Record())


def _with_password(servers: Iterable[Server], password: str) -> list[Server]:
    """Return a copy of each server with this password, or with its successor if its file has a new one."""
    current = password.current() if isinstance(password, FilePassword) else password
    return list(dict.fromkeys(replace(server, password=current) for server in servers))


class FailedLogins:
    """Collects a client's failed attempts to connect, and decides when its login counts as refused.

    One refusal proves nothing, because a broker that has not joined the cluster yet knows no account.
    """

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._failed: set[Server] = set()
        self._refusal: Refused | None = None
        self._is_login_refused = False  # whether the name and password were refused, rather than the virtual host

    def add(self, server: Server, error: BaseException) -> Refused | None:
        """Record a failed attempt. Return the refusal once all servers have failed and at least one has refused.

        Returns None until then, and also while a new password may still arrive in its file.
        """
        brokers = self._servers.found
        self._failed = (self._failed | {server}) & brokers
        if reason := why_refused(error):
            self._refusal = Refused(f"{server}: {reason}")
            self._is_login_refused = reason == LOGIN
        if self._failed != brokers or (self._is_login_refused and self._servers._awaits_password()):
            return None
        return self._refusal
