"""Which brokers a client may use, and which one it tries next."""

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
from rmqcluster.base.config.secrets import spellings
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
TCP_SHARE = 0.4  # of `silence_seconds`, for the one round trip of a TCP handshake
SKIPPED_SECONDS_MAX = 30.0  # after 1, 2, 4, … s
NEW_PASSWORD_SECONDS = 300.0  # brokers learn a new password first, and its file may follow minutes later


def configured(
    environ: Mapping[str, str] = os.environ, dotenv: Path | None = DOTENV, account: tuple[str, str] | None = None
) -> "Servers":
    """The servers that the environment, or `.env`, names. Raises ConfigurationError with all that is wrong.

    `account` is a user name and password to use if the settings name no account.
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
    """As `configured`; the bus may be on other servers than the application's own."""
    reader = Reader(environ, dotenv, lenient=False)
    exchange, interval_seconds = reader.value(table.BUS_EXCHANGE), reader.value(table.BUS_INTERVAL)
    setting = table.BUS_URL if reader.optional(table.BUS_URL) else table.SERVERS
    return BusSettings(_servers(reader, setting, account), exchange, interval_seconds)


def _servers(reader: Reader, setting: table.Setting[str], account: tuple[str, str] | None) -> "Servers":
    addresses = reader.value(setting)
    if not reader.given(setting) and reader.values.get(table.TLS.name) == TlsMode.ONLY:
        addresses = addresses.replace("amqp://", "amqps://")
    own = reader.value(table.CLIENT_USER), _password(reader)
    user, secret = own if account is None or reader.given(table.CLIENT_USER) else account
    fallback = Server("", user=user, password=secret, vhost=reader.value(table.VHOST))
    silence_seconds = reader.optional(table.SILENCE)
    tls = _tls(reader)
    heartbeat, connect = reader.value(table.CLIENT_HEARTBEAT), reader.value(table.CLIENT_CONNECT)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    if reader.skipped:
        log.warning("%s; only the environment is used", reader.skipped)
    found = parse_servers(addresses, fallback, setting.name)
    return Servers(
        found, silence_seconds=silence_seconds, heartbeat_seconds=heartbeat, connect_seconds=connect, tls=tls
    )


def _password(reader: Reader) -> str:
    password, file = reader.secret(table.CLIENT_PASSWORD), reader.file_of(table.CLIENT_PASSWORD)
    if password is None:
        return "guest"
    return FilePassword.of(password.value, file.absolute()) if file else password.value


def _tls(reader: Reader) -> ReloadingContext | None:
    """None: as the system trusts. Names of hosts and their certificates are always checked."""
    authority, certificate, key = (reader.optional(one) for one in (table.TLS_CA, table.TLS_CERT, table.TLS_KEY))
    if authority is certificate is key is None:
        return None
    context = ReloadingContext(client_context, TlsSettings(ca=authority, cert=certificate, key=key))
    try:
        context.current()
        return context
    except OSError as error:  # SSLError is one
        reader.refuse(f"RMQCLUSTER_TLS_CA, _CERT or _KEY cannot be used: {error}")
        return None


@dataclass(slots=True)
class _Record:
    failures: int = 0
    skipped_until: float = 0.0


class Servers:
    """A list that may change while clients use it. All methods may be called from any thread.

    A client pings its server every second. A publisher leaves a silent server after 2.5 s, and a consumer or a bus
    after 15 s; `silence_seconds` replaces both limits. A broker drops a client that is silent for two to three times
    `heartbeat_seconds`. Connecting may take as long as a publisher's limit while there are other servers to try, and
    `connect_seconds` after that.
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
        check_timeouts(heartbeat_seconds, silence_seconds=silence_seconds, connect_seconds=connect_seconds)
        self.heartbeat_seconds, self.connect_seconds = heartbeat_seconds, connect_seconds
        self._silence_seconds = silence_seconds
        self._tls = tls
        self._lock, self._monotonic = Lock(), monotonic
        self._servers: tuple[Server, ...] = ()
        self._records: dict[Server, _Record] = {}
        self._found: dict[Server, list[Server]] = {}  # what was looked up last
        self._password: str | None = None  # the last one that worked
        self._refused_at: float | None = None  # since when it does not
        self.set(servers)
        on_fork(self._replace_lock)

    @property
    def silence_seconds(self) -> float:
        """How long a publisher waits for a silent server. Setting it also sets the limit of all other clients."""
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
        self._lock = Lock()

    def but(self, servers: Iterable[Server]) -> "Servers":
        """Return a new list of `servers`, with the timeouts and TLS context of this one."""
        return Servers(
            servers,
            silence_seconds=self._silence_seconds,
            heartbeat_seconds=self.heartbeat_seconds,
            connect_seconds=self.connect_seconds,
            tls=self._tls,
        )

    def with_heartbeat(self, seconds: int) -> "Servers":
        """A copy with this heartbeat timeout, whatever settings and addresses say."""
        return self.but(replace(one, heartbeat_seconds=seconds) for one in self.listed)

    def timeouts(self, server: Server) -> ConnectionTimeouts:
        """For the next attempt: short while another server may do better, and long once all others have failed."""
        with self._lock:
            has_choice = any(not self._record(one).failures for one in self.found - {server})
        silence, heartbeat = self.silence_seconds, server.heartbeat_seconds or self.heartbeat_seconds
        connect = server.connect_seconds or self.connect_seconds
        grace = self._silence_seconds or DEFAULT_TIMEOUTS.grace_seconds
        if has_choice:
            tcp = min(connect, TCP_SHARE * silence)
            return ConnectionTimeouts(silence, heartbeat, min(connect, silence), tcp, grace)
        return ConnectionTimeouts(silence, heartbeat, connect, min(connect, silence), grace)

    def set(self, servers: Iterable[Server]) -> None:
        """Use these from now on. A connection to another one stays until it ends."""
        given = tuple(dict.fromkeys(servers))
        if not given:
            raise ConfigurationError("no server is given; name at least one")
        with self._lock:
            self._servers = given

    def add(self, server: Server) -> None:
        with self._lock:
            self._servers = tuple(dict.fromkeys((*self._servers, server)))

    def remove(self, server: Server) -> None:
        """Raises ConfigurationError for the last one."""
        self.set(one for one in self.listed if one != server)

    @property
    def listed(self) -> tuple[Server, ...]:
        return self._servers

    @property
    def found(self) -> frozenset[Server]:
        """The brokers that the list stood for when it was last looked up."""
        return frozenset(one for server in self._servers for one in self._found.get(server, ()))

    def choose(self) -> tuple[Server, float]:
        """Return the server to try next, and the seconds to wait first.

        It is a random one that is not being skipped, or else the one whose skipping ends first. This resolves names and
        asks supervisors, so it may block for as long as the resolver does.
        """
        found = [one for server in self._servers for one in self._look_up(server)]
        with self._lock:
            now = self._monotonic()
            ready = [one for one in found if self._record(one).skipped_until <= now]
            if ready:
                has_spellings = len(set(found)) > len({replace(one, password="") for one in found})
                proven = [one for one in ready if has_spellings and one.password == self._password]
                return random.choice(proven or ready), 0.0
            soonest = min(found, key=lambda one: (self._record(one).skipped_until, random.random()))
            return soonest, min(1.0, self._record(soonest).skipped_until - now)

    def _look_up(self, server: Server) -> list[Server]:
        """When nobody says: what was found last, or whatever listens under that name."""
        seconds = ASK_SECONDS if server in self._found else min(self.silence_seconds, self.connect_seconds)
        try:
            found = self._found[server] = _with_each_spelling(look_up(server, seconds), server.password)
        except (OSError, UnicodeError):  # the latter: a malformed name
            if server not in self._found:
                return _with_each_spelling([replace(server, every=False, supervisor_port=0)], server.password)
            found = self._found[server] = _with_each_spelling(self._found[server], server.password)
        return found

    def failed(self, server: Server) -> bool:
        """Record a failure, so the server is skipped for 1, 2, 4 … 30 s. Returns True for the first in a row."""
        with self._lock:
            record = self._record(server)
            record.skipped_until = self._monotonic() + min(2.0 ** min(record.failures, 10), SKIPPED_SECONDS_MAX)
            record.failures += 1
            return record.failures == 1

    def worked(self, server: Server) -> None:
        with self._lock:
            self._records.pop(server, None)
            self._password, self._refused_at = server.password, None

    def _awaits_password(self) -> bool:
        """For a refused login: has it worked before, and may its file still bring the new password?"""
        if self._password is None or not any(isinstance(one.password, FilePassword) for one in self._servers):
            return False
        now, since = self._monotonic(), self._refused_at
        if since is None:
            since = self._refused_at = now
            log.warning("the password is no longer accepted; waiting for a new one in RMQCLUSTER_PASSWORD_FILE")
        return now - since < NEW_PASSWORD_SECONDS

    def _record(self, server: Server) -> _Record:
        return self._records.setdefault(server, _Record())


def _with_each_spelling(servers: Iterable[Server], password: str) -> list[Server]:
    """A broker may store the password with the line end of its file: a login is refused only once both have failed."""
    each = spellings(password.current() if isinstance(password, FilePassword) else password)
    return list(dict.fromkeys(replace(one, password=spelling) for one in servers for spelling in each))


class FailedLogins:
    """One refusal proves nothing: a broker that has not joined the cluster yet knows no account."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._failed: set[Server] = set()
        self._refusal: Refused | None = None
        self._is_of_login = False

    def add(self, server: Server, error: BaseException) -> Refused | None:
        """The refusal, once one server has refused and all were tried in vain."""
        found = self._servers.found
        self._failed = (self._failed | {server}) & found
        if words := why_refused(error):
            self._refusal, self._is_of_login = Refused(f"{server}: {words}"), words == LOGIN
        if self._failed != found or (self._is_of_login and self._servers._awaits_password()):
            return None
        return self._refusal
