"""Where the source is: its management API and its AMQP listeners."""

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

_PORTS = {"http": 15672, "https": 15671, "amqp": 5672, "amqps": 5671}
_LENGTH_MAX = 1000
_SILENCE_SECONDS = 5.0  # the source may be far away


@dataclass(frozen=True, slots=True)
class SourceAddress:
    scheme: str
    host: str
    port: int
    user: str = ""
    prefix: str = ""  # of the API's paths

    @property
    def is_tls(self) -> bool:
        return self.scheme.endswith("s")

    @property
    def endpoint(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{quote(self.user, '') + '@' if self.user else ''}{self.endpoint}{self.prefix}"


def api_address(url: str) -> SourceAddress:
    """Raises WrongArgument, which never repeats the URL: it may hold a password."""
    address = _parsed(url, "--from", "https://USER@HOST:PORT, the source's management API", ("http", "https"))
    if not address.user:
        raise WrongArgument(f"--from: name an administrator of the source, as in {address.scheme}://admin@HOST:PORT")
    return address


def amqp_address(url: str) -> SourceAddress:
    """Raises WrongArgument."""
    address = _parsed(url, "--amqp", "amqps://HOST:PORT or amqp://HOST:PORT", ("amqp", "amqps"))
    if address.user or address.prefix:
        raise WrongArgument("--amqp: give only the host and the port, without an account or a vhost")
    return address


def _parsed(url: str, option: str, form: str, schemes: Sequence[str]) -> SourceAddress:
    url, wrong = url.strip(), WrongArgument(f"{option}: give {form}")
    if len(url) > _LENGTH_MAX or not (url.isascii() and url.isprintable()) or " " in url:
        raise wrong
    if ":" in url.partition("://")[2].rpartition("@")[0]:
        raise WrongArgument(f"{option}: others can read a command line, so give the password in {SOURCE_PASSWORD.name}")
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise wrong from None
    if parts.scheme not in schemes or not parts.hostname or parts.query or port == 0 or "@" in parts.path:
        raise wrong
    prefix = parts.path.rstrip("/").removesuffix("/api")
    return SourceAddress(
        parts.scheme, parts.hostname, port or _PORTS[parts.scheme], unquote(parts.username or ""), prefix
    )


def listener(api: SourceAddress, overview: Mapping[str, Any]) -> SourceAddress:
    """Of the node that has answered, with TLS if the API has it. Without statistics, a broker names no listeners."""
    scheme, protocol = ("amqps", "amqp/ssl") if api.is_tls else ("amqp", "amqp")
    own = [row for row in overview.get("listeners") or () if row.get("node") == overview.get("node")]
    ports = [row["port"] for row in own if row.get("protocol") == protocol and 0 < row.get("port", 0) < 2**16]
    if own and not ports:
        other = "amqp://HOST:PORT, which is not encrypted" if api.is_tls else "amqps://HOST:PORT"
        raise WrongArgument(f"{api.endpoint} has no {scheme} listener. Add:  --amqp {other}")
    return SourceAddress(scheme, api.host, ports[0] if ports else _PORTS[scheme])


def trusting(ca: str) -> ssl.SSLContext:
    """Verifies chain and name: by these PEM certificates, or as the system does. Raises ConfigurationError."""
    try:
        context = ssl.create_default_context(cadata=ca or None)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise ConfigurationError(f"--ca: give a file of PEM certificates ({printable(str(error))})") from error
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # from Python 3.13 on, it would refuse many a home-made CA
    return context


def servers(addresses: Iterable[str], ca: str, user: str, password: str, vhost: str) -> Servers:
    listed = [Server(at.host, at.port, user, password, vhost, at.is_tls) for at in map(amqp_address, addresses)]
    return Servers(listed, silence_seconds=_SILENCE_SECONDS, tls=trusting(ca))
