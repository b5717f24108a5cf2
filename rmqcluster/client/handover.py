"""A message that one instance cannot process goes to one that can, through a queue of that one's own."""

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

HOPS_MAX = 3


class HandOver:
    """Between instances of one account. The queues stay when their instance ends, since it will come again."""

    def __init__(self, servers: Servers, name: str) -> None:
        self._servers, self._name = servers, name
        self.account = servers.listed[0].user
        self._exchange = f"bus.{self.account}.to"
        self._lock = Lock()  # guards the two below
        self._publisher: Publisher | None = None
        self._closed = False

    def give(self, delivery: Delivery, peer: Peer, timeout: float) -> None:
        """Returns when the message is safe in the peer's queue, and acknowledged here.

        Raises `NotHandedOver` for one that was passed on too often, and what a publish raises; it is not settled then.
        """
        headers = dict(delivery.properties.headers or {})
        hops = hops_of(delivery)
        if hops is None:
            raise NotHandedOver(f"message {delivery.message_id} has an invalid {HOPS_HEADER}; reject it instead")
        if hops >= HOPS_MAX:
            raise NotHandedOver(f"message {delivery.message_id} was handed over {hops} times; reject it instead")
        properties = copy(delivery.properties)
        properties.headers = headers | {HOPS_HEADER: hops + 1}
        properties.user_id = None  # it may be of another account, and would be refused
        self._connected().publish(self._exchange, peer.name, delivery.body, properties, timeout=timeout).result()
        delivery.ack()

    def _connected(self) -> Publisher:
        """Few instances hand anything over, so only those have a connection for it."""
        with self._lock:
            if self._closed:
                raise Closed("this bus is closed")
            if self._publisher is None:
                self._publisher = Publisher(self._servers, name=f"hand-over of {self._name}")
            return self._publisher

    def inbox(self) -> Consumer:
        """What others hand over to instances of this name. Raises TimeoutError when no server can be reached."""
        queue = f"{self._exchange}.{self._name}"

        def declare(channel: BlockingChannel) -> None:
            channel.exchange_declare(self._exchange, "direct", durable=True)
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
            bind(channel, queue, self._exchange, self._name)

        through_any(self._servers, declare, f"{queue} cannot be declared")
        return Consumer(queue, self._servers, name=f"inbox of {self._name}")

    def close(self, timeout: float) -> None:
        with self._lock:
            self._closed = True
        if self._publisher is not None:
            self._publisher.close(timeout)
