"""Ordinary pika clients that work at a steady, low rate, reconnect, and record when each message passed.

Each of three members leads two quorum queues, and begins with three clients: a publisher to all six queues, the only
consumer of two queues that the other members lead, and a subscriber of a fanout. One also has the fanout's publisher.
"""

import itertools
import socket
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from tests.support.common import PATIENCE_SECONDS, wait_until

BODY = bytes(4096)
INTERVAL_SECONDS = 0.1
RECONNECT_SECONDS = 1.0
STOP_SECONDS = 5.0
PREFETCH = 20
QUEUES = 6
FANOUT = "amq.fanout"


class Client(threading.Thread):
    """Runs `work` on a channel until it is stopped. After an error it connects to the next URL."""

    def __init__(self, name: str, urls: Sequence[str], work: Callable) -> None:
        super().__init__(name=name, daemon=True)
        self.passed: list[tuple[float, str]] = []  # the time and id of each message that was confirmed or received
        self.disconnections: list[str] = []  # the error of each
        self.has_connected = threading.Event()
        self.is_stopping = threading.Event()
        self._urls = itertools.cycle(urls)
        self._work = work
        self._socket: socket.socket | None = None

    def run(self) -> None:
        while not self.is_stopping.is_set():
            try:
                with pika.BlockingConnection(pika.URLParameters(next(self._urls))) as connection:
                    self._socket = connection._impl._transport._sock
                    self.has_connected.set()
                    self._work(self, connection.channel())
            except (pika.exceptions.AMQPError, AMQPConnectorException, OSError) as error:
                if self._socket is not None and not self.is_stopping.is_set():
                    self.disconnections.append(repr(error))
            self._socket = None
            self.is_stopping.wait(RECONNECT_SECONDS)

    def stop(self) -> None:
        """End the thread, even while it waits for a confirm, which pika does without a deadline."""
        self.is_stopping.set()
        self.disconnect()
        self.join(STOP_SECONDS)

    def disconnect(self) -> None:
        if (connected := self._socket) is not None:
            with suppress(OSError):
                connected.shutdown(socket.SHUT_RDWR)

    def record(self, message_id: str) -> None:
        self.passed.append((time.monotonic(), message_id))


class PacedClients:
    """All the clients. Times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self.publishers: list[Client] = []
        self.consumers: list[Client] = []
        self.fanout: list[Client] = []

    def __iter__(self) -> Iterator[Client]:
        return itertools.chain(self.publishers, self.consumers, self.fanout)

    def rates(self, start: float, end: float) -> dict[str, float]:
        """Return the messages per second between these times, by the client's name."""
        return {client.name: sum(start <= at < end for at, _ in client.passed) / (end - start) for client in self}

    def disconnections(self) -> int:
        return sum(len(client.disconnections) for client in self)

    def await_served(self, seconds: float = PATIENCE_SECONDS) -> None:
        """Wait until each client has passed enough new messages for a publisher to have used every queue twice."""
        goals = {client: len(client.passed) + 2 * QUEUES for client in self}
        deadline = time.monotonic() + seconds
        while waiting := [client.name for client, goal in goals.items() if len(client.passed) < goal]:
            assert time.monotonic() < deadline, f"not served within {seconds} s: {', '.join(waiting)}"
            time.sleep(INTERVAL_SECONDS)

    def lost(self, seconds: float = PATIENCE_SECONDS) -> int:
        """Count the messages that quorum queues have confirmed so far, and do not deliver within this time."""
        confirmed = _message_ids(self.publishers)
        deadline = time.monotonic() + seconds
        while (missing := confirmed - _message_ids(self.consumers)) and time.monotonic() < deadline:
            time.sleep(INTERVAL_SECONDS)
        return len(missing)


@contextmanager
def running(side, fanout_publisher_on: int = 3) -> Iterator[PacedClients]:
    """Run the clients on a `bench.sides.Side` during the block. All members must serve at its start and its end."""
    clients = PacedClients()

    def start(group: list[Client], name: str, number: int, work: Callable) -> None:
        client = Client(f"{name} {number}", side.urls(number), work)
        client.start()
        group.append(client)
        wait_until(client.has_connected.is_set, PATIENCE_SECONDS, f"{client.name} connects")

    with side.quorum_queues(QUEUES, f"paced-{uuid.uuid4().hex[:8]}") as queues:
        routes = [("", queue) for queue in queues]
        try:
            for number in side.cluster.numbers:
                led_by_others = [queues[number % 3], queues[3 + (number + 1) % 3]]
                with side.only(number):
                    start(clients.publishers, "publisher", number, partial(_publish, routes))
                    start(clients.consumers, "consumer", number, partial(_consume, led_by_others))
                    start(clients.fanout, "subscriber", number, _subscribe)
            with side.only(fanout_publisher_on):
                start(clients.fanout, "fanout publisher", fanout_publisher_on, partial(_publish, [(FANOUT, "")]))
            clients.await_served()
            yield clients
        finally:
            for client in clients:
                client.stop()


def _message_ids(clients: Sequence[Client]) -> set[str]:
    return {message_id for client in clients for _, message_id in client.passed}


def _publish(routes: Sequence[tuple[str, str]], client: Client, channel) -> None:
    """Publish to each exchange and key in turn, and wait for each confirm. Lost time is not made up."""
    channel.confirm_delivery()
    for exchange, key in itertools.cycle(routes):
        next_turn = time.monotonic() + INTERVAL_SECONDS
        properties = pika.BasicProperties(delivery_mode=2, message_id=uuid.uuid4().hex)
        with suppress(pika.exceptions.NackError):
            channel.basic_publish(exchange, key, BODY, properties)
            client.record(properties.message_id)
        if client.is_stopping.wait(max(0.0, next_turn - time.monotonic())):
            return


def _consume(queues: Sequence[str], client: Client, channel) -> None:
    """Consume until the client is stopped, or the broker cancels a consumer or closes the channel."""

    def receive(_channel, method, properties, _body) -> None:
        client.record(properties.message_id)
        channel.basic_ack(method.delivery_tag)

    channel.basic_qos(prefetch_count=PREFETCH)
    for queue in queues:
        channel.basic_consume(queue, receive)
    while not client.is_stopping.is_set():
        channel.connection.process_data_events(time_limit=1)
        if not channel.is_open or len(channel.consumer_tags) < len(queues):
            raise pika.exceptions.ConsumerCancelled


def _subscribe(client: Client, channel) -> None:
    queue = channel.queue_declare("", exclusive=True).method.queue
    channel.queue_bind(queue, FANOUT)
    _consume([queue], client, channel)
