"""Implements `Bus.hand_over`, which passes a message that one instance cannot process to another instance.

An instance receives such messages in its *inbox*, a quorum queue that is named after its account and its name.
"""

from copy import copy
from threading import Lock

from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.bindings import bind
from rmqcluster.client.consumer import HOPS_HEADER, Consumer, Delivery
from rmqcluster.client.delivery import hops_of
from rmqcluster.client.errors import Closed, NotHandedOver
from rmqcluster.client.presence import Peer
from rmqcluster.client.publisher import Publisher
from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import through_any

HOPS_MAX = 3  # how often one message may be handed over


class HandOver:
    """Moves messages between the instances of one account.

    An inbox is not deleted when its instance ends, because the instance is expected to return.
    """

    def __init__(self, servers: Servers, name: str) -> None:
        self._servers = servers
        self._name = name
        self.account = servers.listed[0].user
        self._exchange = f"bus.{self.account}.to"
        self._lock = Lock()  # guards the two attributes below
        self._publisher: Publisher | None = None
        self._closed = False

    def give(self, delivery: Delivery, peer: Peer, timeout: float) -> None:
        """Publish a copy of the message to the peer's inbox, wait for its confirm, and acknowledge the original.

        Raises `NotHandedOver` if the message was passed on too often, and the errors of a publish. The original is then
        still unsettled.
        """
        headers = dict(delivery.properties.headers or {})
        hops = hops_of(delivery)
        if hops is None:
            raise NotHandedOver(f"message {delivery.message_id} has an invalid {HOPS_HEADER}; reject it instead")
        if hops >= HOPS_MAX:
            raise NotHandedOver(f"message {delivery.message_id} was handed over {hops} times; reject it instead")
        properties = copy(delivery.properties)
        properties.headers = headers | {HOPS_HEADER: hops + 1}
        properties.user_id = None  # The broker would refuse the `user_id` of another account.
        self._connected().publish(self._exchange, peer.name, delivery.body, properties, timeout=timeout).result()
        delivery.ack()

    def _connected(self) -> Publisher:
        """Return the publisher. It is created on first use, because few instances ever hand a message over."""
        with self._lock:
            if self._closed:
                raise Closed("this bus is closed")
            if self._publisher is None:
                self._publisher = Publisher(self._servers, name=f"hand-over of {self._name}")
            return self._publisher

    def inbox(self, window: int = 0) -> Consumer:
        """Declare this instance's inbox, and return a consumer of it.

        Raises TimeoutError if no server is reachable, and `Refused` if the login or the declaration is refused.
        """
        queue = f"{self._exchange}.{self._name}"

        def declare(channel: BlockingChannel) -> None:
            channel.exchange_declare(self._exchange, "direct", durable=True)
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
            bind(channel, queue, self._exchange, self._name)

        through_any(self._servers, declare, f"{queue} cannot be declared")
        return Consumer(queue, self._servers, window=window, name=f"inbox of {self._name}")

    def close(self, timeout: float) -> None:
        with self._lock:
            self._closed = True
        if self._publisher is not None:
            self._publisher.close(timeout)
