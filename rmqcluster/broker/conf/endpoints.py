"""Where members and commands reach a broker: in plain as long as it has plain ports, so that a change can roll."""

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
    """The port of this member's management API, and what a client needs for any member's."""

    port: int
    tls: Https | None = None


def management_endpoint(settings: Settings) -> ManagementEndpoint:
    """HTTPS with RMQCLUSTER_TLS=only, and where the operator's rabbitmq.conf offers nothing else."""
    if settings.tls.is_only:
        return ManagementEndpoint(settings.tls.management_port, https(settings.tls, settings.host))
    given = _operators(settings)
    if settings.tls.is_on or not is_tls_alone(given):
        return ManagementEndpoint(settings.management_port)
    files = TlsSettings(
        ca=settings.tls.ca or _path(given, "management.ssl.cacertfile"),
        cert=_path(given, "management.ssl.certfile"),
        key=_path(given, "management.ssl.keyfile"),
    )
    tls = Https(ReloadingContext(_by_hand, files), ReloadingContext(_pinned, files), settings.host)
    return ManagementEndpoint(_port(find(given, "management.ssl.port")) or settings.tls.management_port, tls)


def https(files: TlsSettings, own_name: str) -> Https:
    """For brokers whose certificates are verified by their names, the one on the loopback interface as well."""
    context = ReloadingContext(client_context, files)
    return Https(context, context, own_name)


def amqps_port(settings: Settings) -> int | None:
    """None if AMQP is spoken in plain."""
    if settings.tls.is_only:
        return settings.tls.amqp_port
    given = _operators(settings)
    if find(given, "listeners.tcp") is None:  # its only value is `none`
        return None
    return _port(next((one for one in given if one.key.startswith("listeners.ssl.")), None)) or settings.tls.amqp_port


def amqps_context(settings: Settings) -> ssl.SSLContext:
    """For a command that acts as a client. Raises OSError."""
    if settings.tls.ca is not None:
        return client_context(settings.tls)
    given = _operators(settings)
    ca, cert, key = (_path(given, f"ssl_options.{name}") for name in ("cacertfile", "certfile", "keyfile"))
    return _by_hand(TlsSettings(ca=ca, cert=cert, key=key))


def is_tls_alone(given: Sequence[ConfSetting]) -> bool:
    """Does the operator offer the management API over TLS only?"""
    keys = {".".join(one.key.split(".")[:2]) for one in given}
    return "management.ssl" in keys and "management.tcp" not in keys


def _by_hand(files: TlsSettings) -> ssl.SSLContext:
    """The broker's own certificate is offered in case it asks for one; its key may be unreadable or encrypted."""
    context = ssl.create_default_context()
    if files.ca is not None:
        context.load_verify_locations(files.ca)
    with suppress(OSError):
        context.load_cert_chain(files.cert or "", files.key, password="")
    return context


def _pinned(files: TlsSettings) -> ssl.SSLContext:
    """For the broker on the loopback interface: its own certificate identifies it, which may have only public names."""
    context = _by_hand(files)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(files.cert or "")
    return context


def _operators(settings: Settings) -> tuple[ConfSetting, ...]:
    """A command may run where these files are unreadable; a member reports that when it starts."""
    try:
        return operator_conf.read(settings.paths)
    except (ConfigurationError, OSError):
        return ()


def _path(given: Sequence[ConfSetting], key: str) -> Path | None:
    found = find(given, key)
    return None if found is None else Path(found.value.encode(operator_conf.ENCODING).decode(errors="surrogateescape"))


def _port(given: ConfSetting | None) -> int | None:
    with suppress(ValueError):
        return parse.port(given.value.rpartition(":")[2] if given else "")
    return None
