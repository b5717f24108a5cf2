"""The retired names of `operate`."""

from collections.abc import Collection, Iterable

from rmqcluster.broker.definitions.conversion import ConversionPlan, WantedQueue
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.operate.conversion import survey
from rmqcluster.operate.conversion.facts import ConversionFacts
from rmqcluster.operate.conversion.planner import decide
from rmqcluster.operate.conversion.planning import Selection, _by_name, _wanted, read_facts
from rmqcluster.operate.session import Session
from rmqcluster.operate.status_sources import ANSWER_SECONDS
from rmqcluster.operate.transfer.returning import _RETURN_NAME
from rmqcluster.supervisor.api.task_health import read_task_health

COMMAND = OperationKind.RESTART_BROKER.value
SCHEDULER_SECONDS = ANSWER_SECONDS


def tasks_lost_at(scheduler: tuple[str, int] | None) -> str:
    """Return when PostgreSQL was found to have started empty, or "" if no such loss is known.

    A scheduler is asked, because a member has no password for PostgreSQL.
    """
    return read_task_health(scheduler, {}).lost_at


def plan_conversion(
    session: Session,
    wanted: Iterable[WantedQueue] = (),
    all_in: Collection[str] = (),
    make_default: Collection[str] = (),
) -> ConversionPlan:
    """Read the cluster, and return the plan. The arguments are those of `planner.decide`.

    Refusals are part of the plan. Raises BrokerUnavailable, StoreUnavailable, CommandFailed or ConfigurationError.
    """
    queues = tuple(wanted)
    vhosts = {*all_in, *make_default, *(queue.vhost for queue in queues)}
    if not vhosts:
        return ConversionPlan()
    return survey.surveyed(session, decide(read_facts(session, vhosts), queues, all_in, make_default))


def wanted_queue(facts: ConversionFacts, selection: Selection, name: str) -> WantedQueue:
    """Find the queue of this name in the facts, and apply the selection's changes to its arguments.

    Raises WrongArgument unless exactly one queue has that name, or if an argument to unset looks like a typo.
    """
    return _wanted(_by_name(facts).get(name, {}), selection, name)


def is_return_exchange(name: str) -> bool:
    return _RETURN_NAME.fullmatch(name) is not None
