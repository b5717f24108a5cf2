"""`Federation`: uses several independent brokers as one. It publishes to any of them, and consumes from all.

This has nothing to do with RabbitMQ's federation plugin. Each broker gets a `Publisher` or `Consumer` of its own.
"""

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
from rmqcluster.client.unread import UnreadFailures, closing_after
from rmqcluster.errors import ConfigurationError

UNSENT_SECONDS = 1.0  # how long a message waits for a connection to one server, before another is tried
INSPECT_SECONDS = 5.0  # how long `look_at` tries each server
REFUSED_SECONDS = 1.0  # the pause before reading again from a server that has refused
# How long one server is tried with a message that it nacks or does not answer. A large body gets more time.
TRY_SECONDS = 5.0


@dataclass(slots=True)
class _Message:
    """A message that is being published, across its tries on all servers."""

    exchange: str
    routing_key: str
    body: bytes
    properties: pika.BasicProperties
    ends_at: float
    outcome: "Future[Receipt]"
    repeats: int = 0  # how often it was sent to a server without being confirmed
    # Set once a server has not answered. That server may have the message, so no other server gets it.
    doubt: Unknown | None = None


class Federation:
    """Uses several independent brokers, each with the same queue, as if they were one.

    Each message is published to one broker, chosen at random among those that accept messages now, if there are any.
    `consume` reads from all of them. All methods may be called from any thread.
    """

    def __init__(self, servers: Servers | None = None, *, in_flight: int = 1000, name: str = "federation") -> None:
        """Start connecting to every server. The arguments mean the same as in `Publisher`.

        Raises ConfigurationError if an entry of `servers` stands for several brokers, as `dns+amqp://` does.
        """
        self._servers = servers or configured()
        self._name = name
        for server in self._servers.listed:
            if server.every or server.supervisor_port:
                raise ConfigurationError(
                    f"{server} stands for several brokers, of which a federation would read one; "
                    "list each with amqp:// or amqps:// in RMQCLUSTER_SERVERS"
                )
        self._publishers = {
            server: Publisher(
                self._servers.with_servers([server]), in_flight=in_flight, unsent_seconds=UNSENT_SECONDS, name=name
            )
            for server in self._servers.listed
        }
        self._in_flight = in_flight
        self._closed = False
        self._reset()
        on_fork(self._reset)

    def _reset(self) -> None:
        """Set up the state that belongs to one process. A forked child calls this again, to start afresh."""
        # Each pending message takes one unit. Every publisher has as many, so none of them ever blocks.
        self._room = threading.Semaphore(self._in_flight)
        self._unread = UnreadFailures(self._name)

    def connected(self) -> dict[Server, bool]:
        """Return, for each server, whether there is a connection for publishing to it now."""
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
        """Publish a message to one of the servers, and return a future as `Publisher.publish` does.

        The servers are tried one after another, until one takes the message. If it was sent to a server that then did
        not answer, that server may have it, so all further tries go there. A consumer with a `window` can then
        drop the duplicate.
        """
        ends_at = time.monotonic() + timeout
        content = body.encode() if isinstance(body, str) else body
        properties = identified(properties)
        if not self._room.acquire(timeout=timeout):
            raise Full(f"no room within {timeout:g} s: too many messages wait for their confirm")
        if self._closed:
            self._room.release()
            raise Closed("this federation is closed")
        message = _Message(exchange, routing_key, content, properties, ends_at, PublishFuture(self._unread))
        self._try(message, random.choice(self._next_candidates()), frozenset())
        return message.outcome

    def _next_candidates(self, tried: frozenset[Server] = frozenset()) -> list[Server]:
        """Return the servers to try next: the untried ones that accept messages now, or else all untried ones."""
        untried = [server for server in self._publishers if server not in tried]
        return [server for server in untried if self._publishers[server].is_ready] or untried

    def _try(self, message: _Message, server: Server, tried: frozenset[Server]) -> None:
        """Publish the message to one server, and have `_after_try` called with the result."""
        # A body of any other type is left for the publisher to accept or refuse.
        size = len(message.body) if isinstance(message.body, bytes) else 0
        seconds = max(0.0, min(TRY_SECONDS + upload_seconds(size), message.ends_at - time.monotonic()))
        try:
            future = self._publishers[server].publish(
                message.exchange, message.routing_key, message.body, message.properties, timeout=seconds
            )
        except (Closed, Full) as error:
            self._end(message, error)
            return
        untrack(future)  # At exit, the process waits for `message.outcome`, and need not wait for this future too.
        future.add_done_callback(lambda outcome: self._after_try(message, server, tried, outcome))

    def _after_try(
        self, message: _Message, server: Server, tried: frozenset[Server], outcome: "Future[Receipt]"
    ) -> None:
        """Handle one server's result: end the message, or try again. This runs on a connection's thread."""
        error = outcome.exception()
        tried = tried | {server}
        if error is None:
            receipt = outcome.result()
            self._end(message, replace(receipt, tries=receipt.tries + message.repeats))
            return
        if not isinstance(error, Unsent):
            message.repeats += 1
            message.properties.headers = {**(message.properties.headers or {}), TRY_HEADER: message.repeats + 1}
            message.doubt = error if isinstance(error, Unknown) else message.doubt
        candidates = [server] if message.doubt else self._next_candidates(tried)
        # A timeout or a nack may be temporary. Any other error is final once there is no other server to try.
        is_final = not isinstance(error, Unknown | Nacked) and (message.doubt is not None or not candidates)
        if is_final or time.monotonic() >= message.ends_at:
            self._end(message, error)
            return
        if not candidates:  # Every server has been tried, so begin another round.
            tried = frozenset()
            candidates = self._next_candidates()
        self._try(message, random.choice(candidates), tried)

    def _end(self, message: _Message, outcome: Receipt | BaseException) -> None:
        """Give a message its outcome. A failure is reported as `Unknown` if some server may have the message."""
        self._room.release()
        settle(message.outcome, outcome if isinstance(outcome, Receipt) else message.doubt or outcome)

    def consume(self, queue_name: str, *, prefetch: int = 100, window: int = 0) -> "FederatedConsumer":
        """Return a consumer that reads the queue of this name on every server.

        Like a `Consumer`, it has `get` and `close`, and works with `for` and `with`. `prefetch` and `window` apply
        to each server.
        """
        return FederatedConsumer(queue_name, self._servers, prefetch, window, self._name)

    def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """Stop accepting messages, wait up to `timeout` seconds for the pending publishes, and disconnect.

        It raises an unread failure, as `Publisher.close` does. A consumer that `consume` has returned has to be closed
        separately.
        """
        ends_at = time.monotonic() + timeout
        self._closed = True
        for _ in range(self._in_flight):  # Once all the room has been acquired, no message is pending.
            self._room.acquire(timeout=max(0.0, ends_at - time.monotonic()))
        self._unread.expire()
        for publisher in self._publishers.values():
            publisher.close(max(0.1, ends_at - time.monotonic()))
        self._room.release(self._in_flight)  # Wake the threads that wait in `publish`, so that they raise `Closed`.
        self._unread.report()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with closing_after(kind):
            self.close()


@dataclass(frozen=True, slots=True)
class ServerState:
    """What `look_at` has found out about one server."""

    server: Server
    trouble: str  # what is wrong there, or ""
    messages: int | None  # the number of ready messages, if a queue was named and could be counted


def look_at(servers: Servers, queue: str | None = None) -> list[ServerState]:
    """Test each server separately, all at the same time. If a `queue` is named, count its messages on each."""

    def inspect(server: Server) -> ServerState:
        counts: list[int] = []

        def count(channel: BlockingChannel) -> None:
            if queue is not None:
                with suppress_missing():
                    counts.append(channel.queue_declare(queue, passive=True).method.message_count)

        try:
            through_any(servers.with_servers([server]), count, "no answer", INSPECT_SECONDS)
        except (TimeoutError, Refused) as error:
            return ServerState(server, str(error), None)
        if counts:
            return ServerState(server, "", counts[0])
        return ServerState(server, "" if queue is None else f"has no queue {queue}", None)

    with ThreadPoolExecutor(len(servers.listed)) as pool:
        return list(pool.map(inspect, servers.listed))


class FederatedConsumer:
    """Consumes the queue of one name from every server of a federation.

    The servers take turns, so one with a long queue does not keep the others waiting. A message is settled on the
    server that it came from. If that server is lost in the meantime, it later delivers the message again.
    """

    def __init__(self, queue_name: str, servers: Servers, prefetch: int, window: int, name: str) -> None:
        self._queue_name = queue_name
        self._closed = False
        self._changed = threading.Condition()  # guards the two attributes below
        self._offers: deque[Delivery] = deque()  # the messages that `get` can return, at most one from each server
        self._refusals: dict[Consumer, Refused] = {}  # for each server that currently refuses, its error
        self._consumers = [
            Consumer(queue_name, servers.with_servers([server]), prefetch=prefetch, window=window, name=name)
            for server in servers.listed
        ]
        for consumer in self._consumers:
            threading.Thread(target=self._offer, args=(consumer,), name=f"rmqcluster {name}", daemon=True).start()

    def _offer(self, consumer: Consumer) -> None:
        """Offer one server's messages to `get`, one at a time, until `close`. Each server has a thread for this.

        A message that is still on offer at the close goes back to its queue.
        """
        while not self._closed:
            try:
                # A consumer that is still refused raises at once, so a timeout shows that its refusal has ended.
                delivery = consumer.get(REFUSED_SECONDS if consumer in self._refusals else None)
            except Closed:
                return
            except TimeoutError:
                with self._changed:
                    self._refusals.pop(consumer, None)
                continue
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
                self._changed.wait_for(partial(self._is_offer_over, delivery))
                if delivery not in self._offers:
                    continue
                self._offers.remove(delivery)
            consumer._leave_to_close(delivery)

    def _is_offer_over(self, delivery: Delivery) -> bool:
        """Tell whether the offer of this message is over, because `get` has taken it or the consumer is closed."""
        return delivery not in self._offers or self._closed

    def get(self, timeout: float | None = None) -> Delivery:
        """Wait for the next message from any server, and return it.

        Raises TimeoutError after `timeout` seconds, `Closed` after `close`, and `Refused` if every server refuses.
        """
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
            delivery = self._offers.popleft()
            self._changed.notify_all()
            return delivery

    def __iter__(self) -> Iterator[Delivery]:
        """Yield messages until the consumer is closed."""
        with suppress(Closed):
            while True:
                yield self.get()

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        """Stop consuming, wait for the messages that are being handled, and return the rest to their queues."""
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
