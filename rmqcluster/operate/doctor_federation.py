"""The check of `doctor` for federated exchanges whose links would not find their upstream queues on another member."""

from collections.abc import Callable, Mapping

from rmqcluster.base.commands import Advice, ToolCommand, with_names
from rmqcluster.base.steps import steps
from rmqcluster.broker.replicas.federation import DEADLINE_SECONDS, SURVEY, ExchangeLinks, surveyed
from rmqcluster.cluster.control.members import broker_views
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.status.format import shown
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.broker_choice import evaluator, members_cookie
from rmqcluster.operate.doctor_checks import Finding, Level
from rmqcluster.operate.doctor_queues import OVERVIEW, as_mapping
from rmqcluster.operate.session import Session

ABOUT = "federation"
_EXCHANGE_TYPE = "x-federation-upstream"  # a broker has it if the plugin runs


def federation_links(session: Session, view: StoreView | None, ask: Callable[[str], object]) -> list[Finding]:
    """Ask the running members for their links, and judge them. Without a federated exchange there is no finding.

    `ask` returns the management API's answer for a path, or raises BrokerUnavailable.
    """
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
        return [Finding(ABOUT, Level.UNKNOWN, f"the links were not checked: {shown(str(error))}")]
    return judge({node: links for node, links in answers.items() if links})


def judge(links_by_node: Mapping[str, ExchangeLinks]) -> list[Finding]:
    """Tell whether the links can move to another member, and if not, how to name the cluster safely."""
    if not links_by_node:
        return []
    busiest = max(links_by_node.values(), key=lambda links: links.count)
    if not busiest.is_named:
        return [_unnamed(busiest.cluster_name)]
    if busiest.is_named_at_boot:
        problem = "each member that boots sets the cluster's name again, which restarts the links and can lose messages"
        return [Finding(ABOUT, Level.WARN, problem, "remove cluster_name from rabbitmq.conf; the name stays")]
    all_clear = f"the upstream queues are named after the cluster, {shown(busiest.cluster_name)}"
    return [Finding(ABOUT, Level.OK, all_clear)]


def _unnamed(name_in_use: str) -> Finding:
    """Advise the name that most upstream queues have already, so that those which RabbitMQ keeps stay in use."""
    problem = "the cluster has no name, so a link that moves to another member leaves its messages behind"
    naming = ToolCommand(with_names("rabbitmqctl set_cluster_name", name_in_use))
    fix = steps(
        "pause the publishers on the upstreams, and wait until this cluster's federation queues there are empty",
        Advice("then name the cluster, which restarts the links and deletes those queues: ", naming),
        "resume the publishers once the upstreams have the queues again",
    )
    return Finding(ABOUT, Level.WARN, problem, fix)
