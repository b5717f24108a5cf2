"""Plans a conversion on the running cluster, with this machine's RabbitMQ tools. It changes nothing."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.conversion import QUORUM, TYPE, ConversionPlan, Row, WantedQueue
from rmqcluster.broker.definitions.mistakes import is_queue_argument
from rmqcluster.broker.definitions.reading import load
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.operate.broker_choice import evaluator, first_evaluation, members_cookie, preferring
from rmqcluster.operate.conversion import facts as conversion_facts
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts
from rmqcluster.operate.conversion.planner import decide, with_file_edits
from rmqcluster.operate.session import Session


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
    if not vhosts:
        return ConversionPlan()
    return survey.surveyed(session, decide(read_facts(session, vhosts), queues, all_in, make_default))


def plan_selection(session: Session, selection: Selection) -> ConversionPlan:
    """Also raises WrongArgument."""
    facts = read_facts(session, None if selection.vhost is None else [selection.vhost])
    if facts.is_too_old:
        return decide(facts)
    if selection.vhost is not None and not facts.vhosts:
        raise WrongArgument(f"there is no vhost {printable(selection.vhost)}")
    places = _by_name(facts)
    wanted = [_wanted(places.get(name, {}), selection, name) for name in selection.names]
    plan = decide(facts, wanted, all_in=() if wanted else [vhost.name for vhost in facts.vhosts])
    return with_file_edits(survey.surveyed(session, plan), _defined_queues(session))


def _defined_queues(session: Session) -> Sequence[Row]:
    """Empty if the file cannot be read here: the conversion does not depend on it."""
    try:
        return (load(session.settings.paths.definitions, session.settings.vhost) or {}).get("queues", [])
    except ConfigurationError:
        return []


def wanted_queue(facts: ConversionFacts, selection: Selection, name: str) -> WantedQueue:
    """Raises WrongArgument unless the name is that of exactly one queue. Pure."""
    return _wanted(_by_name(facts).get(name, {}), selection, name)


def _by_name(facts: ConversionFacts) -> Mapping[str, Mapping[str, Row]]:
    """The queues of each name, by their vhost."""
    places: dict[str, dict[str, Row]] = {}
    for vhost in facts.vhosts:
        for queue in vhost.queues:
            places.setdefault(queue["name"], {})[vhost.name] = queue
    return places


def _wanted(rows: Mapping[str, Row], selection: Selection, name: str) -> WantedQueue:
    if not rows:
        raise WrongArgument(printable(f"there is no queue {name} in {selection.vhost or 'any vhost'}"))
    if len(rows) > 1:
        raise WrongArgument(printable(f"there is a queue {name} in {listed(tuple(rows))}: choose one with --vhost"))
    [(vhost, queue)] = rows.items()
    if not (selection.set_arguments or selection.unset_arguments):
        return WantedQueue(vhost, name)
    present = queue.get("arguments", selection.unset_arguments)
    # A known one may be gone because the command is run again.
    if typos := [key for key in selection.unset_arguments if key not in present and not is_queue_argument(key)]:
        raise WrongArgument(printable(f"the queue {name} has no argument {listed(tuple(typos))}"))
    kept = {key: value for key, value in queue.get("arguments", {}).items() if key not in selection.unset_arguments}
    return WantedQueue(vhost, name, {**kept, TYPE: QUORUM, **selection.set_arguments})


def read_facts(session: Session, vhosts: Collection[str] | None) -> ConversionFacts:
    """From the first broker that answers, this machine's own first."""
    cookie = members_cookie(session)
    expression, view = conversion_facts.expression(vhosts), session.store.snapshot()
    announced = ConversionFacts([MemberFacts(node, said.version) for node, said in view.announcements.items()], ())
    if announced.is_too_old:  # it lacks what the expression calls
        return announced
    older = members.unaware_of(view, OperationKind.CONVERT)
    evaluate, nodes = evaluator(session, cookie), preferring(members.serving(view), session.settings.node)

    def inspect(node: str) -> ConversionFacts:
        return conversion_facts.parse(evaluate(node, expression, conversion_facts.DEADLINE_SECONDS))

    return replace(first_evaluation(nodes, inspect, "the queues could not be inspected"), older_members=older)
