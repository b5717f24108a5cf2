"""Brokers that know nothing of each other, used as one: a message goes to any of them, and comes from all."""

import random
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from types import TracebackType
from typing import Self

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.consumer import CLOSE_SECONDS, Consumer, Delivery
from rmqcluster.client.errors import Closed, Full, Nacked, Refused, Unknown, Unsent
from rmqcluster.client.lifecycle import PublishFuture, on_fork, untrack
from rmqcluster.client.outgoing import upload_seconds
from rmqcluster.client.publisher import TIMEOUT_SECONDS, TRY_HEADER, Publisher, Receipt, identified, settle
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers, configured
from rmqcluster.client.topology import suppress_missing, through_any
from rmqcluster.errors import ConfigurationError

UNSENT_SECONDS = 1.0  # without a connection, until another server is tried
INSPECT_SECONDS = 5.0
REFUSED_SECONDS = 1.0  # until a server that refuses is asked again
TRY_SECONDS = 5.0  # of one server, with a message that it refuses or does not answer to


@dataclass(slots=True)
class _Message:
    exchange: str
    routing_key: str
    body: bytes
    properties: pika.BasicProperties
    ends_at: float
    outcome: "Future[Receipt]"
    repeats: int = 0
    doubt: Unknown | None = None  # the server that it was tried on last may have it: no other one gets it


class Federation:
    """Publishes to one of the servers at random, among those that are connected. May be used from any thread."""

    def __init__(self, servers: Servers | None = None, *, in_flight: int = 1000, name: str = "federation") -> None:
        self._servers, self._name = servers or configured(), name
        for server in self._servers.listed:
            if server.every or server.supervisor_port:
                raise ConfigurationError(
                    f"{server} stands for several brokers, of which a federation would read one; "
                    "list each with amqp:// or amqps:// in RMQCLUSTER_SERVERS"
                )
        self._publishers = {
            server: Publisher(
                self._servers.but([server]), in_flight=in_flight, unsent_seconds=UNSENT_SECONDS, name=name
            )
            for server in self._servers.listed
        }
        self._in_flight, self._closed = in_flight, False
        self._reset()
        on_fork(self._reset)

    def _reset(self) -> None:
        self._room = threading.Semaphore(self._in_flight)  # as much as each publisher has: none of them blocks

    def connected(self) -> dict[Server, bool]:
        """Which of the servers can be used now."""
        return {server: publisher.server is not None for server, publisher in self._publishers.items()}

    def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes | str,
        properties: pika.BasicProperties | None = None,
        *,
        timeout: float = TIMEOUT_SECONDS,
    ) -> "Future[Receipt]":
        """As `Publisher.publish`. One server after the other is tried until one takes the message.

        A message that a server may have taken is sent to that one again and to no other, so that a repeat can be told
        by its id where it is consumed.
        """
        ends_at = time.monotonic() + timeout
        content = body.encode() if isinstance(body, str) else body
        properties = identified(properties)
        if not self._room.acquire(timeout=timeout):
            raise Full(f"no room within {timeout:g} s: too many messages wait for their confirm")
        if self._closed:
            self._room.release()
            raise Closed("this federation is closed")
        message = _Message(exchange, routing_key, content, properties, ends_at, PublishFuture())
        self._try(message, random.choice(self._likely()), frozenset())
        return message.outcome

    def _likely(self, tried: frozenset[Server] = frozenset()) -> list[Server]:
        """Those to try next: such as take messages now, if there are any."""
        left = [server for server in self._publishers if server not in tried]
        return [server for server in left if self._publishers[server].is_ready] or left

    def _try(self, message: _Message, server: Server, tried: frozenset[Server]) -> None:
        size = len(message.body) if isinstance(message.body, bytes) else 0  # the publisher judges any other body
        seconds = max(0.0, min(TRY_SECONDS + upload_seconds(size), message.ends_at - time.monotonic()))
        try:
            sent = self._publishers[server].publish(
                message.exchange, message.routing_key, message.body, message.properties, timeout=seconds
            )
        except (Closed, Full) as error:
            self._end(message, error)
            return
        untrack(sent)
        sent.add_done_callback(lambda outcome: self._hear(message, server, tried, outcome))

    def _hear(self, message: _Message, server: Server, tried: frozenset[Server], outcome: "Future[Receipt]") -> None:
        """On a connection's thread."""
        error, tried = outcome.exception(), tried | {server}
        if error is None:
            receipt = outcome.result()
            self._end(message, replace(receipt, tries=receipt.tries + message.repeats))
            return
        if not isinstance(error, Unsent):
            message.repeats += 1
            message.properties.headers = {**(message.properties.headers or {}), TRY_HEADER: message.repeats + 1}
            message.doubt = error if isinstance(error, Unknown) else message.doubt
        left = [server] if message.doubt else self._likely(tried)
        is_final = not isinstance(error, Unknown | Nacked) and (message.doubt is not None or not left)
        if is_final or time.monotonic() >= message.ends_at:
            self._end(message, error)
            return
        if not left:
            tried, left = frozenset(), self._likely()
        self._try(message, random.choice(left), tried)

    def _end(self, message: _Message, outcome: Receipt | BaseException) -> None:
        self._room.release()
        settle(message.outcome, outcome if isinstance(outcome, Receipt) else message.doubt or outcome)

    def consume(self, queue_name: str, *, prefetch: int = 100) -> "FederatedConsumer":
        """The messages of this queue on every server."""
        return FederatedConsumer(queue_name, self._servers, prefetch, self._name)

    def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """Stop accepting messages, and wait for the pending publishes on all servers."""
        ends_at, self._closed = time.monotonic() + timeout, True
        for _ in range(self._in_flight):  # all the room is free once nothing is under way
            self._room.acquire(timeout=max(0.0, ends_at - time.monotonic()))
        for publisher in self._publishers.values():
            publisher.close(max(0.1, ends_at - time.monotonic()))
        self._room.release(self._in_flight)  # a thread that waits for room learns that it is closed

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass(frozen=True, slots=True)
class ServerState:
    """One server from outside: what is wrong there, and how many messages wait in the queue that was asked for."""

    server: Server
    trouble: str
    messages: int | None


def look_at(servers: Servers, queue: str | None = None) -> list[ServerState]:
    """Each of them by itself, all at the same time."""

    def inspect(server: Server) -> ServerState:
        found: list[int] = []

        def count(channel: BlockingChannel) -> None:
            if queue is not None:
                with suppress_missing():
                    found.append(channel.queue_declare(queue, passive=True).method.message_count)

        try:
            through_any(servers.but([server]), count, "no answer", INSPECT_SECONDS)
        except (TimeoutError, Refused) as error:
            return ServerState(server, str(error), None)
        return ServerState(
            server, "" if queue is None or found else f"has no queue {queue}", found[0] if found else None
        )

    with ThreadPoolExecutor(len(servers.listed)) as pool:
        return list(pool.map(inspect, servers.listed))


class FederatedConsumer:
    """The servers take turns: one with a long queue does not keep the others waiting.

    A message is settled where it came from. When that server is lost meanwhile, the message comes again from there.
    """

    def __init__(self, queue_name: str, servers: Servers, prefetch: int, name: str) -> None:
        self._queue_name, self._closed = queue_name, False
        self._changed = threading.Condition()  # guards the two below
        self._offers: deque[Delivery] = deque()  # at most one of each server
        self._refusals: dict[Consumer, Refused] = {}  # of those that do not let it read now
        self._consumers = [
            Consumer(queue_name, servers.but([server]), prefetch=prefetch, name=name) for server in servers.listed
        ]
        for consumer in self._consumers:
            threading.Thread(target=self._offer, args=(consumer,), name=f"rmqcluster {name}", daemon=True).start()

    def _offer(self, consumer: Consumer) -> None:
        """One message after the other; the last one goes back if nobody takes it."""
        while not self._closed:
            try:
                delivery = consumer.get()
            except Closed:
                return
            except Refused as error:
                with self._changed:
                    self._refusals[consumer] = error
                    self._changed.notify_all()
                    self._changed.wait_for(lambda: self._closed, REFUSED_SECONDS)
                continue
            with self._changed:
                self._refusals.pop(consumer, None)
                self._offers.append(delivery)
                self._changed.notify_all()
                self._changed.wait_for(partial(self._is_settled, delivery))
                if delivery not in self._offers:
                    continue
                self._offers.remove(delivery)
            consumer._leave_to_close(delivery)

    def _is_settled(self, delivery: Delivery) -> bool:
        return delivery not in self._offers or self._closed

    def get(self, timeout: float | None = None) -> Delivery:
        """The next message. Raises TimeoutError, `Closed`, or `Refused` when no server lets it read."""
        self._consumers[0]._connection.check_process()

        def is_refused() -> bool:
            return len(self._refusals) == len(self._consumers)

        with self._changed:
            if not self._changed.wait_for(lambda: self._offers or self._closed or is_refused(), timeout):
                raise TimeoutError(f"no message in {self._queue_name} within {timeout:g} s")
            if self._closed:
                raise Closed("this consumer is closed")
            if not self._offers:
                raise next(iter(self._refusals.values()))
            found = self._offers.popleft()
            self._changed.notify_all()
            return found

    def __iter__(self) -> Iterator[Delivery]:
        """Ends when the consumer is closed."""
        with suppress(Closed):
            while True:
                yield self.get()

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        """Take nothing more, wait for what is in work, and give the rest back to its server."""
        if self._consumers[0]._connection.is_inherited:
            return
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        ends_at = time.monotonic() + timeout
        for consumer in self._consumers:
            consumer.close(max(0.1, ends_at - time.monotonic()))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close(CLOSE_SECONDS if error is None else 1.0)
