"""Chooses the ports, and the TLS settings, with which members and commands connect to a broker.

They connect without TLS as long as the broker has plain ports, so that TLS can be turned on one member at a time. TLS
can come from RMQCLUSTER_TLS, or the operator may have set it up by hand in rabbitmq.conf.
"""

import ssl
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Settings, TlsSettings
from rmqcluster.base.config.tls_context import ReloadingContext, client_context
from rmqcluster.broker.conf import operator_conf
from rmqcluster.broker.conf.operator_conf import ConfSetting, find
from rmqcluster.broker.http import Https
from rmqcluster.errors import ConfigurationError


@dataclass(frozen=True, slots=True)
class ManagementEndpoint:
    """The port of this member's management API, and the TLS setup for reaching any member's (None for plain HTTP)."""

    port: int
    tls: Https | None = None


def management_endpoint(settings: Settings) -> ManagementEndpoint:
    """Return how to reach the management API.

    That is HTTPS if RMQCLUSTER_TLS is `only`, or if it is off and the operator's rabbitmq.conf offers only HTTPS.
    Otherwise it is plain HTTP.
    """
    if settings.tls.is_only:
        return ManagementEndpoint(settings.tls.management_port, https(settings.tls, settings.host))
    operator_settings = _operators(settings)
    if settings.tls.is_on or not is_tls_alone(operator_settings):
        return ManagementEndpoint(settings.management_port)
    files = TlsSettings(
        ca=settings.tls.ca or _path(operator_settings, "management.ssl.cacertfile"),
        cert=_path(operator_settings, "management.ssl.certfile"),
        key=_path(operator_settings, "management.ssl.keyfile"),
    )
    tls = Https(ReloadingContext(_by_hand, files), ReloadingContext(_pinned, files), settings.host)
    return ManagementEndpoint(
        _port(find(operator_settings, "management.ssl.port")) or settings.tls.management_port, tls
    )


def https(files: TlsSettings, own_name: str) -> Https:
    """Return a TLS setup that verifies every broker by its host name, and the one on the loopback by `own_name`."""
    context = ReloadingContext(client_context, files)
    return Https(context, context, own_name)


def amqps_port(settings: Settings) -> int | None:
    """Return the port for AMQP over TLS if the broker has no plain AMQP port, and otherwise None."""
    if settings.tls.is_only:
        return settings.tls.amqp_port
    operator_settings = _operators(settings)
    # RabbitMQ allows only the value `none` for this key, so the plain port is open unless the key is set.
    if find(operator_settings, "listeners.tcp") is None:
        return None
    return (
        _port(next((setting for setting in operator_settings if setting.key.startswith("listeners.ssl.")), None))
        or settings.tls.amqp_port
    )


def amqps_context(settings: Settings) -> ssl.SSLContext:
    """Return the TLS context for a command that connects as an AMQP client.

    It uses rmqcluster's TLS files if a CA is configured, and otherwise the `ssl_options` in the operator's
    rabbitmq.conf. Raises OSError if a file that it needs cannot be loaded.
    """
    if settings.tls.ca is not None:
        return client_context(settings.tls)
    operator_settings = _operators(settings)
    ca, cert, key = (_path(operator_settings, f"ssl_options.{name}") for name in ("cacertfile", "certfile", "keyfile"))
    return _by_hand(TlsSettings(ca=ca, cert=cert, key=key))


def is_tls_alone(given: Sequence[ConfSetting]) -> bool:
    """Tell whether the operator's settings, `given`, offer the management API over TLS only."""
    key_prefixes = {".".join(setting.key.split(".")[:2]) for setting in given}
    return "management.ssl" in key_prefixes and "management.tcp" not in key_prefixes


def _by_hand(files: TlsSettings) -> ssl.SSLContext:
    """Return a client context for a broker whose TLS the operator has set up by hand.

    It presents the broker's own certificate, in case the broker asks for one. It goes without if the key is unreadable
    or encrypted.
    """
    context = ssl.create_default_context()
    if files.ca is not None:
        context.load_verify_locations(files.ca)
    with suppress(OSError):
        context.load_cert_chain(files.cert or "", files.key, password="")
    return context


def _pinned(files: TlsSettings) -> ssl.SSLContext:
    """Return a client context for the broker on the loopback interface, which trusts that broker's own certificate.

    The host name is not checked, because the certificate may have only public names.
    """
    context = _by_hand(files)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(files.cert or "")
    return context


def _operators(settings: Settings) -> tuple[ConfSetting, ...]:
    """Read the operator's rabbitmq.conf and conf.d, or return no settings if that fails.

    A command may run where those files are unreadable. A member reports the error when it starts.
    """
    try:
        return operator_conf.read(settings.paths)
    except (ConfigurationError, OSError):
        return ()


def _path(settings: Sequence[ConfSetting], key: str) -> Path | None:
    """Return the path that a setting holds, with its bytes decoded as a file name, or None if the key is not set."""
    setting = find(settings, key)
    return (
        None if setting is None else Path(setting.value.encode(operator_conf.ENCODING).decode(errors="surrogateescape"))
    )


def _port(setting: ConfSetting | None) -> int | None:
    """Return the port in a value such as "5671" or "10.0.0.1:5671", or None if there is no valid one."""
    with suppress(ValueError):
        return parse.port(setting.value.rpartition(":")[2] if setting else "")
    return None
