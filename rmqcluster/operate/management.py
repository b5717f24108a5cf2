"""Questions to the management API of whichever broker answers, with the monitoring account."""

from rmqcluster.broker.admin.logins import Logins, monitor_logins
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.broker_choice import preferring, read_api
from rmqcluster.operate.session import Session

ASKED_MAX = 2


def ask_a_broker(
    session: Session,
    view: StoreView | None,
    path: str,
    seconds: float,
    without: frozenset[str] = frozenset(),
    *,
    prefer: Logins = (),
) -> object:
    """The answer of the master's broker, else of another that runs. Raises BrokerUnavailable if none answers.

    Without a `view` (Redis is lost) any broker that this machine knows may be asked. The logins to `prefer` are tried
    before the monitoring account.
    """
    if not session.settings.cookie:
        raise BrokerUnavailable("the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)")
    known = session.brokers.keys() - without
    if view is None:
        nodes = sorted(known)
    else:
        nodes = preferring(known & members.broker_views(view).keys(), view.master)[:ASKED_MAX]
    return read_api(session, nodes, [*prefer, *monitor_logins(session.settings)], path, seconds)
