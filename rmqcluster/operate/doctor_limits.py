"""The check of `doctor` for accounts that have a connection limit."""

from collections.abc import Callable

from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Settings
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_queues import as_mapping, named

ABOUT = "connection limits"
USER_LIMITS = "/api/user-limits"
_FIX = (
    f"to remove it, set {table.CONNECTIONS_MAX.name}=0 on all members. For a user that you defined, set its "
    "max-connections to -1"
)


def connection_limits(ask: Callable[[str], object], settings: Settings) -> list[Finding]:
    """Name the accounts that have a limit, and its cost. This is a warning unless RMQCLUSTER_CONNECTIONS_MAX is set.

    `ask` returns the management API's answer for a path, or raises BrokerUnavailable.
    """
    try:
        accounts = _limited_accounts(ask(USER_LIMITS))
    except BrokerUnavailable as error:
        return [Finding(ABOUT, Level.UNKNOWN, f"the accounts were not checked: {shown(str(error))}")]
    if not accounts:
        return [Finding(ABOUT, Level.OK, "no account has one")]
    limits = "; ".join(f"{named(names)}: at most {limit:,}" for limit, names in sorted(accounts.items()))
    grace_period = f", for the grace period of {settings.peer_timeout_seconds:g} s or longer"
    cost = "Further clients are refused, and every login of such an account waits for a silent member"
    level = Level.WARN if settings.connections_max is None else Level.OK
    return [Finding(ABOUT, level, f"{limits}. {cost}{grace_period if settings.peer_timeout_seconds else ''}", _FIX)]


def _limited_accounts(rows: object) -> dict[int, list[str]]:
    """Group the accounts by their limit.

    A negative limit means none to RabbitMQ, and 0 locks an account on purpose, so both are left out.
    """
    if not isinstance(rows, list):
        raise BrokerUnavailable("the broker reports no limits")
    accounts: dict[int, list[str]] = {}
    for row in map(as_mapping, rows):
        limit = as_mapping(row.get("value")).get("max-connections")
        if isinstance(limit, int) and limit > 0:
            accounts.setdefault(limit, []).append(str(row.get("user")))
    return accounts
