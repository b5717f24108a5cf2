"""The record of a purge or a deletion of a queue that held messages, as the brokers' detectors report it. Pure."""

from dataclasses import dataclass
from enum import StrEnum

LARGE_MESSAGES = 1000  # a loss of this many messages is notified


class LossKind(StrEnum):
    """How a queue lost its messages. The values are stored."""

    PURGE = "purge"
    DELETION = "deletion"


@dataclass(frozen=True, slots=True)
class QueueLoss:
    """One purge or deletion."""

    id: str  # the same on every broker
    kind: LossKind
    at: float  # when it began, in Unix seconds by the clock of `node`'s host
    vhost: str
    queue: str
    messages: int | None  # those that were ready; None if the queue was down, or a stream could not be counted
    account: str  # "rabbitmqctl" for RabbitMQ's tools, and "" if it is unknown
    node: str  # the broker through which it was requested
    is_classic: bool = False  # no backup has the messages of a classic queue


@dataclass(frozen=True, slots=True)
class PlacedLoss(QueueLoss):
    """A loss with its place in the queue's history, which puts it in order with backups."""

    replicas: tuple[int, ...] = ()  # their ids, of which a queue that is declared again has none; empty if unknown
    index: int | None = None  # its place in a quorum queue's log; None if unknown
