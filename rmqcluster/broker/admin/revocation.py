"""Ends the access that an old password or a removed account still has, and tells a plan who is disconnected.

RabbitMQ checks a password only when a client connects, so open connections have to be closed as well.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.base.config.settings import Rights
from rmqcluster.base.text import listed, printable
from rmqcluster.broker.admin.definitions_comparison import Compared
from rmqcluster.broker.definitions import rows
from rmqcluster.broker.definitions.comparison import Action, Cause, RowDifference
from rmqcluster.broker.definitions.disconnections import Disconnection, disconnections
from rmqcluster.broker.definitions.leftovers import TAG
from rmqcluster.broker.definitions.rows import SEALED, Row
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.erlang.modules import Modules

SECONDS = 60.0  # the deadline for one expression
# How long schedulers and workers keep their connections. They get their new passwords after the brokers, and a worker
# that is being replaced still has to report the tasks that it is finishing, which a stack allows an hour.
HANDOVER_SECONDS = 2 * 3600
CONNECTIONS_SHOWN = 10
_REVOCATION = Modules("rmqcluster_revocation")


def expressions(comparison: Compared, changes: Sequence[RowDifference]) -> Iterator[str]:
    """Yield the Erlang expressions to evaluate once these changes are imported. Each is safe to repeat."""
    by_delay: dict[int, list[str]] = defaultdict(list)
    for row in _with_new_password(comparison, changes):
        by_delay[HANDOVER_SECONDS if _is_of_tasks(row) else 0].append(row["name"])
    for seconds, names in by_delay.items():
        reason = as_json("the password of this account has changed")
        yield _REVOCATION.call("close_connections", as_json(names), reason, 1000 * seconds)
    for change in changes:
        if change.action is Action.DISABLE:
            yield _REVOCATION.call("disable_account", as_json(change.row["name"]), as_json(change.row["vhosts"]))


def warnings(comparison: Compared, evaluate: Callable[[str], Any], *, removes: bool) -> Iterator[str]:
    """Yield a line for each account whose connections rmqcluster or RabbitMQ may close, which lists them.

    `evaluate` asks a broker, and `removes` says that leftovers are to be removed.
    """
    fate = "Its removal closes" if removes else "Correcting the drift disables it, and closes"
    outcomes = {
        row["name"]: "gets another password, which closes"
        for row in _with_new_password(comparison, comparison.differences)
    }
    outcomes |= {
        difference.row["name"]: f"is no longer configured. {fate}"
        for difference in comparison.differences
        if difference.action is Action.DISABLE
    }
    by_permissions = _by_permissions(comparison, removes=removes)
    accounts = sorted({*outcomes, *(disconnection.account for disconnection in by_permissions)})
    connections = evaluate(_REVOCATION.call("connections_of", as_json(accounts))) if accounts else ()

    def names(account: str, vhost: str | None = None) -> tuple[str, ...]:
        own = (row for row in connections if row[0] == account)
        return tuple(sorted(str(name) for _, its_vhost, name in own if vhost in (None, its_vhost)))

    closures = {f"account {account} {outcome} its connections": names(account) for account, outcome in outcomes.items()}
    closures |= {f"{condition}{closed}": names(*closed) for closed, condition in by_permissions.items()}
    for closure, closed_names in closures.items():
        if closed_names:
            yield printable(f"{closure}: {listed(closed_names, CONNECTIONS_SHOWN)}", 1000)


def _by_permissions(comparison: Compared, *, removes: bool) -> dict[Disconnection, str]:
    """Return whom RabbitMQ disconnects, each with the words for the condition on which that depends, if any."""

    def agreeing_to(*causes: Cause) -> list[Disconnection]:
        imported: dict[str, list[Row]] = defaultdict(list)
        removed: dict[str, list[Row]] = defaultdict(list)
        agreed = {difference.key for difference in comparison.differences if difference.cause in causes}
        for change in comparison.changes(agreed):
            (removed if change.action is Action.REMOVE else imported)[change.section].append(change.row)
        return disconnections(comparison.broker.version, comparison.broker.definitions, imported, removed)

    certain = agreeing_to(Cause.LEFTOVER) if removes else agreeing_to()
    return dict.fromkeys(agreeing_to(Cause.DRIFT), "if the drift is corrected, ") | dict.fromkeys(certain, "")


def _with_new_password(comparison: Compared, changes: Sequence[RowDifference]) -> Iterator[Row]:
    """Yield the rows of the accounts whose password these changes replace, or an interrupted run has replaced.

    An account that rmqcluster only now takes over is left out, so that an adoption disconnects nobody.
    """
    changed = {change.key for change in changes if change.replaces_password}
    ours = {row["name"] for row in comparison.broker.definitions["users"] if TAG in rows.tags(row)} - {MONITOR_USER}
    for row in comparison.wanted.of("users"):
        key = rows.key("users", row)
        is_edited = comparison.history.has_other_password(key, comparison.wanted.digests[key])
        if row["name"] in ours and SEALED not in row and (key in changed or is_edited):
            yield row


def _is_of_tasks(account: Row) -> bool:
    return not rows.tags(account).isdisjoint({str(Rights.SCHEDULER), str(Rights.WORKER)})
