"""A broker's version, feature flags and deprecated features, by its management API: this needs no local broker."""

import http.client
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from urllib.parse import quote

from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import get_json, open_connection
from rmqcluster.config import parse
from rmqcluster.config.settings import Rights, Settings
from rmqcluster.core.versions import series
from rmqcluster.errors import BrokerRefused, BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.strict_json import parse_json
from rmqcluster.text import printable
from rmqcluster.timed_http import ask, login

READ_SECONDS = 15.0
REPLY_SECONDS = 45.0  # RabbitMQ closes a connection that is idle for 60 s
_REASON_BYTES = 4096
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
        self._admin = next((one for one in settings.accounts if one.rights is Rights.ADMINISTRATOR), None)
        self._tls = management_endpoint(settings).tls
        self._logins = [(MONITOR_USER, password) for password in monitor_passwords(settings)]
        self._logins += [(self._admin.name, self._admin.password)] if self._admin else []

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

    def administrator(self) -> dict[str, str]:
        """The header of a request that changes something. Raises ConfigurationError."""
        if self._admin is None:
            raise ConfigurationError(
                "only an administrator may enable feature flags: set MQ_ADMIN_USER and MQ_ADMIN_PASS_FILE "
                "(or MQ_ADMIN_PASS) for this command"
            )
        return login(self._admin.name, self._admin.password.value)

    def enable(self, address: str, flag: str) -> None:
        """For the whole cluster; may be repeated. Raises CommandFailed, StillEnabling or BrokerUnavailable."""
        headers = {**self.administrator(), "Content-Type": "application/json"}
        host, port = parse.address(address)
        try:
            connection = open_connection(host, port, self._tls, REPLY_SECONDS)
        except OSError as error:
            raise BrokerUnavailable(f"the management API at {address} does not answer: {error}") from error
        try:
            status, body = ask(
                connection, "PUT", f"/api/feature-flags/{quote(flag, '')}/enable", headers, _REASON_BYTES
            )
        except (OSError, http.client.HTTPException) as error:
            raise StillEnabling(f"the broker at {address} has not finished enabling {flag}") from error
        if status in (401, 403):
            raise BrokerRefused(f"the broker at {address} does not accept MQ_ADMIN_USER as an administrator")
        if status >= 300:
            raise CommandFailed(f"RabbitMQ did not enable {flag} (HTTP {status}): {_reason(body)}")

    def _rows(self, address: str, path: str) -> dict[str, Mapping[str, object]] | None:
        try:
            rows = self._get(address, path)
        except BrokerUnavailable:
            return None
        if not isinstance(rows, list) or not all(isinstance(row, Mapping) and "name" in row for row in rows):
            return None
        return {printable(str(row["name"]), 100): row for row in rows}

    def _get(self, address: str, path: str) -> object:
        """3.10 shows its flags to administrators only."""
        refusal = BrokerRefused("neither RABBITMQ_ERLANG_COOKIE nor MQ_ADMIN_USER is configured here")
        for user, password in self._logins:
            try:
                return get_json(address, path, user, password, deadline_seconds=READ_SECONDS, tls=self._tls)
            except BrokerRefused as error:
                refusal = error
        raise refusal


def _reason(body: bytes) -> str:
    with suppress(ValueError):
        if isinstance(answer := parse_json(body), Mapping) and answer.get("reason"):
            return printable(str(answer["reason"]), 400)
    return "its log has the reason"
