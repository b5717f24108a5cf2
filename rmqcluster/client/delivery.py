"""`Delivery`, a message that a consumer has handed to the application, and helpers that read its headers.

To *settle* a delivery is to acknowledge, reject or dead-letter it.
"""

from dataclasses import dataclass, field
from typing import Protocol

import pika
from pika.channel import Channel

from rmqcluster.client.dead_letters import COUNT_HEADER

# The ways in which a delivery can be settled.
ACK = "ack"
REQUEUE = "requeue"
GIVE_UP = "give up"  # rejected without requeueing
MOVED = "moved"  # acknowledged, but its id is not remembered, because it may return from the dead-letter queue

HOPS_HEADER = "x-rmqcluster-hops"  # how often `Bus.hand_over` has passed the message on


class _Settler(Protocol):
    """The consumer that has received a delivery."""

    def _settle(self, delivery: "Delivery", settlement: str) -> None: ...

    def _dead_letter(self, delivery: "Delivery", reason: str) -> None: ...


@dataclass(frozen=True, slots=True, eq=False)
class Delivery:
    """A message that a `Consumer` has received.

    Settle it once, with `ack`, `reject` or `dead_letter`. Any thread may do so. If `redelivered` is true, the message
    may have been handed out before.
    """

    body: bytes
    properties: pika.BasicProperties
    queue: str
    exchange: str
    routing_key: str
    redelivered: bool  # it may have been handed out before
    _tag: int = field(repr=False)  # AMQP's delivery tag
    _subscription: str = field(repr=False)  # AMQP's consumer tag
    _channel: Channel = field(repr=False)
    _consumer: _Settler = field(repr=False)
    _retries: int = field(default=0, repr=False)  # for a retry inside this consumer, the failures so far
    _key: str = field(init=False, repr=False)  # see `_key_of`; it is stored because a handler may edit `properties`

    def __post_init__(self) -> None:
        object.__setattr__(self, "_key", _key_of(self))

    @property
    def message_id(self) -> str | None:
        """The `message_id` property as text, or None if the publisher set none."""
        message_id = self.properties.message_id
        return None if message_id is None else str(message_id)

    def ack(self) -> None:
        """Acknowledge the message, so that it is not handed out again.

        The acknowledgement can be lost with its connection, which raises no exception. The message then comes again.
        """
        self._consumer._settle(self, ACK)

    def reject(self, requeue: bool = False) -> None:
        """Discard the message, or with `requeue` return it to its queue at once.

        A discarded message goes to its queue's dead-letter exchange, if there is one. Raises `DeliveryLost` if the
        message's connection has ended. It is then delivered again.
        """
        self._consumer._settle(self, REQUEUE if requeue else GIVE_UP)

    def dead_letter(self, reason: str = "") -> None:
        """Move the message to its dead-letter queue, where `DeadLetters` finds it together with `reason`.

        Raises `DeliveryLost` as `reject` does. Raises `NotConfirmed`, `Refused` or TimeoutError if the message cannot
        be stored there; it is then still unsettled.
        """
        self._consumer._dead_letter(self, reason)


def returns_of(delivery: Delivery) -> int | None:
    """Return how often the message has gone back to its queue.

    Returns None for a redelivery whose queue keeps no such count, such as a classic queue.
    """
    count = (delivery.properties.headers or {}).get(COUNT_HEADER) if delivery.redelivered else 0
    return count if isinstance(count, int) and count >= 0 else None


def _key_of(delivery: Delivery) -> str:
    """Return the key that this message shares with its duplicates, and with other messages that have its id.

    A message without an id gets a key that matches no other delivery. The key includes the number of hand-overs, so a
    message that was handed over and back again is not taken for a duplicate.
    """
    if delivery.message_id is None:
        return f"{id(delivery._channel)} {delivery._tag}"
    return f"{delivery.queue} {hops_of(delivery)} {delivery.message_id}"


def hops_of(delivery: Delivery) -> int | None:
    """Return how often the message was handed over, or None if its header is not a valid count.

    Any publisher can write that header, so the count may be arbitrarily large.
    """
    hops = (delivery.properties.headers or {}).get(HOPS_HEADER, 0)
    return hops if isinstance(hops, int) and hops >= 0 else None
