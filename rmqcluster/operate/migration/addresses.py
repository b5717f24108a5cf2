"""Parses and checks the addresses of the *source*, the broker that is migrated from.

The source has two kinds of address: its management API (`--from`), and its AMQP listeners (`--amqp`).
"""

import ssl
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, unquote, urlsplit

from rmqcluster.base.config.table import SOURCE_PASSWORD
from rmqcluster.base.text import printable
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers
from rmqcluster.errors import ConfigurationError, WrongArgument

_PORTS = {"http": 15672, "https": 15671, "amqp": 5672, "amqps": 5671}  # the default for each scheme
_LENGTH_MAX = 1000  # of a URL
# A connection counts as dead after this much silence. It is generous, because the source may be far away.
_SILENCE_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class SourceAddress:
    """The parts of a URL of the source. It never holds a password."""

    scheme: str
    host: str
    port: int
    user: str = ""
    prefix: str = ""  # the path below which the management API is served

    @property
    def is_tls(self) -> bool:
        return self.scheme.endswith("s")

    @property
    def endpoint(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{quote(self.user, '') + '@' if self.user else ''}{self.endpoint}{self.prefix}"


def api_address(url: str) -> SourceAddress:
    """Parse the value of `--from`: the URL of the source's management API, with an administrator's name.

    Raises WrongArgument. The error never repeats the URL, which may hold a password.
    """
    address = _parsed(url, "--from", "https://USER@HOST:PORT, the source's management API", ("http", "https"))
    if not address.user:
        raise WrongArgument(f"--from: name an administrator of the source, as in {address.scheme}://admin@HOST:PORT")
    return address


def amqp_address(url: str) -> SourceAddress:
    """Parse a value of `--amqp`: the URL of one of the source's AMQP listeners. Raises WrongArgument."""
    address = _parsed(url, "--amqp", "amqps://HOST:PORT or amqp://HOST:PORT", ("amqp", "amqps"))
    if address.user or address.prefix:
        raise WrongArgument("--amqp: give only the host and the port, without an account or a vhost")
    return address


def _parsed(url: str, option: str, form: str, schemes: Sequence[str]) -> SourceAddress:
    """Parse a URL that has one of these schemes and no password. `option` and `form` are for the error message."""
    url = url.strip()
    invalid = WrongArgument(f"{option}: give {form}")
    if len(url) > _LENGTH_MAX or not (url.isascii() and url.isprintable()) or " " in url:
        raise invalid
    if ":" in url.partition("://")[2].rpartition("@")[0]:
        raise WrongArgument(f"{option}: others can read a command line, so give the password in {SOURCE_PASSWORD.name}")
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise invalid from None
    if parts.scheme not in schemes or not parts.hostname or parts.query or port == 0 or "@" in parts.path:
        raise invalid
    prefix = parts.path.rstrip("/").removesuffix("/api")
    return SourceAddress(
        parts.scheme, parts.hostname, port or _PORTS[parts.scheme], unquote(parts.username or ""), prefix
    )


def listener(api: SourceAddress, overview: Mapping[str, Any]) -> SourceAddress:
    """Return the AMQP listener of the source's node that sent this `overview`, with TLS if the API uses TLS.

    A broker without statistics lists no listeners, and the default port is assumed then. Raises WrongArgument if the
    node lists listeners, but none of that kind.
    """
    scheme, protocol = ("amqps", "amqp/ssl") if api.is_tls else ("amqp", "amqp")
    node_listeners = [row for row in overview.get("listeners") or () if row.get("node") == overview.get("node")]
    ports = [
        row["port"] for row in node_listeners if row.get("protocol") == protocol and 0 < row.get("port", 0) < 2**16
    ]
    if node_listeners and not ports:
        alternative = "amqp://HOST:PORT, which is not encrypted" if api.is_tls else "amqps://HOST:PORT"
        raise WrongArgument(f"{api.endpoint} has no {scheme} listener. Add:  --amqp {alternative}")
    return SourceAddress(scheme, api.host, ports[0] if ports else _PORTS[scheme])


def trusting(ca: str) -> ssl.SSLContext:
    """Return a TLS context that verifies the server's certificate chain and host name.

    It trusts the PEM certificates in `ca` or, if that is empty, those of the system. Raises ConfigurationError if `ca`
    is invalid.
    """
    try:
        context = ssl.create_default_context(cadata=ca or None)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise ConfigurationError(f"--ca: give a file of PEM certificates ({printable(str(error))})") from error
    # Python 3.13 and later set this flag by default, and would then refuse many home-made CAs.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def servers(addresses: Iterable[str], ca: str, user: str, password: str, vhost: str) -> Servers:
    """Return the source's AMQP listeners as the client library's `Servers`, with this login and vhost."""
    listeners = [
        Server(address.host, address.port, user, password, vhost, address.is_tls)
        for address in map(amqp_address, addresses)
    ]
    return Servers(listeners, silence_seconds=_SILENCE_SECONDS, tls=trusting(ca))
