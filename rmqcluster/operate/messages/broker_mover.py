"""Moves messages within a virtual host inside the brokers, where they keep the name of their exchange."""

from collections.abc import Callable

from rmqcluster.base.text import printable
from rmqcluster.broker.definitions.translation import OLDEST
from rmqcluster.broker.node import mover
from rmqcluster.broker.node.mover import MoveSlice
from rmqcluster.cluster.core.versions import NEWEST, is_older, series
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError
from rmqcluster.operate.broker_choice import evaluator
from rmqcluster.operate.session import Session
from rmqcluster.operate.transfer.link import TransferFailed
from rmqcluster.operate.transfer.mover import MovedMessages, Progress, counted

NextSlice = Callable[[int | None], MoveSlice]  # gets the limit


class CannotMoveInside(Exception):
    """Says why. Nothing was moved, and AMQP may still work."""


def connect(session: Session, version: str, node: str, vhost: str, source: str, target: str) -> NextSlice:
    """Tries it on `node`, without a message. Raises CannotMoveInside."""
    numbers, cookie = series(version), session.settings.cookie
    if numbers is None or numbers > NEWEST or is_older(version, OLDEST):  # it calls RabbitMQ's internal functions
        raise CannotMoveInside(f"rmqcluster cannot do that on RabbitMQ {printable(version)}")
    if not cookie:
        raise CannotMoveInside("RABBITMQ_ERLANG_COOKIE is not set")

    def next_slice(limit: int | None) -> MoveSlice:
        expression = mover.expression(vhost, source, target, limit)
        return MoveSlice.of(evaluate(node, expression, mover.SLICE_SECONDS))

    try:
        evaluate = evaluator(session, cookie)
        next_slice(0)
    except (CommandFailed, ConfigurationError) as error:
        raise CannotMoveInside(str(error)) from error
    return next_slice


def move(next_slice: NextSlice, source: str, target: str, limit: int | None, progress: Progress) -> MovedMessages:
    """What waits now, or its first `limit` messages. Raises as a `Mover` does."""
    with counted(f"moving {source} to {target}") as moved:
        while limit != 0:
            progress(moved.messages)
            try:
                part = next_slice(limit)
            except CommandFailed as error:
                raise BrokerUnavailable(f"{error}; the broker may have gone on for a few seconds") from error
            moved.messages, moved.bytes, limit = moved.messages + part.messages, moved.bytes + part.bytes, part.left
            moved.targets.update({target: part.messages} if part.messages else {})
            if part.stop_code:
                raise TransferFailed(part.stop_words, part.stop_code)
    return moved
