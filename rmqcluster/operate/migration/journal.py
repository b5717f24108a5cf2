"""A migration in this cluster's global parameters, where it outlives the command, the members and Redis.

Commands write the journal, and the forwarder its report. Neither has the password of the source's administrator.
Any policymaker may write both, so the journal is signed, and the report never says where to connect.
"""

import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from rmqcluster.base.config.signatures import SIGNATURE, Signer
from rmqcluster.base.text import printable
from rmqcluster.broker.http import ManagementClient, StatusError, api_path
from rmqcluster.client.servers import Servers
from rmqcluster.cluster.core.queues.helpers import MIGRATION, MIGRATION_ACCOUNT, MIGRATION_REPORT
from rmqcluster.errors import BrokerUnavailable, WrongArgument
from rmqcluster.operate.migration import addresses
from rmqcluster.operate.transfer.forwarding import ForwardedQueue

FORMAT = 1
_NOT_FOUND = 404
_ACCOUNT = re.compile(f"{MIGRATION_ACCOUNT}[0-9a-f]+")
_SIGNED_FIELDS = ("format", "url", "amqp", "ca", "user", "password", "vhosts", "copied")


class JournalTrust(StrEnum):
    SIGNED = "signed"  # by a command that was told the source
    INHERITED = "inherited"  # an earlier release was following it: the forwarder goes on, but no password is sent
    UNSIGNED = "unsigned"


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
    trust: JournalTrust = JournalTrust.SIGNED

    def servers(self, vhost: str) -> Servers:
        return addresses.servers(self.amqp, self.ca, self.user, self.password, vhost)


@dataclass(frozen=True, slots=True)
class ForwarderReport:
    """A forwarder that is killed has not reported its last seconds, so the counts may be too low."""

    user: str = ""  # identifies the migration
    links: Sequence[str] = ()  # the vhosts that it is connected for
    forwarded: Mapping[str, Mapping[str, int]] = field(default_factory=dict)  # by vhost and queue
    troubles: Sequence[str] = ()
    returns: Mapping[str, Mapping[str, int]] = field(default_factory=dict)  # as in `HeldMessages`, by vhost


def read(admin: ManagementClient, signer: Signer) -> tuple[Migration | None, ForwarderReport]:
    """Raises BrokerUnavailable."""
    values = {str(row.get("name")): row.get("value") for row in admin.rows("/api/global-parameters")}
    if (journal := values.get(MIGRATION)) is None:
        return None, ForwarderReport()
    try:
        migration = _migration(journal, signer)
    except (AttributeError, KeyError, TypeError, ValueError, WrongArgument) as error:
        words = f"the global parameter {MIGRATION} is not the journal of a migration that this rmqcluster knows"
        fix = f"Use the release that wrote it, or remove it:  rabbitmqctl clear_global_parameter {MIGRATION}"
        raise BrokerUnavailable(f"{words}. {fix}") from error
    try:
        return migration, _report(values.get(MIGRATION_REPORT) or {}, migration.user)
    except (AttributeError, KeyError, OverflowError, TypeError, ValueError):
        return migration, ForwarderReport()  # the forwarder writes it anew


def write(admin: ManagementClient, migration: Migration, signer: Signer) -> None:
    """Names are values, never keys: RabbitMQ turns objects into lists of pairs, and empty ones into empty lists."""
    vhosts = [_vhost_row(vhost, routes) for vhost, routes in migration.vhosts.items()]
    journal = {key: getattr(migration, key) for key in ("url", "amqp", "ca", "user", "password")}
    journal |= {"format": FORMAT, "vhosts": vhosts, "copied": list(migration.copied.items())}
    if migration.trust is not JournalTrust.UNSIGNED:
        journal[SIGNATURE] = signer.sign(_signed(journal, migration.trust))
    about = {"source": addresses.api_address(migration.url).endpoint, "names": list(migration.vhosts)}
    _put(admin, MIGRATION, journal | about)


def write_report(admin: ManagementClient, report: ForwarderReport) -> None:
    forwarded, returns = (
        [{"name": vhost, "queues": list(counts.items())} for vhost, counts in by_vhost.items()]
        for by_vhost in (report.forwarded, report.returns)
    )
    total = sum(sum(counts.values()) for counts in report.forwarded.values())
    _put(admin, MIGRATION_REPORT, {**asdict(report), "forwarded": forwarded, "returns": returns, "total": total})


def remove(admin: ManagementClient) -> None:
    for name in (MIGRATION_REPORT, MIGRATION):
        try:
            admin.send("DELETE", api_path("global-parameters", name))
        except StatusError as error:
            if error.status != _NOT_FOUND:
                raise


def _migration(journal: Mapping[str, Any], signer: Signer) -> Migration:
    if journal["format"] != FORMAT:
        raise ValueError(f"it has the format {journal['format']}")
    if not _ACCOUNT.fullmatch(journal["user"]):  # commands give that account a password, and delete it
        raise ValueError("it names another's account")
    vhosts = {str(row["name"]): _routes(row) for row in journal["vhosts"]}
    fitting = (trust for trust in JournalTrust if signer.has_signed(_signed(journal, trust), journal.get(SIGNATURE)))
    url = str(addresses.api_address(journal["url"]))
    listeners = [str(addresses.amqp_address(listener)) for listener in journal["amqp"]]
    ca, user, password = (str(journal[key]) for key in ("ca", "user", "password"))
    return Migration(
        url, listeners, ca, user, password, vhosts, dict(journal["copied"]), next(fitting, JournalTrust.UNSIGNED)
    )


def _vhost_row(vhost: str, routes: Mapping[str, ForwardedQueue]) -> dict[str, Any]:
    """Earlier releases read a queue's row by position, and fail on a longer one."""
    queues = [[name, route.max_length, route.is_bounded, route.feeds] for name, route in routes.items()]
    return {"name": vhost, "queues": queues, "deliveries": [route.deliveries for route in routes.values()]}


def _routes(row: Mapping[str, Any]) -> dict[str, ForwardedQueue]:
    limits = row.get("deliveries", [ForwardedQueue().deliveries] * len(row["queues"]))
    return {
        str(name): ForwardedQueue(max_length, is_bounded, feeds, deliveries)
        for (name, max_length, is_bounded, feeds), deliveries in zip(row["queues"], limits, strict=True)
    }


def _signed(journal: Mapping[str, Any], trust: JournalTrust) -> list[object]:
    return [trust, *(journal[key] for key in _SIGNED_FIELDS)]


def _report(report: Mapping[str, Any], user: str) -> ForwarderReport:
    if report.get("user") != user:
        return ForwarderReport()
    troubles = [printable(trouble) for trouble in report["troubles"]]
    links, returns = [*map(str, report["links"])], _counts(report.get("returns", ()))
    return ForwarderReport(user, links, _counts(report["forwarded"]), troubles, returns)


def _counts(vhosts: Sequence[Mapping[str, Any]]) -> dict[str, dict[str, int]]:
    return {str(vhost["name"]): {str(name): int(count) for name, count in vhost["queues"]} for vhost in vhosts}


def _put(admin: ManagementClient, name: str, value: Mapping[str, Any]) -> None:
    """The time only lets `status` show a forwarder that is silent."""
    stamped = {**value, "at": int(datetime.now(UTC).timestamp())}
    admin.send("PUT", api_path("global-parameters", name), {"name": name, "value": stamped})
