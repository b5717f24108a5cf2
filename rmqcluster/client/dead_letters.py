"""Keeps messages that were given up, lists them, and sends them back to their queue.

The client moves them itself, with confirms. A dead-letter exchange would have to be an argument of the queue, which
cannot be added to an existing one, or a policy, which an application may not set.

A policy's delivery limit also applies to the dead-letter queue, and overrides its arguments. So a letter that was read
is not returned, which would count as a delivery, but replaced with a copy at the end of the queue.
"""

import logging
import math
from bisect import insort
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import islice
from threading import Event, Lock
from typing import Any

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.base.retry import Retry
from rmqcluster.client.bindings import bind
from rmqcluster.client.errors import Closed, NotConfirmed, Refused, Returned
from rmqcluster.client.pika_connection import UnreadProperties
from rmqcluster.client.publisher import TRY_HEADER, Publisher, Receipt
from rmqcluster.client.servers import Servers, configured
from rmqcluster.client.topology import messages_in, through_any
from rmqcluster.errors import ConfigurationError, RmqclusterError

log = logging.getLogger("rmqcluster.client")

SUFFIX = ".dead-letters"
QUEUE_HEADER, REASON_HEADER, TIME_HEADER = "x-rmqcluster-queue", "x-rmqcluster-reason", "x-rmqcluster-time"
COUNT_HEADER = "x-delivery-count"
COUNT_HEADERS = (COUNT_HEADER, "x-acquired-count")
DROPPED_HEADERS = (QUEUE_HEADER, REASON_HEADER, TIME_HEADER, *COUNT_HEADERS, TRY_HEADER)
REASON_LENGTH = 500  # all headers have to fit in one frame
ARGUMENTS = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 1_000_000_000,  # not -1, with which RabbitMQ 3 drops a message at its first return
    "x-overflow": "reject-publish",  # or a policy's max-length would drop the oldest letters
}
DURABLE_SECONDS = 3.0  # RabbitMQ writes a new queue to its disk up to so late
BATCH = 1000  # read and sorted at a time
QUIET_SECONDS = 1.0
ACK_SECONDS = 1.0
RETURN_SECONDS = 2.0
POLL_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that was given up in `queue`. After a failed handler, `reason` is its last exception."""

    body: bytes
    properties: pika.BasicProperties
    queue: str
    routing_key: str
    reason: str
    given_up_at: datetime | None = None

    @property
    def message_id(self) -> str | None:
        found = self.properties.message_id
        return None if found is None else str(found)


class DeadLetters:
    """The dead letters of a queue, or of several that share the dead-letter queue `name`.

    All methods raise TimeoutError after 30 s without a server, and `Refused` if the account may not use the queue.
    Messages that another caller is listing or requeuing at that moment are not seen.
    """

    def __init__(self, queue_name: str | Sequence[str], servers: Servers | None = None, *, name: str = "") -> None:
        self._queues = (queue_name,) if isinstance(queue_name, str) else tuple(queue_name)
        if not self._queues or (len(self._queues) > 1 and not name):
            raise ConfigurationError("each queue has its own dead letters; give one queue")
        self._servers = servers or configured()
        self.name = name or self._queues[0] + SUFFIX

    def count(self) -> int:
        return messages_in(self._servers, self.name) or 0

    def list(self, limit: int = 100) -> Sequence[DeadLetter]:
        """Return the oldest dead letters without removing them. This reads and republishes the whole queue."""
        oldest: list[DeadLetter] = []

        def note(_: BlockingChannel, letter: DeadLetter) -> bool:
            insort(oldest, letter, key=_time)
            del oldest[max(0, limit) :]
            return False

        with Publisher(self._servers, name=self.name) as publisher:
            self._scan(publisher, note, limit=max(limit, BATCH), on_start=oldest.clear)
        return oldest

    def requeue(self, message_id: str | None = None) -> int:
        """Move all of them, or those with this id, to the end of their queue, oldest first. Returns how many.

        Raises what a publish raises, for example when the queue is full; the rest then stays here.
        """
        moved, routed = 0, set()
        failure: RmqclusterError | None = None

        def move(channel: BlockingChannel, letter: DeadLetter) -> bool:
            nonlocal moved, failure
            if failure is not None or message_id not in (None, letter.message_id):
                return False
            exchange = f"{letter.queue}.requeue"  # the original one would also feed other queues
            try:
                if exchange not in routed:
                    if messages_in(self._servers, letter.queue) is None:
                        raise Returned(letter.message_id or "", f"there is no queue {letter.queue}; declare it first")
                    _declare_route(self._servers, exchange, letter.queue)
                    routed.add(exchange)
                properties = _properties(letter, self._servers, {})
                _finished(channel, publisher.publish(exchange, letter.routing_key, letter.body, properties)).result()
            except RmqclusterError as error:
                failure = error  # raised once the letters in hand are safe
                return False
            moved += 1
            return True

        with Publisher(self._servers, name=self.name) as publisher:
            self._scan(publisher, move)
        if failure is not None:
            raise failure
        return moved

    def _scan(
        self,
        publisher: Publisher,
        take: Callable[[BlockingChannel, DeadLetter], bool],
        limit: int | None = None,
        on_start: Callable[[], None] = lambda: None,
    ) -> None:
        """Offer each to `take`, which says if it took it. Later arrivals are left out, or this might never end.

        Copies keep their order only if all letters are copied, so `limit` applies only when none can be made.
        """
        left = self.count()
        if not left:
            return
        renewal = _Renewal(self.name, self._servers, publisher)

        def read(channel: BlockingChannel) -> None:
            nonlocal left
            on_start()
            wanted = left
            for start in range(0, wanted, BATCH):
                size, kept = min(BATCH, wanted - start), []
                batch = self._batch(channel, size)
                for tag, letter in batch:
                    if take(channel, letter):
                        channel.basic_ack(tag)
                        left -= 1
                    else:
                        kept.append((tag, letter))
                renewal.replace(channel, kept)
                if len(batch) < size or (limit is not None and start + size >= limit and not renewal.is_possible):
                    return

        through_any(self._servers, read, f"{self.name} cannot be read", holds_messages=True)
        # The broker takes back what was not copied only after the connection has closed; the next call must find it.
        Retry(RETURN_SECONDS, POLL_SECONDS).until(lambda: self.count() >= left)

    def _batch(self, channel: BlockingChannel, size: int) -> Sequence[tuple[int, DeadLetter]]:
        """With their delivery tags, oldest first. A subscription is quick, but only `get` says that none is left."""
        messages = []
        channel.basic_qos(prefetch_count=size)
        for message in islice(channel.consume(self.name, inactivity_timeout=QUIET_SECONDS), size):
            if message[0] is None:
                break
            messages.append(message)
        channel.cancel()
        while len(messages) < size and (message := channel.basic_get(self.name))[0] is not None:
            messages.append(message)
        letters = [(method.delivery_tag, self._letter(method.routing_key, *rest)) for method, *rest in messages]
        return sorted(letters, key=lambda pair: _time(pair[1]))

    def _letter(self, routing_key: str, properties: pika.BasicProperties, body: bytes) -> DeadLetter:
        headers = properties.headers or {}
        queue, key, death = origin(headers)
        given_up_at = None
        with suppress(ValueError):
            given_up_at = datetime.fromisoformat(str(headers.get(TIME_HEADER, death.get("time")))).replace(tzinfo=UTC)
        return DeadLetter(
            body,
            properties,
            queue if queue in self._queues else self._queues[0],  # any publisher can write headers
            routing_key if key is None else str(key),
            str(headers.get(REASON_HEADER, death.get("reason", ""))),
            given_up_at,
        )


class _Renewal:
    """Replaces the letters of one scan with copies. What it cannot copy returns when the channel closes."""

    def __init__(self, name: str, servers: Servers, publisher: Publisher) -> None:
        self._name, self._servers, self._publisher = name, servers, publisher
        self._obstacle: BaseException | None = None
        self._has_warned = False
        self._first_held = math.inf  # the lowest delivery tag of a letter that has no copy
        try:
            _declare_route(servers, name, name)
        except Refused as error:
            self._obstacle = error

    @property
    def is_possible(self) -> bool:
        return self._obstacle is None

    def replace(self, channel: BlockingChannel, letters: Sequence[tuple[int, DeadLetter]]) -> None:
        """With one acknowledgement if possible: of many in a row, the broker drops some when the channel closes."""
        copied = set(self._copy_all(channel, letters))
        self._first_held = min([self._first_held, *(tag for tag, _ in letters if tag not in copied)])
        if up_to := max((tag for tag in copied if tag < self._first_held), default=0):
            channel.basic_ack(up_to, multiple=True)
        if later := sorted(tag for tag in copied if tag > up_to):
            for tag in later:
                channel.basic_ack(tag)
            channel.connection.sleep(ACK_SECONDS)  # AMQP does not confirm them

    def _copy_all(self, channel: BlockingChannel, letters: Sequence[tuple[int, DeadLetter]]) -> Iterator[int]:
        """The tags of those that are safe. The first goes alone: what an alarm holds up may arrive later, twice."""
        for part in (letters[:1], letters[1:]):
            if part and not self.is_possible:
                self._warn(self._obstacle)
                return
            for tag, sent in [(tag, self._copy(letter)) for tag, letter in part]:
                error = "their properties cannot be read" if sent is None else _finished(channel, sent).exception()
                if error is None:
                    yield tag
                    continue
                self._warn(error)
                if isinstance(error, NotConfirmed):  # anything else is about this letter alone
                    self._obstacle = error

    def _copy(self, letter: DeadLetter) -> "Future[Receipt] | None":
        if isinstance(letter.properties, UnreadProperties):
            return None
        properties = _properties(letter, self._servers, _headers(letter, letter.given_up_at))
        return self._publisher.publish(self._name, letter.routing_key, letter.body, properties)

    def _warn(self, why: object) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "%s: letters cannot be written back (%s), so reading them counts towards any delivery limit of this "
                "queue; `rmqcluster doctor` names the queues that have one",
                self._name,
                why,
            )


class DeadLetterWriter:
    """Connects and declares on first use, since most queues never have a dead letter. For any thread."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._lock = Lock()  # guards the two below
        self._publisher: Publisher | None = None
        self._closed = Event()
        self._declaring = Lock()
        self._declared: set[str] = set()

    def write(self, name: str, letter: DeadLetter) -> None:
        """Returns when it is safe in the queue `name`. Raises as a declaration or a publish does."""
        properties = _properties(letter, self._servers, _headers(letter, datetime.now(UTC)))
        self._declare(name)
        try:
            self._connected().publish(name, letter.routing_key, letter.body, properties).result()
        except Returned:  # it was deleted meanwhile
            self._declared.discard(name)
            self._declare(name)
            self._connected().publish(name, letter.routing_key, letter.body, properties).result()

    def _declare(self, name: str) -> None:
        def declare(channel: BlockingChannel) -> None:
            if is_new:
                channel.queue_declare(name, durable=True, arguments=ARGUMENTS)
            _route(channel, name, name)

        with self._declaring:
            if name not in self._declared:
                is_new = messages_in(self._servers, name) is None
                through_any(self._servers, declare, f"{name} cannot be declared")
                if is_new:
                    self._closed.wait(DURABLE_SECONDS)
                self._declared.add(name)

    def _connected(self) -> Publisher:
        with self._lock:
            if self._closed.is_set():
                raise Closed("this consumer is closed")
            if self._publisher is None:
                self._publisher = Publisher(self._servers, name="dead letters")
            return self._publisher

    def close(self, timeout: float) -> None:
        with self._lock:
            self._closed.set()
        if self._publisher is not None:
            self._publisher.close(timeout)


def origin(headers: Mapping[str, Any]) -> tuple[Any, Any, Mapping[str, Any]]:
    """The queue that a letter last died in, its routing key then if that was another, and its row of `x-death`.

    From our headers, or from the broker's: it moves what a slice's runner rejects.
    """
    deaths = None if QUEUE_HEADER in headers else headers.get("x-death")
    death = deaths[0] if isinstance(deaths, list) and deaths and isinstance(deaths[0], dict) else {}
    keys = death.get("routing-keys")
    return headers.get(QUEUE_HEADER, death.get("queue")), keys[0] if isinstance(keys, list) and keys else None, death


def _time(letter: DeadLetter) -> datetime:
    return letter.given_up_at or datetime.min.replace(tzinfo=UTC)


def _finished(channel: BlockingChannel, sent: "Future[Receipt]") -> "Future[Receipt]":
    while wait([sent], POLL_SECONDS).not_done:
        channel.connection.process_data_events()  # heartbeats
    return sent


def _headers(letter: DeadLetter, given_up_at: datetime | None) -> dict[str, str]:
    reason = letter.reason[:REASON_LENGTH].encode(errors="backslashreplace").decode()[:REASON_LENGTH]
    headers = {QUEUE_HEADER: letter.queue, REASON_HEADER: reason}
    return headers if given_up_at is None else headers | {TIME_HEADER: given_up_at.isoformat()}


def _declare_route(servers: Servers, exchange: str, queue: str) -> None:
    """On a channel of its own: a refusal closes it, which would return the letters in hand."""
    through_any(servers, lambda channel: _route(channel, exchange, queue), f"{exchange} cannot be declared")


def _route(channel: BlockingChannel, exchange: str, queue: str) -> None:
    """An application may not use the default exchange, and a fanout lets a message keep its routing key."""
    channel.exchange_declare(exchange, "fanout", durable=True)
    bind(channel, queue, exchange)


def _properties(letter: DeadLetter, servers: Servers, headers: Mapping[str, Any]) -> pika.BasicProperties:
    """For a copy that does not expire, and that the broker accepts from this account."""
    properties = copy(letter.properties)
    kept = {name: value for name, value in (properties.headers or {}).items() if name not in DROPPED_HEADERS}
    properties.headers, properties.expiration = {**kept, **headers}, None
    if any(server.user != properties.user_id for server in servers.listed):
        properties.user_id = None
    return properties
