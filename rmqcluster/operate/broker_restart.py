"""Halts a member's broker for `restart-broker`, after which its supervisor starts it again.

This is for a broker of which a part hangs: an orderly stop would wait for that part for ever.
"""

from collections.abc import Callable
from typing import Any

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.base.commands import STATUS
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import Say
from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.replicas import federation, inspection
from rmqcluster.cluster.control import guards, members
from rmqcluster.cluster.control.request import check_free_soon, refuse
from rmqcluster.cluster.core import stop_costs
from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.stop_costs import Stop
from rmqcluster.errors import Busy, CommandFailed, OperationRefused, RmqclusterError
from rmqcluster.operate.command_record import CommandRecord
from rmqcluster.operate.operation_progress import operator

Evaluate = Callable[[str, str, float], Any]  # takes a node, an Erlang expression and a timeout in seconds
ANSWER_SECONDS = 20.0
# Halts the Erlang VM after half a second, so that the answer gets out first. It does not flush, because that
# could wait for the very file that hangs.
HALT = json_answer("element(1, timer:apply_after(500, erlang, halt, [0, [{flush, false}]]))")


def refusal(session: Session, view: StoreView, node: str, *, asks_queues: bool) -> RmqclusterError | None:
    """Return the error that says why this broker must not be ended now, or None.

    With `asks_queues`, it also inspects the queues, and raises CommandFailed if that fails.
    """
    try:
        check_free_soon(view)
        refuse(guards.restart_broker(view, node))
        if asks_queues:
            _check_queues(_evaluator(session), view, node)
    except (Busy, OperationRefused) as error:
        return error
    return None


def consequences(view: StoreView, node: str) -> tuple[str, ...]:
    """List what clients will notice."""
    size = len(members.listed(view))
    if majority_of(size) >= size:
        quorum_queues = "The cluster has no majority without it, so it serves NO client until that broker is back."
    else:
        quorum_queues = "A quorum queue or stream with fewer than three replicas may stop until that broker is back."
    return (
        f"The broker of {node} ends without an orderly stop, and its clients are disconnected.",
        "Its classic queues are away until it has loaded them again, and lose their transient messages.",
        quorum_queues,
    )


def federation_costs(session: Session, node: str) -> tuple[str, ...]:
    """List what the restart would cost federated exchanges. That refuses nothing, since the broker may hang."""
    try:
        links = federation.surveyed(_evaluator(session)(node, federation.SURVEY, federation.DEADLINE_SECONDS))
    except CommandFailed:
        return ("Whether it runs federation links that would lose messages could not be read.",)
    costs = stop_costs.costs(node, has_unnamed_links=federation.are_unnamed(links))
    return tuple(f"WARNING: {cost.text}" for cost in costs)


def why_wait(report: QueueReport, node: str) -> str | None:
    """Name the queues that need this member only until their other replicas have caught up, or return None.

    A queue that would need it even then is no reason to wait.
    """
    cost = stop_costs.obstacle(Stop.RESTART_BROKER, stop_costs.costs(node, report))
    return cost.text if cost else None


def _evaluator(session: Session) -> Evaluate:
    return evaluator(session, members_cookie(session))


def _check_queues(evaluate: Evaluate, view: StoreView, node: str) -> None:
    """Inspect the queues through another member, and raise OperationRefused if one of them needs `node` for now.

    If no other member serves, nothing is checked.
    """
    inspector = min(members.serving(view) - {node}, default=None)
    if inspector is not None:
        answer = evaluate(inspector, inspection.EXPRESSION, inspection.DEADLINE_SECONDS)
        refuse(why_wait(inspection.parse(answer, inspector), node))


def end_broker(session: Session, node: str, say: Say = lambda _: None) -> None:
    """Check again, since the operator may have taken long to agree, and end the broker.

    The operation's record is held until the supervisor reports the exit, for up to ANSWER_SECONDS, so no second member
    is ended meanwhile. Raises CommandFailed, Busy or OperationRefused.
    """
    evaluate = _evaluator(session)
    record = CommandRecord(session.store, OperationKind.RESTART_BROKER, operator(), node, say)

    def is_reported_down() -> bool:
        announcement = session.store.snapshot().announcements.get(node)
        return announcement is not None and announcement.broker in (BrokerPhase.DOWN, BrokerPhase.STARTING)

    with record.held():
        view = session.store.snapshot()
        refuse(guards.restart_broker(view, node))
        _check_queues(evaluate, view, node)
        # The inspection may have taken long enough for a member to be lost.
        refuse(guards.restart_broker(session.store.snapshot(), node))
        evaluate(node, HALT, ANSWER_SECONDS)
        if not Retry(ANSWER_SECONDS, 0.1).until(is_reported_down):
            raise CommandFailed(
                f"the broker of {node} was told to end, but its supervisor has not reported its exit. See: {STATUS}"
            )
    record.end("done", f"ended the broker of {node}, which disconnects its clients")
