"""Moves messages between two queues of one virtual host inside the broker, instead of over AMQP.

That way they keep the name of their exchange. The Erlang code of `broker/node/mover.py` does the work, in *slices* of a
few seconds each.
"""

from collections.abc import Callable

from rmqcluster.access.broker_choice import evaluator, members_cookie
from rmqcluster.access.session import Session
from rmqcluster.base.text import printable
from rmqcluster.broker.node import mover
from rmqcluster.broker.node.mover import MoveSlice
from rmqcluster.cluster.core.versions import BROKER_MOVES
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.mover import MovedMessages, Progress, counted

# moves one slice, given how many messages are still to be moved, or None for all
NextSlice = Callable[[int | None], MoveSlice]


class CannotMoveInside(Exception):
    """The messages cannot be moved inside the broker, for the reason given. None was moved, and AMQP may still work."""


def connect(session: Session, version: str, node: str, vhost: str, source: str, target: str) -> NextSlice:
    """Return a function that moves one slice on `node`, after trying it out with no messages.

    Raises CannotMoveInside if this RabbitMQ `version` is not supported, the cookie is missing, or the trial fails.
    """
    # The Erlang code calls RabbitMQ's internal functions, so it runs only on versions that it is known to fit.
    if not BROKER_MOVES.works_on(version):
        raise CannotMoveInside(f"rmqcluster cannot do that on RabbitMQ {printable(version)}")

    def next_slice(limit: int | None) -> MoveSlice:
        expression = mover.expression(vhost, source, target, limit)
        return MoveSlice.of(evaluate(node, expression, mover.SLICE_SECONDS))

    try:
        evaluate = evaluator(session, members_cookie(session))
        next_slice(0)
    except (CommandFailed, ConfigurationError) as error:
        raise CannotMoveInside(str(error)) from error
    return next_slice


def move(next_slice: NextSlice, source: str, target: str, limit: int | None, progress: Progress) -> MovedMessages:
    """Move the messages that are ready now, or the first `limit` of them. Raises the same errors as a `Mover`."""
    with counted(f"moving {source} to {target}") as moved:
        while limit != 0:
            progress(moved.messages)
            try:
                move_slice = next_slice(limit)
            except CommandFailed as error:
                raise BrokerUnavailable(f"{error}; the broker may have gone on for a few seconds") from error
            moved.messages = moved.messages + move_slice.messages
            moved.bytes = moved.bytes + move_slice.bytes
            limit = move_slice.left
            moved.targets.update({target: move_slice.messages} if move_slice.messages else {})
            if move_slice.stop_code:
                raise TransferFailed(move_slice.stop_words, move_slice.stop_code)
    return moved
