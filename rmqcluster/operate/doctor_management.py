"""The check of `doctor` for settings that close the management API to commands, and for statistics that do not work."""

from functools import partial

from rmqcluster.base.commands import Advice
from rmqcluster.broker.admin import statistics
from rmqcluster.broker.admin.logins import administrator_logins, get_with, monitor_logins
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.conf.management_access import CONSEQUENCE
from rmqcluster.broker.http import ApiClosed, ManagementClient
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate.broker_choice import own_first
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_queues import as_mapping
from rmqcluster.operate.session import Session

ABOUT = "management API"
OVERVIEW = "/api/overview?columns=disable_stats"
READ_SECONDS = 5.0
_PLUGIN_FIX = "add rabbitmq_management to enabled_plugins, or correct management.tcp.ip or management.ssl.ip"
_STATISTICS_FIX = "remove management.disable_stats and management_agent.disable_metrics_collector from rabbitmq.conf"


def management_api(session: Session, view: StoreView | None) -> list[Finding]:
    """Check the management API of one serving member, this machine's if possible.

    No finding is WRONG, because the cluster works without that API. There is none at all without a `view` of Redis, or
    if this machine knows the address of no serving member.
    """
    serving = members.serving(view) if view is not None else frozenset()
    node = next((node for node in own_first(session) if node in serving), None)
    if node is None:
        return []
    settings = session.settings
    client = ManagementClient(session.brokers[node], tls=management_endpoint(settings).tls, seconds=READ_SECONDS)
    ask = partial(get_with, [*monitor_logins(settings), *administrator_logins(settings)], client)
    try:
        overview, has_statistics = statistics.read_despite_statistics(ask, OVERVIEW)
    except ApiClosed as error:
        return [Finding(ABOUT, Level.WARN, f"{error.setting} closes that of {node}. {CONSEQUENCE}", error.fix)]
    except BrokerUnavailable as error:
        if isinstance(error.__cause__, ConnectionRefusedError):
            closed = f"{node} serves, but nothing listens at {client.address}. {CONSEQUENCE}"
            return [Finding(ABOUT, Level.WARN, f"{closed}, and so do `queues`, `backup` and `convert`", _PLUGIN_FIX)]
        return [Finding(ABOUT, Level.UNKNOWN, shown(str(error)))]
    if not has_statistics:
        problem = f"that of {node} answers, but its statistics did not within {READ_SECONDS:g} s"
        fix = Advice("if that lasts, restart the statistics; clients do not notice:  ", statistics.RESTART)
        return [Finding(ABOUT, Level.WARN, f"{problem}: `queues` shows no consumers, and the console hangs", fix)]
    if as_mapping(overview).get("disable_stats") is True:
        effect = "`queues` shows no counts, and `messages` needs the cookie to see how near the alarms are"
        return [Finding(ABOUT, Level.WARN, f"{node} keeps no statistics: {effect}", _STATISTICS_FIX)]
    return [Finding(ABOUT, Level.OK, f"that of {node} answers")]
