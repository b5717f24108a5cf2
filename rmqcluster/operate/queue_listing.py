"""Lists the queues for `queues`, in all virtual hosts that its account sees. No account's permissions are changed."""

from contextlib import suppress
from dataclasses import dataclass

from rmqcluster.broker.admin.listings import TOTAL_PATH
from rmqcluster.broker.admin.logins import Logins, administrator_logins
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.queues import on_purpose
from rmqcluster.cluster.status.queue_problems import PATH, Queue, queue_rows, queues_of
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.management import ask_a_broker
from rmqcluster.operate.session import Session

READ_SECONDS = 10.0
PARAMETERS_PATH = "/api/global-parameters"


@dataclass(frozen=True, slots=True)
class QueueListing:
    queues: list[Queue]
    unseen: int  # how many more there are in virtual hosts that only an administrator sees


def list_queues(session: Session, view: StoreView | None) -> QueueListing:
    """List the queues, as the administrator if possible. Raises BrokerUnavailable.

    RabbitMQ shows an administrator every virtual host, but the monitoring account only those in which it has
    permissions. The queues that it cannot see are only counted.
    """
    admin = administrator_logins(session.settings)
    rows = list(queue_rows(ask_a_broker(session, view, PATH, READ_SECONDS, prefer=admin)))
    parameters = _global_parameters(session, view, admin) if admin else None
    # Being able to read the global parameters is taken as proof that the administrator's login works.
    if parameters is None:
        return QueueListing(queues_of(rows), max(0, _total(session, view) - len(rows)))
    return QueueListing(queues_of(rows, parameters.get(on_purpose.PARAMETER)), 0)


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
