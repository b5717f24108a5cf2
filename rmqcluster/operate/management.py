"""Reads the management API of whichever broker answers, by default with the monitoring account."""

from rmqcluster.broker.admin.logins import Logins, monitor_logins
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.broker_choice import preferring, read_api
from rmqcluster.operate.session import Session

ASKED_MAX = 2  # how many of the brokers that Redis lists as running are tried


def ask_a_broker(
    session: Session,
    view: StoreView | None,
    path: str,
    seconds: float,
    without: frozenset[str] = frozenset(),
    *,
    prefer: Logins = (),
) -> object:
    """GET `path` from the master's broker, or else from another running one. Raises BrokerUnavailable.

    At most ASKED_MAX brokers are tried. But without a `view` of Redis, every broker that this machine knows may be
    asked. The nodes in `without` never are. The logins in `prefer` are tried before the monitoring account.
    """
    if not session.settings.cookie:
        raise BrokerUnavailable("the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)")
    candidates = session.brokers.keys() - without
    if view is None:
        nodes = sorted(candidates)
    else:
        nodes = preferring(candidates & members.broker_views(view).keys(), view.master)[:ASKED_MAX]
    return read_api(session, nodes, [*prefer, *monitor_logins(session.settings)], path, seconds)
