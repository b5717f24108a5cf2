"""Stores a migration's state in two global parameters of this cluster, where it outlives commands, members and
Redis.

Commands write the *journal*, which names the source (the old broker) and the queues to forward. The *forwarder*, the
process that moves the messages, writes its *report*. Neither parameter holds the password of the source's
administrator.

Any account with the `policymaker` tag may write both. So the journal is signed, and the report never says where to
connect. Either is stored in parts if it is large. Earlier releases then refuse the journal, and forward nothing.
"""

import re
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from rmqcluster.base.commands import ToolCommand
from rmqcluster.base.config.signatures import SIGNATURE, Signer
from rmqcluster.base.text import printable
from rmqcluster.broker.definitions import large_parameters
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
_BULKY_FIELDS = {MIGRATION: ("ca", "vhosts", "copied"), MIGRATION_REPORT: ("links", "forwarded", "returns")}


class JournalTrust(StrEnum):
    """How far a journal can be trusted, according to its signature."""

    SIGNED = "signed"  # signed by a command to which the operator has named the source
    # An earlier release was already following it. The forwarder goes on, but no command sends a password there.
    INHERITED = "inherited"
    UNSIGNED = "unsigned"  # any policymaker may have written it


@dataclass(frozen=True, slots=True)
class Migration:
    """The content of the journal.

    `url` is the source's management API, `amqp` has its listeners, and `ca` the PEM certificates that verify it. `user`
    and `password` are the forwarder's own account there. `vhosts` has the forwarded queues, by vhost and name.

    `copied` has a digest of each account, permission, policy and vhost limit as it was copied. That shows later on
    which side such a row has changed.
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
        """Return the source's listeners, with the forwarder's login for this vhost."""
        return addresses.servers(self.amqp, self.ca, self.user, self.password, vhost)


@dataclass(frozen=True, slots=True)
class ForwarderReport:
    """What the forwarder last reported.

    The counts may be too low, because a forwarder that was killed has not reported its last seconds.
    """

    user: str = ""  # the forwarder's account, which identifies the migration
    links: Sequence[str] = ()  # the vhosts for which it is connected
    forwarded: Mapping[str, Mapping[str, int]] = field(default_factory=dict)  # messages, by vhost and queue
    troubles: Sequence[str] = ()
    # By vhost and queue: how often a message that this cluster refuses has been requeued (see `HeldMessages`).
    returns: Mapping[str, Mapping[str, int]] = field(default_factory=dict)


def read(admin: ManagementClient, signer: Signer) -> tuple[Migration | None, ForwarderReport]:
    """Return the migration that is under way, or None, and the forwarder's report.

    Raises BrokerUnavailable if the parameters cannot be read, or if the journal has an unknown form.
    """
    values = _parameters(admin)
    if (journal := large_parameters.joined(values, MIGRATION)) is None:
        return None, ForwarderReport()
    try:
        migration = _migration(journal, signer)
    except (AttributeError, KeyError, TypeError, ValueError, WrongArgument) as error:
        problem = f"the global parameter {MIGRATION} is not the journal of a migration that this rmqcluster knows"
        remove = ToolCommand(f"rabbitmqctl clear_global_parameter {MIGRATION}")
        fix = f"Use the release that wrote it, or remove it:  {remove}"
        raise BrokerUnavailable(f"{problem}. {fix}") from error
    try:
        return migration, _report(large_parameters.joined(values, MIGRATION_REPORT) or {}, migration.user)
    except (AttributeError, KeyError, OverflowError, TypeError, ValueError):
        return migration, ForwarderReport()  # The forwarder will write a new report.


def write(admin: ManagementClient, migration: Migration, signer: Signer) -> None:
    """Store the journal, signed unless the migration's `trust` is UNSIGNED.

    Names are stored as values, never as keys, because RabbitMQ turns objects into lists of pairs, and empty objects
    into empty lists.
    """
    vhosts = [_vhost_row(vhost, routes) for vhost, routes in migration.vhosts.items()]
    journal = {key: getattr(migration, key) for key in ("url", "amqp", "ca", "user", "password")}
    journal |= {"format": FORMAT, "vhosts": vhosts, "copied": list(migration.copied.items())}
    if migration.trust is not JournalTrust.UNSIGNED:
        journal[SIGNATURE] = signer.sign(_signed(journal, migration.trust))
    summary = {"source": addresses.api_address(migration.url).endpoint, "names": list(migration.vhosts)}
    _put(admin, MIGRATION, journal | summary)


def write_report(admin: ManagementClient, report: ForwarderReport) -> None:
    forwarded, returns = (
        [{"name": vhost, "queues": list(counts.items())} for vhost, counts in by_vhost.items()]
        for by_vhost in (report.forwarded, report.returns)
    )
    total = sum(sum(counts.values()) for counts in report.forwarded.values())
    _put(admin, MIGRATION_REPORT, {**asdict(report), "forwarded": forwarded, "returns": returns, "total": total})


def remove(admin: ManagementClient) -> None:
    """Delete the report and the journal, if they exist."""
    names = (MIGRATION_REPORT, MIGRATION)
    parts = [part for part in _parameters(admin) for name in names if large_parameters.is_part(part, of=name)]
    _delete(admin, [*names, *parts])


def _parameters(admin: ManagementClient) -> large_parameters.Parameters:
    return large_parameters.by_name(admin.rows("/api/global-parameters"))


def _delete(admin: ManagementClient, names: Sequence[str]) -> None:
    for name in names:
        try:
            admin.send("DELETE", api_path("global-parameters", name))
        except StatusError as error:
            if error.status != _NOT_FOUND:
                raise


def _migration(journal: Mapping[str, Any], signer: Signer) -> Migration:
    """Parse a stored journal, and judge its signature."""
    if journal["format"] != FORMAT:
        raise ValueError(f"it has the format {journal['format']}")
    # Commands set this account's password and delete it, so it must not be anybody else's.
    if not _ACCOUNT.fullmatch(journal["user"]):
        raise ValueError("it names another's account")
    vhosts = {str(row["name"]): _routes(row) for row in journal["vhosts"]}
    matching_trusts = (
        trust for trust in JournalTrust if signer.has_signed(_signed(journal, trust), journal.get(SIGNATURE))
    )
    url = str(addresses.api_address(journal["url"]))
    listeners = [str(addresses.amqp_address(listener)) for listener in journal["amqp"]]
    ca, user, password = (str(journal[key]) for key in ("ca", "user", "password"))
    return Migration(
        url,
        listeners,
        ca,
        user,
        password,
        vhosts,
        dict(journal["copied"]),
        next(matching_trusts, JournalTrust.UNSIGNED),
    )


def _vhost_row(vhost: str, routes: Mapping[str, ForwardedQueue]) -> dict[str, Any]:
    """Return the journal's row for one vhost.

    The delivery limits are in a list of their own, because earlier releases read a queue's row by position, and would
    fail on a longer one.
    """
    queues = [[name, route.max_length, route.is_bounded, route.feeds] for name, route in routes.items()]
    return {"name": vhost, "queues": queues, "deliveries": [route.deliveries for route in routes.values()]}


def _routes(row: Mapping[str, Any]) -> dict[str, ForwardedQueue]:
    """Parse the forwarded queues in a row from `_vhost_row`. Earlier releases wrote no delivery limits."""
    limits = row.get("deliveries", [ForwardedQueue().deliveries] * len(row["queues"]))
    return {
        str(name): ForwardedQueue(max_length, is_bounded, feeds, deliveries)
        for (name, max_length, is_bounded, feeds), deliveries in zip(row["queues"], limits, strict=True)
    }


def _signed(journal: Mapping[str, Any], trust: JournalTrust) -> list[object]:
    """Return the values that the journal's signature covers."""
    return [trust, *(journal[key] for key in _SIGNED_FIELDS)]


def _report(report: Mapping[str, Any], user: str) -> ForwarderReport:
    """Parse a stored report. The result is empty if the report belongs to a migration with another account."""
    if report.get("user") != user:
        return ForwarderReport()
    troubles = [printable(trouble) for trouble in report["troubles"]]
    links = [*map(str, report["links"])]
    returns = _counts(report.get("returns", ()))
    return ForwarderReport(user, links, _counts(report["forwarded"]), troubles, returns)


def _counts(vhosts: Sequence[Mapping[str, Any]]) -> dict[str, dict[str, int]]:
    return {str(vhost["name"]): {str(name): int(count) for name, count in vhost["queues"]} for vhost in vhosts}


def _put(admin: ManagementClient, name: str, value: Mapping[str, Any]) -> None:
    """Set a global parameter, with the present time added so that `status` can show a silent forwarder."""
    stamped = {**value, "at": int(datetime.now(UTC).timestamp())}
    present = _parameters(admin)
    # An oversized journal is an earlier release's. Its forwarder may take over again, and needs the report's counts.
    stays_whole = name == MIGRATION_REPORT and not large_parameters.fits(present.get(MIGRATION))
    update = large_parameters.update(present, name, stamped, () if stays_whole else _BULKY_FIELDS[name])
    for parameter, content in update.values.items():
        admin.send("PUT", api_path("global-parameters", parameter), {"name": parameter, "value": content})
    _delete(admin, update.obsolete)
