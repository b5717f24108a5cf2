"""Lists the queues for `queues`, in all virtual hosts that its account sees. No account's permissions are changed."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from rmqcluster.access.broker_choice import ask_a_broker
from rmqcluster.access.session import Session
from rmqcluster.base.broker_statistics import read_despite_statistics, without_statistics
from rmqcluster.broker.admin.listings import TOTAL_PATH
from rmqcluster.broker.admin.logins import Logins, administrator_logins
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.status.queue_problems import PATH, Queue, queue_rows, queues_of
from rmqcluster.errors import BrokerUnavailable

READ_SECONDS = 10.0
PARAMETERS_PATH = "/api/global-parameters"
# RabbitMQ asks each queue for these counts, and 4.2 leaves out those that are down.
COUNTS_PATH = without_statistics(
    "/api/queues?enable_queue_totals=true&columns=vhost,name,messages_ready,messages_unacknowledged"
)


@dataclass(frozen=True, slots=True)
class QueueListing:
    queues: list[Queue]
    unseen: int  # how many more there are in virtual hosts that only an administrator sees
    do_statistics_hang: bool = False  # then consumers and growth are unknown


def list_queues(session: Session, view: StoreView | None) -> QueueListing:
    """List the queues, as the administrator if possible. Raises BrokerUnavailable.

    RabbitMQ shows an administrator every virtual host, but the monitoring account only those in which it has
    permissions. The queues that it cannot see are only counted.
    """
    admin = administrator_logins(session.settings)
    ask = partial(ask_a_broker, session, view, seconds=READ_SECONDS, prefer=admin)
    answer, has_statistics = read_despite_statistics(ask, PATH)
    rows = list(queue_rows(answer))
    if not has_statistics:
        rows = _with_counts(rows, ask)
    parameters = _global_parameters(session, view, admin) if admin else None
    # Being able to read the global parameters is taken as proof that the administrator's login works.
    if parameters is None:
        return QueueListing(queues_of(rows), max(0, _total(session, view) - len(rows)), not has_statistics)
    return QueueListing(queues_of(rows, parameters.get(on_purpose.PARAMETER)), 0, not has_statistics)


def _with_counts(rows: list[Mapping[str, object]], ask: Callable[[str], object]) -> list[Mapping[str, object]]:
    """Add the counts of messages that can be read without statistics."""
    try:
        counts = {(row["vhost"], row["name"]): row for row in queue_rows(ask(COUNTS_PATH))}
    except BrokerUnavailable:
        return rows
    return [{**row, **counts.get((row["vhost"], row["name"]), {})} for row in rows]


def _global_parameters(session: Session, view: StoreView | None, admin: Logins) -> dict[object, object] | None:
    """Return the global parameters by name, or None if they cannot be read, as when the administrator is refused."""
    with suppress(BrokerUnavailable):
        rows = ask_a_broker(session, view, PARAMETERS_PATH, READ_SECONDS, prefer=admin)
        if isinstance(rows, list):
            return {row.get("name"): row.get("value") for row in rows if isinstance(row, dict)}
    return None


def _total(session: Session, view: StoreView | None) -> int:
    """Count the queues of all virtual hosts, including exclusive ones. Return 0 if no broker answers."""
    with suppress(BrokerUnavailable):
        match ask_a_broker(session, view, TOTAL_PATH, READ_SECONDS):
            case {"object_totals": {"queues": int(count)}}:
                return count
    return 0
