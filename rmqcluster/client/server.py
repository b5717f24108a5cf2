"""`Server`, the address of a broker, and the functions that parse addresses and look them up.

An address may stand for several brokers: `dns+amqp://name` for all addresses of a DNS name, and `http://host` for the
members that the supervisor on that host lists.
"""

import http.client
import re
from dataclasses import dataclass, field, replace
from urllib.parse import parse_qsl, unquote, urlsplit

from rmqcluster.base.config.parse import has_cut_password, whole_number
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.timed_http import TimedConnection, ask, resolved
from rmqcluster.errors import ConfigurationError

PORTS = {"amqp": 5672, "amqps": 5671}
SUPERVISOR_PORT = 15680
ASK_SECONDS = 1.0  # the default timeout for a DNS lookup or a request to a supervisor
HEARTBEAT_SECONDS_MAX = 3600
ANSWER_BYTES_MAX = 1024 * 1024
LEAVING = ("drained", "stopping")  # the states of members whose broker may still run, but takes no clients
ALLOWED = (
    "amqp://user@host:port/vhost, amqps://…, dns+amqp://name or http://supervisor; special characters percent-encoded"
)
OPTIONS = "?heartbeat=SECONDS (1 to 3600) and &connection_timeout=MILLISECONDS (100 to 600000)"
# Matches the separators between addresses. They count only before a scheme, as a password may contain them.
_BETWEEN = re.compile(r"(?<![\s,;])[\s,;]+(?=[A-Za-z+]+://)")
# Matches an entry that is really several addresses, of which the later ones lack a scheme. Such an entry has a
# comma outside its password, or a line break.
_JOINED = re.compile(r"[\x00-\x1f]|@.*,|^[^:]*://[^:]*,|^[^@]*,[^@]*$")


@dataclass(frozen=True, slots=True)
class ConnectionTimeouts:
    """The timeouts for one attempt to connect, and for the connection that results."""

    silence_seconds: float = 2.5  # how long a publisher normally waits for a silent server
    heartbeat_seconds: int = 10
    connect_seconds: float = 10.0  # for the TCP handshake, TLS and the login together
    tcp_seconds: float = 2.5  # for the TCP handshake alone
    grace_seconds: float = 15.0  # how long a consumer or a bus waits, and a publisher that keeps leaving servers


DEFAULT_TIMEOUTS = ConnectionTimeouts()


@dataclass(frozen=True, slots=True)
class Server:
    """The address of a broker, and the account with which to log in there.

    - With `every`, it stands for all the addresses to which `host` resolves.
    - With a `supervisor_port`, it stands for all the members that the supervisor at `host` and that port lists.
    - `name` is the name to expect in the broker's TLS certificate, if that is not `host`.
    - `heartbeat_seconds` and `connect_seconds` override those of `Servers`, for this server only.
    """

    host: str
    port: int = PORTS["amqp"]
    user: str = "guest"
    password: str = field(default="guest", repr=False)
    vhost: str = "/"
    tls: bool = False
    every: bool = False
    supervisor_port: int = 0
    name: str = ""
    heartbeat_seconds: int | None = None
    connect_seconds: float | None = None

    def __post_init__(self) -> None:
        check_timeouts(self.heartbeat_seconds, connect_seconds=self.connect_seconds)

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'amqps' if self.tls else 'amqp'}://{self.user}@{host}:{self.port}"


def check_timeouts(heartbeat_seconds: int | None, **others: float | None) -> None:
    """Raise ConfigurationError for an invalid timeout. pika would refuse it only later, on the connection's thread."""
    if heartbeat_seconds is not None and not (
        isinstance(heartbeat_seconds, int) and 1 <= heartbeat_seconds <= HEARTBEAT_SECONDS_MAX
    ):
        raise ConfigurationError(f"heartbeat_seconds is {heartbeat_seconds!r}; give a whole number from 1 to 3600")
    for name, seconds in others.items():
        if seconds is not None and not (isinstance(seconds, int | float) and seconds > 0):
            raise ConfigurationError(f"{name} is {seconds!r}; give a number above 0")


def parse_servers(text: str, fallback: Server, setting: str) -> list[Server]:
    """Parse a list of addresses. `parse_server` says what each of them takes from `fallback`.

    Addresses are separated by commas, semicolons, spaces or line breaks, and a line that begins with # is a comment.
    Raises ConfigurationError, which names the `setting` and the position of the invalid address.
    """
    lines = (line for line in text.splitlines() if not line.lstrip().startswith("#"))
    urls = _BETWEEN.split("\n".join(lines).strip(" \t\n,;"))
    servers = []
    for number, url in enumerate(urls, 1):
        subject = f"{setting}: entry {number}" if len(urls) > 1 else f"{setting}: its value"
        if _JOINED.search(url):
            raise ConfigurationError(f"{subject} is not one address; begin each with its scheme, as in {ALLOWED}")
        servers.append(parse_server(url, fallback, subject))
    return servers


def parse_server(url: str, fallback: Server, what: str = "this") -> Server:
    """Parse one address.

    A user, password, virtual host or timeout that the URL leaves out is taken from `fallback`. The port never is: its
    default is the usual one for the scheme. In an `http://` address, the port is the supervisor's.

    Raises ConfigurationError, whose message calls the address `what`. The message quotes no part of the URL, because in
    a malformed one any part may be the password.
    """
    try:
        parts = urlsplit(url.strip())
        every = parts.scheme.startswith("dns+")
        scheme = parts.scheme.removeprefix("dns+")
        is_supervisor = parts.scheme == "http"
        if (scheme not in PORTS and not is_supervisor) or not parts.hostname or parts.fragment:
            raise ValueError
        if re.search(r"""[\s,;"']""", parts.hostname) or has_cut_password(url):
            raise ValueError
        port = parts.port
        fallback = _with_options(fallback, parts.query)
    except ValueError:
        options = f"; the only options are {OPTIONS}" if "?" in url else ""
        raise ConfigurationError(f"{what} is not the address of a server; give {ALLOWED}{options}") from None
    return replace(
        fallback,
        host=parts.hostname,
        port=PORTS["amqp"] if is_supervisor else port or PORTS[scheme],
        user=unquote(parts.username) if parts.username else fallback.user,
        password=unquote(parts.password) if parts.password else fallback.password,
        vhost=unquote(parts.path[1:]) if len(parts.path) > 1 else fallback.vhost,
        tls=scheme == "amqps",
        every=every,
        supervisor_port=(port or SUPERVISOR_PORT) if is_supervisor else 0,
    )


def _with_options(server: Server, query: str) -> Server:
    """Return `server` with the options of a URL's query applied. Raises ValueError for an invalid option.

    The names and units are those of RabbitMQ's URI query parameters.
    """
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name == "heartbeat":
            server = replace(server, heartbeat_seconds=whole_number(1, HEARTBEAT_SECONDS_MAX)(value))
        elif name == "connection_timeout":
            server = replace(server, connect_seconds=whole_number(100, 600_000)(value) / 1000)
        else:
            raise ValueError(name)
    return server


def look_up(server: Server, seconds: float = ASK_SECONDS) -> list[Server]:
    """Return the brokers that an address currently stands for. A plain address stands only for itself.

    The members that a supervisor lists are expected on port 5672, or on 5671 if they accept only TLS. Raises OSError if
    DNS or the supervisor gives no usable answer within `seconds`.
    """
    if server.supervisor_port:
        plain = replace(server, supervisor_port=0)
        encrypted = replace(plain, port=PORTS["amqps"], tls=True)
        return [replace(encrypted if tls else plain, host=host) for host, tls in _members(server, seconds).items()]
    if not server.every:
        return [server]
    hosts = sorted({address for address, _ in resolved(server.host, server.port, seconds)})
    return [replace(server, host=host, every=False, name=server.host) for host in hosts]


def _members(server: Server, seconds: float) -> dict[str, bool]:
    """Ask a supervisor for the members. Return each one's host, and whether it accepts only TLS.

    Members that it reports as not running, drained or stopping are left out, unless that would leave none.
    """
    try:
        connection = TimedConnection(server.host, server.supervisor_port, timeout=seconds)
        status, body = ask(connection, "GET", "/status", most_bytes=ANSWER_BYTES_MAX)
        if status == http.client.UNAUTHORIZED:
            raise OSError(f"{server.host}:{server.supervisor_port} asks for a login; list the members instead")
        rows = {str(row["node"]).partition("@")[2]: row for row in parse_json(body)["members"]}
    except (http.client.HTTPException, ValueError, LookupError, TypeError) as error:
        raise OSError(f"{server.host}:{server.supervisor_port} does not answer like a supervisor") from error
    if not rows:
        raise OSError(f"{server.host}:{server.supervisor_port} knows no member yet")
    serving_hosts = [
        host for host, row in rows.items() if row.get("running") is not False and row.get("state") not in LEAVING
    ]
    return {host: rows[host].get("tls") == "only" for host in serving_hosts or rows}
