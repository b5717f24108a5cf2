"""A broker's version, feature flags and deprecated features, by its management API: this needs no local broker."""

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
    """The request was sent and not answered. RabbitMQ goes on with it, and a repetition waits for its end."""


@dataclass(frozen=True, slots=True)
class Features:
    """What one broker reports. None is unknown."""

    version: str
    enabled: frozenset[str] | None = None
    pending: frozenset[str] | None = None  # stable and not enabled; Khepri is stable from 4.2 on
    deprecated: frozenset[str] | None = None  # in use, as far as RabbitMQ can tell


class FlagsApi:
    """Addresses are "host:port". Reads prefer the monitoring account; only an administrator may enable a flag."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._tls = settings, management_endpoint(settings).tls
        self._logins = [*monitor_logins(settings), *administrator_logins(settings)]

    def features(self, address: str) -> Features:
        """Raises BrokerUnavailable if not even the version can be read."""
        overview = self._get(address, "/api/overview?disable_stats=true&columns=rabbitmq_version")
        version = overview.get("rabbitmq_version") if isinstance(overview, Mapping) else None
        if not isinstance(version, str) or (mine := series(version)) is None:
            raise BrokerUnavailable(f"the broker at {address} does not report its version")
        flags = self._rows(address, "/api/feature-flags") or None  # every broker has some
        used = self._rows(address, "/api/deprecated-features/used") if mine >= _DEPRECATIONS_SINCE else None
        enabled = pending = None
        if flags is not None:
            enabled = frozenset(name for name, row in flags.items() if row.get("state") == "enabled")
            pending = frozenset(name for name, row in flags.items() if row.get("stability") == "stable") - enabled
        return Features(printable(version, 60), enabled, pending, None if used is None else frozenset(used))

    def administrator(self, address: str = "") -> ManagementClient:
        """For a request that changes something. Raises ConfigurationError."""
        return replace(as_administrator(self._settings, address, "enable feature flags"), seconds=REPLY_SECONDS)

    def enable(self, address: str, flag: str) -> None:
        """For the whole cluster; may be repeated. Raises CommandFailed, StillEnabling or BrokerUnavailable."""
        try:
            with explained(address, f"RabbitMQ did not enable {flag}"):
                self.administrator(address).send("PUT", api_path("feature-flags", flag, "enable"))
        except ReplyLost as error:
            raise StillEnabling(f"the broker at {address} has not finished enabling {flag}") from error

    def _rows(self, address: str, path: str) -> dict[str, Mapping[str, object]] | None:
        with suppress(BrokerUnavailable):
            rows = self._get(address, path)
            if isinstance(rows, list) and all(isinstance(row, Mapping) and "name" in row for row in rows):
                return {printable(str(row["name"]), 100): row for row in rows}
        return None

    def _get(self, address: str, path: str) -> object:
        """3.10 shows its flags to administrators only."""
        return get_with(self._logins, ManagementClient(address, tls=self._tls, seconds=READ_SECONDS), path)
