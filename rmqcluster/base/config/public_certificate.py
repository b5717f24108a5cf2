"""The *public certificate*: a second certificate, for clients that ask for one of its names by SNI.

All other clients get the member's own certificate. The public one only identifies the server, and its CA is not trusted
for anything. Supervisors use this module, so it needs only the standard library.
"""

import re
import ssl
from collections.abc import Iterable

from rmqcluster.base.config import certificates, table
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.base.config.tls_context import server_context
from rmqcluster.errors import ConfigurationError

# A name needs a dot. Those without one belong to the stack's services, or are `localhost`.
_DOMAIN_NAME = re.compile(r"(\*|[a-z0-9_-]+)(\.[a-z0-9_-]+)+")


def usable_names(names: Iterable[str]) -> tuple[str, ...]:
    """Return those of a certificate's DNS names for which it may be served, sorted and in lower case."""
    return tuple(sorted({name.lower() for name in names if _DOMAIN_NAME.fullmatch(name.lower())}))


def name_pattern(names: Iterable[str], own_host: str = "") -> str:
    """Return a regular expression, valid in Python and in Erlang, that matches the hosts that these names cover.

    It never matches `own_host`, the name by which peers and our commands reach the member.
    """
    alternatives = "|".join(re.escape(name).replace(r"\*", "[^.]+") for name in names)
    return rf"(?i)^(?!{re.escape(own_host)}$)(?:{alternatives})$"


def covers(names: Iterable[str], host: str) -> bool:
    """Tell whether a certificate with these names, which may have wildcards, is valid for `host`."""
    return re.match(name_pattern(names), host) is not None


def served_names(tls: TlsSettings, own_host: str) -> tuple[str, ...]:
    """Check the public certificate, and return the names for which it is served. Empty without it, or without TLS.

    Raises ConfigurationError if it cannot be served. An expired certificate passes, because that must not keep a member
    from starting.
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


def choosing_context(tls: TlsSettings, own_host: str) -> ssl.SSLContext:
    """Return a TLS context with which our own servers choose their certificate as the broker does. Raises OSError."""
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
