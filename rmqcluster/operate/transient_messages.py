"""Counts the messages that a member would lose by stopping, for the plan of a restart or a stop."""

from typing import Any

from rmqcluster.broker.erlang import function, json_call
from rmqcluster.operate.broker_choice import evaluator, members_cookie
from rmqcluster.operate.session import Session

SECONDS = 60.0
_COUNT = json_call(function("node/transient_messages"))


def transient_messages(session: Session, node: str) -> Any:
    """Return the vhost, name and count of each of this node's queues with transient messages. Raises CommandFailed."""
    return evaluator(session, members_cookie(session), repeatable=True)(node, _COUNT, SECONDS)
