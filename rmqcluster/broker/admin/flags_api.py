"""Reads a broker's version, feature flags and deprecated features through its management API, and enables flags.

`finalize` uses it. It needs no broker on this machine.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from rmqcluster.base.config.settings import Settings
from rmqcluster.base.text import printable
from rmqcluster.broker.admin.admin_api import as_administrator, explained
from rmqcluster.broker.admin.logins import administrator_logins, get_with, monitor_logins
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import ManagementClient, ReplyLost, api_path
from rmqcluster.cluster.core.versions import series
from rmqcluster.errors import BrokerUnavailable

READ_SECONDS = 15.0
REPLY_SECONDS = 45.0  # RabbitMQ closes a connection that is idle for 60 s
_DEPRECATIONS_SINCE = (3, 13)


class StillEnabling(BrokerUnavailable):
    """A request to enable a flag got no reply. RabbitMQ goes on with it, and a repeated request waits for its end."""


@dataclass(frozen=True, slots=True)
class Features:
    """One broker's version, feature flags and deprecated features. None means unknown."""

    version: str
    enabled: frozenset[str] | None = None
    pending: frozenset[str] | None = None  # stable flags that are not enabled; Khepri's is stable from 4.2 on
    deprecated: frozenset[str] | None = None  # deprecated features in use, as far as RabbitMQ can tell


class FlagsApi:
    """The feature flags of any broker, whose management API each call names as "host:port".

    Reads try the monitoring account first. Only an administrator may enable a flag.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._tls = management_endpoint(settings).tls
        self._logins = [*monitor_logins(settings), *administrator_logins(settings)]

    def features(self, address: str) -> Features:
        """Read what the broker reports. Raises BrokerUnavailable if not even its version can be read."""
        overview = self._get(address, "/api/overview?disable_stats=true&columns=rabbitmq_version")
        version = overview.get("rabbitmq_version") if isinstance(overview, Mapping) else None
        if not isinstance(version, str) or (release_series := series(version)) is None:
            raise BrokerUnavailable(f"the broker at {address} does not report its version")
        flags = self._rows(address, "/api/feature-flags") or None  # every broker has flags, so none means unknown
        deprecated = (
            self._rows(address, "/api/deprecated-features/used") if release_series >= _DEPRECATIONS_SINCE else None
        )
        enabled = pending = None
        if flags is not None:
            enabled = frozenset(name for name, row in flags.items() if row.get("state") == "enabled")
            pending = frozenset(name for name, row in flags.items() if row.get("stability") == "stable") - enabled
        return Features(printable(version, 60), enabled, pending, None if deprecated is None else frozenset(deprecated))

    def administrator(self, address: str = "") -> ManagementClient:
        """Return a client that may enable flags. Raises ConfigurationError if no administrator is configured."""
        return replace(as_administrator(self._settings, address, "enable feature flags"), seconds=REPLY_SECONDS)

    def enable(self, address: str, flag: str) -> None:
        """Enable a flag for the whole cluster. It is safe to repeat.

        Raises CommandFailed if RabbitMQ refuses, StillEnabling if its reply does not come in time, or
        BrokerUnavailable.
        """
        try:
            with explained(address, f"RabbitMQ did not enable {flag}"):
                self.administrator(address).send("PUT", api_path("feature-flags", flag, "enable"))
        except ReplyLost as error:
            raise StillEnabling(f"the broker at {address} has not finished enabling {flag}") from error

    def _rows(self, address: str, path: str) -> dict[str, Mapping[str, object]] | None:
        """Return the rows of a listing by name, or None if it cannot be read or is malformed."""
        with suppress(BrokerUnavailable):
            rows = self._get(address, path)
            if isinstance(rows, list) and all(isinstance(row, Mapping) and "name" in row for row in rows):
                return {printable(str(row["name"]), 100): row for row in rows}
        return None

    def _get(self, address: str, path: str) -> object:
        """GET `path` with the first login that is accepted. RabbitMQ 3.10 shows its flags only to administrators."""
        return get_with(self._logins, ManagementClient(address, tls=self._tls, seconds=READ_SECONDS), path)
