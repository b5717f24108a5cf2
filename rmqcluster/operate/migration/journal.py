"""A migration in this cluster's global parameters, where it outlives the command, the members and Redis.

Commands write the journal, and the forwarder its report. Neither has the password of the source's administrator.
"""

import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from typing import Any

from rmqcluster.broker.http import ManagementClient, StatusError, api_path
from rmqcluster.client.servers import Servers
from rmqcluster.core.queues.helpers import MIGRATION, MIGRATION_ACCOUNT, MIGRATION_REPORT
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.migration import addresses
from rmqcluster.transfer.forwarding import ForwardedQueue

FORMAT = 1
_NOT_FOUND = 404


@dataclass(frozen=True, slots=True)
class Migration:
    """`user` is the forwarder's account at the source. `vhosts` has the queues that are forwarded.

    `copied` has a digest of each account, permission and policy as it was copied: it shows where one changes later.
    """

    url: str
    amqp: Sequence[str]
    ca: str
    user: str = field(default_factory=lambda: MIGRATION_ACCOUNT + secrets.token_hex(4))
    password: str = field(default_factory=lambda: secrets.token_urlsafe(32), repr=False)
    vhosts: Mapping[str, Mapping[str, ForwardedQueue]] = field(default_factory=dict)
    copied: Mapping[str, str] = field(default_factory=dict)

    def servers(self, vhost: str) -> Servers:
        return addresses.servers(self.amqp, self.ca, self.user, self.password, vhost)


@dataclass(frozen=True, slots=True)
class ForwarderReport:
    """A forwarder that is killed has not reported its last seconds, so the counts may be too low."""

    user: str = ""  # identifies the migration
    links: Sequence[str] = ()  # the vhosts that it is connected for
    forwarded: Mapping[str, Mapping[str, int]] = field(default_factory=dict)  # by vhost and queue
    troubles: Sequence[str] = ()


def read(admin: ManagementClient) -> tuple[Migration | None, ForwarderReport]:
    """Raises BrokerUnavailable."""
    values = {row.get("name"): row.get("value") for row in admin.rows("/api/global-parameters")}
    if (journal := values.get(MIGRATION)) is None:
        return None, ForwarderReport()
    try:
        if journal["format"] != FORMAT:
            raise ValueError(f"it has the format {journal['format']}")
        vhosts = {
            vhost["name"]: {name: ForwardedQueue(*route) for name, *route in vhost["queues"]}
            for vhost in journal["vhosts"]
        }
        given = {key: journal[key] for key in ("url", "amqp", "ca", "user", "password")}
        migration = Migration(**given, vhosts=vhosts, copied=dict(journal["copied"]))
        report = values.get(MIGRATION_REPORT) or {}
        if report.get("user") != migration.user:
            return migration, ForwarderReport()
        forwarded = {vhost["name"]: dict(vhost["queues"]) for vhost in report["forwarded"]}
        return migration, ForwarderReport(migration.user, report["links"], forwarded, report["troubles"])
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        words = f"the global parameter {MIGRATION} is not the journal of a migration that this rmqcluster knows"
        raise BrokerUnavailable(words) from error


def write(admin: ManagementClient, migration: Migration) -> None:
    """Names are values, never keys: RabbitMQ turns objects into lists of pairs, and empty ones into empty lists."""
    vhosts = [
        {"name": vhost, "queues": [[name, *asdict(route).values()] for name, route in routes.items()]}
        for vhost, routes in migration.vhosts.items()
    ]
    about = {"format": FORMAT, "source": addresses.api_address(migration.url).endpoint, "names": list(migration.vhosts)}
    _put(admin, MIGRATION, {**asdict(migration), **about, "vhosts": vhosts, "copied": list(migration.copied.items())})


def write_report(admin: ManagementClient, report: ForwarderReport) -> None:
    forwarded = [{"name": vhost, "queues": list(counts.items())} for vhost, counts in report.forwarded.items()]
    total = sum(sum(counts.values()) for counts in report.forwarded.values())
    _put(admin, MIGRATION_REPORT, {**asdict(report), "forwarded": forwarded, "total": total})


def remove(admin: ManagementClient) -> None:
    for name in (MIGRATION_REPORT, MIGRATION):
        try:
            admin.send("DELETE", api_path("global-parameters", name))
        except StatusError as error:
            if error.status != _NOT_FOUND:
                raise


def _put(admin: ManagementClient, name: str, value: Mapping[str, Any]) -> None:
    """The time only lets `status` show a forwarder that is silent."""
    stamped = {**value, "at": int(datetime.now(UTC).timestamp())}
    admin.send("PUT", api_path("global-parameters", name), {"name": name, "value": stamped})
