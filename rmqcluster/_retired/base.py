"""The retired names of `base`."""

from rmqcluster.base.config import certificates
from rmqcluster.base.config.settings import TlsSettings

HOW_TO_RESTART = "(run there: rabbitmqctl stop)"
TOOLS = "rabbitmqctl|rabbitmq-[a-z]+|docker"


def as_prose(names: str) -> str:
    """Return users' names unchanged, since advice needs no escaping."""
    return names


def expiry(tls: TlsSettings) -> int | None:
    """Return the earliest expiry in the public certificate's chain, in seconds since the epoch.

    Returns None if there is no public certificate, or if it cannot be read.
    """
    expiry_times = certificates.expiry(TlsSettings(cert=tls.public_cert))
    return min((time for time in expiry_times if time is not None), default=None)
