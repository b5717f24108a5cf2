"""The checks of `doctor` for what the running brokers offer: logins, the management API, limits and federation.

Where a check takes `ask`, that returns the management API's answer for a path, or raises BrokerUnavailable.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial

from rmqcluster.access.broker_choice import evaluator, members_cookie, own_first
from rmqcluster.access.session import Session
from rmqcluster.base.broker_statistics import read_despite_statistics
from rmqcluster.base.commands import Advice, ToolCommand, with_names
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.steps import steps
from rmqcluster.broker.admin.logins import administrator_logins, get_with, monitor_logins
from rmqcluster.broker.conf.endpoints import management_endpoint
from rmqcluster.broker.conf.management_access import CONSEQUENCE
from rmqcluster.broker.http import ApiClosed, ManagementClient
from rmqcluster.broker.replicas.federation import DEADLINE_SECONDS, SURVEY, ExchangeLinks, surveyed
from rmqcluster.cluster.control import members
from rmqcluster.cluster.control.members import broker_views
from rmqcluster.cluster.core.logins import SETTING, accepts_logins
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.status.format import names, shown
from rmqcluster.cluster.status.model import Status
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_queues import OVERVIEW, as_mapping, named

MANAGEMENT = "management API"
STATISTICS_OVERVIEW = "/api/overview?columns=disable_stats"
READ_SECONDS = 5.0
_PLUGIN_FIX = "add rabbitmq_management to enabled_plugins, or correct management.tcp.ip or management.ssl.ip"
_STATISTICS_FIX = "remove management.disable_stats and management_agent.disable_metrics_collector from rabbitmq.conf"
LIMITS = "connection limits"
USER_LIMITS = "/api/user-limits"
_LIMIT_FIX = (
    f"to remove it, set {table.CONNECTIONS_MAX.name}=0 on all members. For a user that you defined, set its "
    "max-connections to -1"
)
FEDERATION = "federation"
_EXCHANGE_TYPE = "x-federation-upstream"  # a broker has it if the plugin runs

# Both parts are temporary children, which their supervisors forget and cannot restart.
_RESTART_STATISTICS_PARTS = (
    "[begin rpc:multicall(supervisor, terminate_child, [Top, Part]), rpc:multicall(Top, start_child, []) end "
    "|| {Top, Part} <- [{rabbit_mgmt_agent_sup_sup, rabbit_mgmt_agent_sup}, "
    "{rabbit_mgmt_sup_sup, rabbit_mgmt_sup}]], ok."
)
RESTART_STATISTICS = ToolCommand(f"rabbitmqctl eval '{_RESTART_STATISTICS_PARTS}'")


def logins(status: Status) -> Iterator[Finding]:
    """Name the serving members whose last login check succeeded, and those that have no result.

    Failed checks are left out, because `doctor` already takes those from `status`.
    """
    serving = [member for member in status.members if member.serves and member.takes_clients]
    if accepting := [member.node for member in serving if accepts_logins(member.logins)]:
        yield Finding("logins", Level.OK, f"the last login check succeeded on {names(accepting)}")
    unconfirmed = [
        member.node
        for member in serving
        if member.node not in accepting and not any(check.has_failed for check in member.logins or ())
    ]
    if unconfirmed:
        is_off = all(member.logins == () for member in serving if member.node in unconfirmed)
        fix = f"to turn the check on, set {SETTING}=60" if is_off else ""
        yield Finding("logins", Level.UNKNOWN, f"no login is confirmed on {names(unconfirmed)}", fix)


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
        overview, has_statistics = read_despite_statistics(ask, STATISTICS_OVERVIEW)
    except ApiClosed as error:
        return [Finding(MANAGEMENT, Level.WARN, f"{error.setting} closes that of {node}. {CONSEQUENCE}", error.fix)]
    except BrokerUnavailable as error:
        if isinstance(error.__cause__, ConnectionRefusedError):
            closed = f"{node} serves, but nothing listens at {client.address}. {CONSEQUENCE}"
            return [
                Finding(MANAGEMENT, Level.WARN, f"{closed}, and so do `queues`, `backup` and `convert`", _PLUGIN_FIX)
            ]
        return [Finding(MANAGEMENT, Level.UNKNOWN, shown(str(error)))]
    if not has_statistics:
        problem = f"that of {node} answers, but its statistics do not"
        fix = Advice("if that lasts, restart the statistics; clients do not notice:  ", RESTART_STATISTICS)
        return [Finding(MANAGEMENT, Level.WARN, f"{problem}: `queues` shows no consumers, and the console hangs", fix)]
    if as_mapping(overview).get("disable_stats") is True:
        effect = "`queues` shows no counts, and `messages` needs the cookie to see how near the alarms are"
        return [Finding(MANAGEMENT, Level.WARN, f"{node} keeps no statistics: {effect}", _STATISTICS_FIX)]
    return [Finding(MANAGEMENT, Level.OK, f"that of {node} answers")]


def connection_limits(ask: Callable[[str], object], settings: Settings) -> list[Finding]:
    """Name the accounts that have a limit, and its cost. It is a warning unless RMQCLUSTER_CONNECTIONS_MAX is set."""
    try:
        accounts = _limited_accounts(ask(USER_LIMITS))
    except BrokerUnavailable as error:
        return [Finding(LIMITS, Level.UNKNOWN, f"the accounts were not checked: {shown(str(error))}")]
    if not accounts:
        return [Finding(LIMITS, Level.OK, "no account has one")]
    limits = "; ".join(f"{named(names)}: at most {limit:,}" for limit, names in sorted(accounts.items()))
    grace_period = f", for the grace period of {settings.peer_timeout_seconds:g} s or longer"
    cost = "Further clients are refused, and every login of such an account waits for a silent member"
    level = Level.WARN if settings.connections_max is None else Level.OK
    return [
        Finding(LIMITS, level, f"{limits}. {cost}{grace_period if settings.peer_timeout_seconds else ''}", _LIMIT_FIX)
    ]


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


def federation_links(session: Session, view: StoreView | None, ask: Callable[[str], object]) -> list[Finding]:
    """Ask the running members for their links, and judge them. Without a federated exchange there is no finding."""
    try:
        exchange_types = as_mapping(ask(OVERVIEW)).get("exchange_types")
    except BrokerUnavailable:
        return []  # the checks of the queues report this
    rows = exchange_types if isinstance(exchange_types, list) else []
    if all(as_mapping(row).get("name") != _EXCHANGE_TYPE for row in rows):
        return []
    nodes = sorted(session.brokers if view is None else broker_views(view))
    try:
        evaluate = evaluator(session, members_cookie(session), repeatable=True)
        answers = {node: surveyed(evaluate(node, SURVEY, DEADLINE_SECONDS)) for node in nodes}
    except (CommandFailed, ConfigurationError) as error:
        return [Finding(FEDERATION, Level.UNKNOWN, f"the links were not checked: {shown(str(error))}")]
    return judge_links({node: links for node, links in answers.items() if links})


def judge_links(links_by_node: Mapping[str, ExchangeLinks]) -> list[Finding]:
    """Tell whether the links can move to another member, and if not, how to name the cluster safely."""
    if not links_by_node:
        return []
    busiest = max(links_by_node.values(), key=lambda links: links.count)
    if not busiest.is_named:
        return [_unnamed(busiest.cluster_name)]
    if busiest.is_named_at_boot:
        problem = "each member that boots sets the cluster's name again, which restarts the links and can lose messages"
        return [Finding(FEDERATION, Level.WARN, problem, "remove cluster_name from rabbitmq.conf; the name stays")]
    all_clear = f"the upstream queues are named after the cluster, {shown(busiest.cluster_name)}"
    return [Finding(FEDERATION, Level.OK, all_clear)]


def _unnamed(name_in_use: str) -> Finding:
    """Advise the name that most upstream queues have already, so that those which RabbitMQ keeps stay in use."""
    problem = "the cluster has no name, so a link that moves to another member leaves its messages behind"
    naming = ToolCommand(with_names("rabbitmqctl set_cluster_name", name_in_use))
    fix = steps(
        "pause the publishers on the upstreams, and wait until this cluster's federation queues there are empty",
        Advice("then name the cluster, which restarts the links and deletes those queues: ", naming),
        "resume the publishers once the upstreams have the queues again",
    )
    return Finding(FEDERATION, Level.WARN, problem, fix)
