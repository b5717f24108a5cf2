"""Has the running brokers use certificate files that were just replaced, for a rollout.

Erlang would notice the new files by itself within about two minutes. The supervisors read them again at once.
"""

from collections.abc import Iterable

from rmqcluster.broker.erlang import function, json_call
from rmqcluster.errors import CommandFailed
from rmqcluster.operate.broker_choice import evaluator, members_cookie
from rmqcluster.operate.session import Session

SECONDS = 20.0
_RELOAD = json_call(function("node/reload_certificates"))


def reload_certificates(session: Session, nodes: Iterable[str]) -> list[str]:
    """Make these brokers read their PEM files again, and return those that did not answer."""
    evaluate = evaluator(session, members_cookie(session), repeatable=True)
    unanswered = []
    for node in nodes:
        try:
            evaluate(node, _RELOAD, SECONDS)
        except CommandFailed:
            unanswered.append(node)
    return unanswered
