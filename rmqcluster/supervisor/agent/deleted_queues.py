"""Tells the operator of defined queues that were deleted, since nothing shows the loss once they are declared again."""

from collections.abc import Callable
from uuid import uuid4

from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.core.upkeep import listed
from rmqcluster.supervisor.agent.journal import Journal

KIND = "deleted"
NAMES_MAX = 20


def report_deleted_queues(
    node: str, journal: Journal, submit: Callable[[Event], None], queues: tuple[str, ...]
) -> None:
    """Log each of the `queues`, and submit one event for all of them, which the members notify."""
    for queue in queues:
        journal.say(_in_words((queue,)), kind=KIND)
    submit(Event(node, KIND, _in_words(queues), operation=f"{KIND}-{uuid4().hex}", code=Code.QUEUE_DELETED))


def _in_words(queues: tuple[str, ...]) -> str:
    # The names come last, because the history cuts off a long text.
    if len(queues) == 1:
        return f"a defined queue was deleted, and is declared again without its messages: {queues[0]}"
    names = listed(queues, NAMES_MAX)
    return f"{len(queues)} defined queues were deleted, and are declared again without their messages: {names}"
