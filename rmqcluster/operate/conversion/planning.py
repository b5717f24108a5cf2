"""Plans a conversion on the running cluster, with this machine's RabbitMQ tools. It changes nothing."""

import os
import tempfile
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqcluster.broker.definitions import conversion_facts
from rmqcluster.broker.definitions.conversion import QUORUM, TYPE, ConversionPlan, Row, WantedQueue
from rmqcluster.broker.definitions.conversion_facts import ConversionFacts
from rmqcluster.broker.definitions.conversion_planner import decide
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import find_scripts
from rmqcluster.commands import STATUS
from rmqcluster.config.settings import Rights
from rmqcluster.control import members
from rmqcluster.core.upkeep import listed
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError, WrongArgument
from rmqcluster.operate.session import Session
from rmqcluster.process.children import Children
from rmqcluster.text import printable


@dataclass(frozen=True, slots=True)
class Selection:
    """The queues that an operator has named, or without `names` all classic ones; and how their arguments change."""

    names: Sequence[str] = ()
    vhost: str | None = None
    set_arguments: Row = field(default_factory=dict)
    unset_arguments: Collection[str] = ()


def plan_conversion(
    session: Session,
    wanted: Iterable[WantedQueue] = (),
    all_in: Collection[str] = (),
    make_default: Collection[str] = (),
) -> ConversionPlan:
    """See `decide`. Raises BrokerUnavailable, StoreUnavailable and ConfigurationError; refusals are in the plan."""
    queues = tuple(wanted)
    vhosts = {*all_in, *make_default, *(queue.vhost for queue in queues)}
    return decide(read_facts(session, vhosts), queues, all_in, make_default) if vhosts else ConversionPlan()


def plan_selection(session: Session, selection: Selection) -> ConversionPlan:
    """Also raises WrongArgument."""
    facts = read_facts(session, None if selection.vhost is None else [selection.vhost])
    if selection.vhost is not None and not facts.vhosts:
        raise WrongArgument(f"there is no vhost {printable(selection.vhost)}")
    if not selection.names:
        return decide(facts, all_in=[vhost.name for vhost in facts.vhosts])
    return decide(facts, [wanted_queue(facts, selection, name) for name in selection.names])


def wanted_queue(facts: ConversionFacts, selection: Selection, name: str) -> WantedQueue:
    """Raises WrongArgument unless the name is that of exactly one queue. Pure."""
    rows = {vhost.name: queue for vhost in facts.vhosts for queue in vhost.queues if queue["name"] == name}
    if not rows:
        raise WrongArgument(printable(f"there is no queue {name} in {selection.vhost or 'any vhost'}"))
    if len(rows) > 1:
        raise WrongArgument(printable(f"there is a queue {name} in {listed(tuple(rows))}: choose one with --vhost"))
    [(vhost, queue)] = rows.items()
    if not (selection.set_arguments or selection.unset_arguments):
        return WantedQueue(vhost, name)
    kept = {key: value for key, value in queue.get("arguments", {}).items() if key not in selection.unset_arguments}
    return WantedQueue(vhost, name, {**kept, TYPE: QUORUM, **selection.set_arguments})


def read_facts(session: Session, vhosts: Collection[str] | None) -> ConversionFacts:
    """From the first broker that answers, this machine's own first."""
    settings = session.settings
    if not settings.cookie:
        raise ConfigurationError("RABBITMQ_ERLANG_COOKIE is not set: give the members' cookie, or run this on a member")
    administrator = next((account.name for account in settings.accounts if account.rights is Rights.ADMINISTRATOR), "")
    expression, view = conversion_facts.expression(vhosts, administrator), session.store.snapshot()
    older = [node for node, said in sorted(view.announcements.items()) if "convert" not in said.operations]
    scripts, trouble = find_scripts(os.environ, settings.rabbitmq_dir), "no member serves"
    with tempfile.TemporaryDirectory(prefix="rmqcluster-") as home:
        write_cookie(Path(home), settings.cookie)
        asking = replace(settings, paths=replace(settings.paths, home=Path(home)))
        ctl = Ctl(asking, Children(), scripts, scripts.first_on_path(os.environ))
        for node in sorted(members.serving(view) & session.brokers.keys(), key=lambda node: node != settings.node):
            try:
                answer = ctl.read_json(expression, deadline_seconds=conversion_facts.DEADLINE_SECONDS, node=node)
                return replace(conversion_facts.parse(answer), older_members=older)
            except CommandFailed as error:
                trouble = str(error)
    raise BrokerUnavailable(f"the queues could not be inspected: {trouble}. See: {STATUS}")
