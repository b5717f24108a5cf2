"""Plans a conversion for the running cluster, without changing anything.

It reads the facts from a broker with this machine's RabbitMQ tools, lets `planner.py` decide, and adds what `survey.py`
finds about disconnecting the clients.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from rmqcluster.access.broker_choice import evaluator, first_evaluation, members_cookie, preferring
from rmqcluster.access.session import Session
from rmqcluster.base.suggestions import did_you_mean
from rmqcluster.base.text import listed, printable
from rmqcluster.broker.definitions.conversion import QUORUM, TYPE, ConversionPlan, Row, WantedQueue
from rmqcluster.broker.definitions.mistakes import is_queue_argument
from rmqcluster.broker.definitions.reading import load
from rmqcluster.broker.erlang import json_answer
from rmqcluster.cluster.control import members
from rmqcluster.errors import ConfigurationError, WrongArgument
from rmqcluster.operate.conversion import facts as conversion_facts
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.conversion.facts import ConversionFacts, MemberFacts
from rmqcluster.operate.conversion.planner import decide, with_file_edits


@dataclass(frozen=True, slots=True)
class Selection:
    """The queues that the operator wants to convert, and the changes to their arguments.

    Without `names`, all classic queues are meant, and the changes to the arguments are not used. Without `vhost`, all
    vhosts are searched.
    """

    names: Sequence[str] = ()
    vhost: str | None = None
    set_arguments: Row = field(default_factory=dict)
    unset_arguments: Collection[str] = ()


def plan_selection(session: Session, selection: Selection) -> ConversionPlan:
    """Return the plan for the operator's selection, with caveats about contradicting rows in the definitions file.

    Raises WrongArgument if a vhost, queue or argument in the selection is unknown or ambiguous. It may also raise
    BrokerUnavailable, StoreUnavailable, CommandFailed or ConfigurationError. Refusals are part of the plan.
    """
    facts = read_facts(session, None if selection.vhost is None else [selection.vhost])
    if facts.is_too_old:
        return decide(facts)
    if selection.vhost is not None and not facts.vhosts:
        suggestion = did_you_mean(selection.vhost, _vhost_names(session))
        raise WrongArgument(f"there is no vhost {printable(selection.vhost)}{suggestion}")
    queues_by_name = _by_name(facts)
    wanted = [_wanted(queues_by_name, selection, name) for name in selection.names]
    plan = decide(facts, wanted, all_in=() if wanted else [vhost.name for vhost in facts.vhosts])
    return with_file_edits(survey.surveyed(session, plan), _defined_queues(session))


def _vhost_names(session: Session) -> list[str]:
    """Return the names of all vhosts. That is much quicker than reading their facts."""
    evaluate = evaluator(session, members_cookie(session))
    nodes = preferring(members.serving(session.store.snapshot()), session.settings.node)

    def ask(node: str) -> list[str]:
        return list(evaluate(node, json_answer("rabbit_vhost:list_names()"), conversion_facts.DEADLINE_SECONDS))

    return first_evaluation(nodes, ask, "the vhosts could not be listed")


def _defined_queues(session: Session) -> Sequence[Row]:
    """Return the queues in the definitions file.

    The result is empty if the file cannot be read here, since the conversion does not depend on it.
    """
    try:
        return (load(session.settings.paths.definitions, session.settings.vhost) or {}).get("queues", [])
    except ConfigurationError:
        return []


def _by_name(facts: ConversionFacts) -> Mapping[str, Mapping[str, Row]]:
    """Index the rows of all queues by the queue's name, and then by its vhost."""
    queues_by_name: dict[str, dict[str, Row]] = {}
    for vhost in facts.vhosts:
        for queue in vhost.queues:
            queues_by_name.setdefault(queue["name"], {})[vhost.name] = queue
    return queues_by_name


def _wanted(queues_by_name: Mapping[str, Mapping[str, Row]], selection: Selection, name: str) -> WantedQueue:
    """Return what the selection wants the queue `name` to become."""
    if not (rows_by_vhost := queues_by_name.get(name)):
        where = printable(selection.vhost or "any vhost")
        raise WrongArgument(f"there is no queue {printable(name)} in {where}{did_you_mean(name, queues_by_name)}")
    if len(rows_by_vhost) > 1:
        raise WrongArgument(
            printable(f"there is a queue {name} in {listed(tuple(rows_by_vhost))}: choose one with --vhost")
        )
    [(vhost, queue)] = rows_by_vhost.items()
    if not (selection.set_arguments or selection.unset_arguments):
        return WantedQueue(vhost, name)
    if "x-max-priority" in selection.unset_arguments:
        advice = "declare a queue without it, and fill that with `rmqcluster messages move`"
        raise WrongArgument(printable(f"a conversion keeps the x-max-priority of the queue {name}: {advice}"))
    present_arguments = queue.get("arguments", selection.unset_arguments)
    # An argument that RabbitMQ knows is no typo: an earlier run of the same command may have removed it.
    if typos := [
        key for key in selection.unset_arguments if key not in present_arguments and not is_queue_argument(key)
    ]:
        raise WrongArgument(printable(f"the queue {name} has no argument {listed(tuple(typos))}"))
    kept_arguments = {
        key: value for key, value in queue.get("arguments", {}).items() if key not in selection.unset_arguments
    }
    return WantedQueue(vhost, name, {**kept_arguments, TYPE: QUORUM, **selection.set_arguments})


def read_facts(session: Session, vhosts: Collection[str] | None) -> ConversionFacts:
    """Read the facts of these vhosts, or of all if `vhosts` is None.

    They come from the first serving broker that answers, and this machine's own is tried first. If a member announces a
    RabbitMQ that is too old to convert, no broker is asked, and the result has only the members' versions.
    """
    cookie = members_cookie(session)
    expression = conversion_facts.expression(vhosts)
    view = session.store.snapshot()
    announced_facts = ConversionFacts(
        [MemberFacts(node, announcement.version) for node, announcement in view.announcements.items()], ()
    )
    if announced_facts.is_too_old:  # Such a RabbitMQ lacks functions that the expression calls.
        return announced_facts
    evaluate = evaluator(session, cookie)
    nodes = preferring(members.serving(view), session.settings.node)

    def inspect(node: str) -> ConversionFacts:
        return conversion_facts.parse(evaluate(node, expression, conversion_facts.DEADLINE_SECONDS))

    return first_evaluation(nodes, inspect, "the queues could not be inspected")
