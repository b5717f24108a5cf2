"""Ends a broker of which a part hangs. An orderly stop would wait for that part for ever."""

from contextlib import suppress

from rmqcluster.base.config.keyring import keyring
from rmqcluster.broker.erlang import json_answer
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control.request import check_free, refuse
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.records import Event
from rmqcluster.errors import Busy, OperationRefused, RmqclusterError, StoreUnavailable
from rmqcluster.operate.broker_choice import evaluator, members_cookie
from rmqcluster.operate.operation_progress import operator
from rmqcluster.operate.session import Session

COMMAND = "restart-broker"
ANSWER_SECONDS = 20.0
# The delay lets the answer out. A flush could wait for the very file that hangs.
HALT = json_answer("element(1, timer:apply_after(500, erlang, halt, [0, [{flush, false}]]))")


def refusal(view: StoreView, node: str) -> RmqclusterError | None:
    """Tell why this broker must not be ended now."""
    try:
        check_free(view)
        refuse(guards.restart_broker(view, node))
    except (Busy, OperationRefused) as error:
        return error
    return None


def end_broker(session: Session, node: str) -> None:
    """Check again, since the operator may have taken long to agree, and end it. Raises CommandFailed, or a refusal."""
    if error := refusal(session.store.snapshot(), node):
        raise error
    cookie = keyring(session.settings).own or members_cookie(session)
    evaluator(session, cookie)(node, HALT, ANSWER_SECONDS)
    with suppress(StoreUnavailable):
        session.store.record_event(
            Event(operator(), COMMAND, f"ended the broker of {node}, which disconnects its clients")
        )
