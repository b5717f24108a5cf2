"""The certificate that clients get when they ask for one of its names (SNI). All others get the member's own.

It only identifies the server: its CA is trusted for nothing. With the standard library alone.
"""

import re
import ssl
from collections.abc import Iterable

from rmqcluster.base.config import certificates, table
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.base.config.tls_context import server_context
from rmqcluster.errors import ConfigurationError

# Names without a dot are those of the stack's services, and `localhost`.
_DOMAIN_NAME = re.compile(r"(\*|[a-z0-9_-]+)(\.[a-z0-9_-]+)+")


def usable_names(names: Iterable[str]) -> tuple[str, ...]:
    """Those of a certificate's DNS names for which it is served."""
    return tuple(sorted({name.lower() for name in names if _DOMAIN_NAME.fullmatch(name.lower())}))


def name_pattern(names: Iterable[str], own_host: str = "") -> str:
    """A regular expression, for Python and Erlang alike, that matches what these names cover.

    It never matches the member's own host, by which its peers and our commands call it.
    """
    alternatives = "|".join(re.escape(name).replace(r"\*", "[^.]+") for name in names)
    return rf"(?i)^(?!{re.escape(own_host)}$)(?:{alternatives})$"


def covers(names: Iterable[str], host: str) -> bool:
    return re.match(name_pattern(names), host) is not None


def served_names(tls: TlsSettings, own_host: str) -> tuple[str, ...]:
    """Empty without a public certificate. Raises ConfigurationError if it could not be served.

    One that has expired passes: that must not keep a member from starting.
    """
    if not tls.is_on or tls.public_cert is None or tls.public_key is None:
        return ()
    certificates.check_pair(table.TLS_PUBLIC_CERT.name, tls.public_cert, table.TLS_PUBLIC_KEY.name, tls.public_key)
    names = tuple(name for name in usable_names(certificates.dns_names(tls.public_cert)) if name != own_host.lower())
    if not names:
        raise ConfigurationError(
            f"{table.TLS_PUBLIC_CERT.name}: no client would get {tls.public_cert}; it needs a DNS name with a dot, "
            "other than the host in this member's node name"
        )
    return names


def expiry(tls: TlsSettings) -> int | None:
    """When the first certificate of its chain expires, in Unix seconds. None is unknown, or that there is none."""
    ends = certificates.expiry(TlsSettings(cert=tls.public_cert))
    return min((end for end in ends if end is not None), default=None)


def choosing_context(tls: TlsSettings, own_host: str) -> ssl.SSLContext:
    """For a server of ours, which chooses its certificate as the broker does. Raises OSError."""
    context = server_context(tls)
    if tls.public_cert is None:
        return context
    public = server_context(TlsSettings(cert=tls.public_cert, key=tls.public_key))
    pattern = re.compile(name_pattern(usable_names(certificates.dns_names(tls.public_cert)), own_host))

    def choose(connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: ssl.SSLContext) -> None:
        if name and pattern.match(name):
            connection.context = public

    context.sni_callback = choose
    return context
