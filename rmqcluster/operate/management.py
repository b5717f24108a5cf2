"""Questions to the management API of whichever broker answers, with the monitoring account."""

from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import ManagementClient
from rmqcluster.control import members
from rmqcluster.core.model import StoreView
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from rmqcluster.operate.session import Session

ASKED_MAX = 2


def ask_a_broker(
    session: Session, view: StoreView | None, path: str, seconds: float, without: frozenset[str] = frozenset()
) -> object:
    """The answer of the master's broker, else of another that runs. Raises BrokerUnavailable if none answers.

    Without a `view` (Redis is lost) any broker that this machine knows may be asked.
    """
    if not session.settings.cookie:
        raise BrokerUnavailable("the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)")
    trouble = "no running broker is known to this machine's disk; ask again on a host of a member"
    known, tls = session.brokers, management_endpoint(session.settings).tls
    running = known.keys() if view is None else members.broker_views(view).keys()
    master = None if view is None else view.master
    order = sorted((running & known.keys()) - without, key=lambda node: (node != master, node))
    for node in order[: len(order) if view is None else ASKED_MAX]:
        for password in monitor_passwords(session.settings):
            try:
                return ManagementClient(known[node], MONITOR_USER, password, tls, seconds).get(path)
            except BrokerUnavailable as error:
                trouble = str(error)
                if not isinstance(error, BrokerRefused):
                    break
    raise BrokerUnavailable(trouble)
