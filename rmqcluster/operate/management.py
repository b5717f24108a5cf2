"""Questions to the management API of whichever broker answers, with the monitoring account."""

from rmqcluster.broker.account import MONITOR_USER, monitor_passwords
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.http import ManagementClient
from rmqcluster.config.settings import Account
from rmqcluster.control import members
from rmqcluster.core.model import StoreView
from rmqcluster.errors import BrokerRefused, BrokerUnavailable
from rmqcluster.operate.session import Session

ASKED_MAX = 2


def ask_a_broker(
    session: Session,
    view: StoreView | None,
    path: str,
    seconds: float,
    without: frozenset[str] = frozenset(),
    *,
    prefer: Account | None = None,
) -> object:
    """The answer of the master's broker, else of another that runs. Raises BrokerUnavailable if none answers.

    Without a `view` (Redis is lost) any broker that this machine knows may be asked. The account to `prefer` is tried
    before the monitoring account.
    """
    if not session.settings.cookie:
        raise BrokerUnavailable("the brokers' cookie is not configured here (RABBITMQ_ERLANG_COOKIE)")
    trouble = "no running broker is known to this machine's disk; ask again on a host of a member"
    known, tls = session.brokers, management_endpoint(session.settings).tls
    running = known.keys() if view is None else members.broker_views(view).keys()
    master = None if view is None else view.master
    order = sorted((running & known.keys()) - without, key=lambda node: (node != master, node))
    logins = [(prefer.name, prefer.password)] if prefer else []
    logins += [(MONITOR_USER, password) for password in monitor_passwords(session.settings)]
    for node in order[: len(order) if view is None else ASKED_MAX]:
        for user, password in logins:
            try:
                return ManagementClient(known[node], user, password, tls, seconds).get(path)
            except BrokerUnavailable as error:
                trouble = str(error)
                if not isinstance(error, BrokerRefused):
                    break
    raise BrokerUnavailable(trouble)
