"""A message in the hands of the application."""

from dataclasses import dataclass, field
from typing import Protocol

import pika
from pika.channel import Channel

from rmqcluster.client.dead_letters import COUNT_HEADER

ACK, REQUEUE, GIVE_UP = "ack", "requeue", "give up"
MOVED = "moved"  # acknowledged, but not remembered as done: it may be requeued
HOPS_HEADER = "x-rmqcluster-hops"  # how often instances handed a message over


class _Settler(Protocol):
    """The consumer that has received a delivery."""

    def _settle(self, delivery: "Delivery", word: str) -> None: ...

    def _dead_letter(self, delivery: "Delivery", reason: str) -> None: ...


@dataclass(frozen=True, slots=True, eq=False)
class Delivery:
    """One message, which is settled once: by `ack`, `reject` or `dead_letter`. Any thread may do so."""

    body: bytes
    properties: pika.BasicProperties
    queue: str
    exchange: str
    routing_key: str
    redelivered: bool  # it may have been handed out before
    _tag: int = field(repr=False)
    _subscription: str = field(repr=False)
    _channel: Channel = field(repr=False)
    _consumer: _Settler = field(repr=False)
    _retries: int = field(default=0, repr=False)  # without going back to its queue

    @property
    def message_id(self) -> str | None:
        found = self.properties.message_id
        return None if found is None else str(found)

    def ack(self) -> None:
        """Acknowledge the message, so that it is not handed out again.

        Raises `DeliveryLost` if its connection has ended and the message has no id. It is then delivered again.
        """
        self._consumer._settle(self, ACK)

    def reject(self, requeue: bool = False) -> None:
        """Discard it (to its queue's dead-letter exchange, if it has one), or return it to its queue at once.

        Raises `DeliveryLost` when the connection that brought it has ended: it comes again.
        """
        self._consumer._settle(self, REQUEUE if requeue else GIVE_UP)

    def dead_letter(self, reason: str = "") -> None:
        """Give it up, and keep it where `DeadLetters` finds it.

        Raises `DeliveryLost` as `reject` does. After `NotConfirmed`, `Refused` or TimeoutError it is not settled.
        """
        self._consumer._dead_letter(self, reason)


def returns_of(delivery: Delivery) -> int | None:
    """How often it went back to its queue; None if that does not count, like a classic queue."""
    count = (delivery.properties.headers or {}).get(COUNT_HEADER) if delivery.redelivered else 0
    return count if isinstance(count, int) and count >= 0 else None


def key_of(delivery: Delivery) -> str:
    """What a repeat has in common with the first one. Handed over and back, a message is another one."""
    if delivery.message_id is None:
        return f"{id(delivery._channel)} {delivery._tag}"
    return f"{delivery.queue} {hops_of(delivery)} {delivery.message_id}"


def hops_of(delivery: Delivery) -> int | None:
    """How often it was handed over; None if its header is no count. Any publisher can write one, of any size."""
    hops = (delivery.properties.headers or {}).get(HOPS_HEADER, 0)
    return hops if isinstance(hops, int) and hops >= 0 else None
