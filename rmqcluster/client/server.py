"""The address of a broker, and what stands for several: a name in DNS, or a supervisor that is asked."""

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
ASK_SECONDS = 1.0
HEARTBEAT_SECONDS_MAX = 3600
ANSWER_BYTES_MAX = 1024 * 1024
LEAVING = ("drained", "stopping")  # states of members that run but take no clients
ALLOWED = (
    "amqp://user@host:port/vhost, amqps://…, dns+amqp://name or http://supervisor; special characters percent-encoded"
)
OPTIONS = "?heartbeat=SECONDS (1 to 3600) and &connection_timeout=MILLISECONDS (100 to 600000)"
# A separator counts only before the next scheme: a password may contain one.
_BETWEEN = re.compile(r"(?<![\s,;])[\s,;]+(?=[A-Za-z+]+://)")
# What is left of a list in which an address lacks its scheme: a comma outside of the password, or a line break.
_JOINED = re.compile(r"[\x00-\x1f]|@.*,|^[^:]*://[^:]*,|^[^@]*,[^@]*$")


@dataclass(frozen=True, slots=True)
class ConnectionTimeouts:
    """The limits of one attempt to connect, and of the connection that follows."""

    silence_seconds: float = 2.5  # until a publisher leaves early
    heartbeat_seconds: int = 10
    connect_seconds: float = 10.0  # TCP, TLS and login together
    tcp_seconds: float = 2.5
    grace_seconds: float = 15.0  # the silence that is tolerated unless a publisher leaves early


DEFAULT_TIMEOUTS = ConnectionTimeouts()


@dataclass(frozen=True, slots=True)
class Server:
    """One broker, and how to log in there."""

    host: str
    port: int = PORTS["amqp"]
    user: str = "guest"
    password: str = field(default="guest", repr=False)
    vhost: str = "/"
    tls: bool = False
    every: bool = False  # stands for all addresses of its name
    supervisor_port: int = 0  # stands for all members that the supervisor there lists
    name: str = ""  # that `host` is an address of, for its certificate
    heartbeat_seconds: int | None = None  # these two override what `Servers` has
    connect_seconds: float | None = None

    def __post_init__(self) -> None:
        check_timeouts(self.heartbeat_seconds, connect_seconds=self.connect_seconds)

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'amqps' if self.tls else 'amqp'}://{self.user}@{host}:{self.port}"


def check_timeouts(heartbeat_seconds: int | None, **others: float | None) -> None:
    """Raises ConfigurationError for what pika would only refuse on the connection's thread."""
    if heartbeat_seconds is not None and not (
        isinstance(heartbeat_seconds, int) and 1 <= heartbeat_seconds <= HEARTBEAT_SECONDS_MAX
    ):
        raise ConfigurationError(f"heartbeat_seconds is {heartbeat_seconds!r}; give a whole number from 1 to 3600")
    for name, seconds in others.items():
        if seconds is not None and not (isinstance(seconds, int | float) and seconds > 0):
            raise ConfigurationError(f"{name} is {seconds!r}; give a number above 0")


def parse_servers(text: str, fallback: Server, setting: str) -> list[Server]:
    """Addresses separated by commas, semicolons, spaces or line breaks; a line that begins with # is a comment.

    Raises ConfigurationError, which names the `setting` and the position of the address.
    """
    lines = (line for line in text.splitlines() if not line.lstrip().startswith("#"))
    urls = _BETWEEN.split("\n".join(lines).strip(" \t\n,;"))
    found = []
    for number, url in enumerate(urls, 1):
        what = f"{setting}: entry {number}" if len(urls) > 1 else f"{setting}: its value"
        if _JOINED.search(url):
            raise ConfigurationError(f"{what} is not one address; begin each with its scheme, as in {ALLOWED}")
        found.append(parse_server(url, fallback, what))
    return found


def parse_server(url: str, fallback: Server, what: str = "this") -> Server:
    """What the URL does not say is as in `fallback`.

    Raises ConfigurationError without any part of the URL: in a malformed one, any part may be the password.
    """
    try:
        parts = urlsplit(url.strip())
        every, scheme = parts.scheme.startswith("dns+"), parts.scheme.removeprefix("dns+")
        asks = parts.scheme == "http"
        if (scheme not in PORTS and not asks) or not parts.hostname or parts.fragment:
            raise ValueError
        if re.search(r"""[\s,;"']""", parts.hostname) or has_cut_password(url):
            raise ValueError
        port, fallback = parts.port, _with_options(fallback, parts.query)
    except ValueError:
        options = f"; the only options are {OPTIONS}" if "?" in url else ""
        raise ConfigurationError(f"{what} is not the address of a server; give {ALLOWED}{options}") from None
    return replace(
        fallback,
        host=parts.hostname,
        port=PORTS["amqp"] if asks else port or PORTS[scheme],
        user=unquote(parts.username) if parts.username else fallback.user,
        password=unquote(parts.password) if parts.password else fallback.password,
        vhost=unquote(parts.path[1:]) if len(parts.path) > 1 else fallback.vhost,
        tls=scheme == "amqps",
        every=every,
        supervisor_port=(port or SUPERVISOR_PORT) if asks else 0,
    )


def _with_options(server: Server, query: str) -> Server:
    """Names and units are those of RabbitMQ's URI query parameters. Raises ValueError."""
    for name, value in parse_qsl(query, keep_blank_values=True):
        if name == "heartbeat":
            server = replace(server, heartbeat_seconds=whole_number(1, HEARTBEAT_SECONDS_MAX)(value))
        elif name == "connection_timeout":
            server = replace(server, connect_seconds=whole_number(100, 600_000)(value) / 1000)
        else:
            raise ValueError(name)
    return server


def look_up(server: Server, seconds: float = ASK_SECONDS) -> list[Server]:
    """The brokers that it stands for now, itself when it is one. Raises OSError when nobody says."""
    if server.supervisor_port:
        plain = replace(server, supervisor_port=0)
        encrypted = replace(plain, port=PORTS["amqps"], tls=True)
        return [replace(encrypted if tls else plain, host=host) for host, tls in _members(server, seconds).items()]
    if not server.every:
        return [server]
    hosts = sorted({address for address, _ in resolved(server.host, server.port, seconds)})
    return [replace(server, host=host, every=False, name=server.host) for host in hosts]


def _members(server: Server, seconds: float) -> dict[str, bool]:
    """Hosts of the members that take clients, or of all when none is known to; and whether each has only TLS."""
    try:
        connection = TimedConnection(server.host, server.supervisor_port, timeout=seconds)
        _, text = ask(connection, "GET", "/status", most_bytes=ANSWER_BYTES_MAX)
        rows = {str(row["node"]).partition("@")[2]: row for row in parse_json(text)["members"]}
    except (http.client.HTTPException, ValueError, LookupError, TypeError) as error:
        raise OSError(f"{server.host}:{server.supervisor_port} does not answer like a supervisor") from error
    if not rows:
        raise OSError(f"{server.host}:{server.supervisor_port} knows no member yet")
    taking = [host for host, row in rows.items() if row.get("running") is not False and row.get("state") not in LEAVING]
    return {host: rows[host].get("tls") == "only" for host in taking or rows}
