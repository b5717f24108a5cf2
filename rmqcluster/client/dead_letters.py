"""Stores messages that a consumer has given up, lists them, and sends them back to their queue.

Such a message is a *dead letter*, or just a *letter*. The client moves it to the dead-letter queue itself, with
confirms. It cannot rely on a dead-letter exchange: that needs either a queue argument, which cannot be added to an
existing queue, or a policy, which an application may not set.

A policy's delivery limit also applies to the dead-letter queue, and overrides its arguments. So a letter that was read
is not requeued, which would count as a delivery. It is replaced with a copy at the end of the queue. Only a letter that
cannot be copied is requeued.

`through_any` runs a function on a short-lived connection, and runs it again on another one if that fails.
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
from rmqcluster.client.publisher import TRY_HEADER, Publisher, Receipt
from rmqcluster.client.servers import Servers, configured
from rmqcluster.client.topology import messages_in, through_any
from rmqcluster.errors import ConfigurationError, RmqclusterError

log = logging.getLogger("rmqcluster.client")

SUFFIX = ".dead-letters"

# The headers that record in which queue a message was given up, why, and when.
QUEUE_HEADER = "x-rmqcluster-queue"
REASON_HEADER = "x-rmqcluster-reason"
TIME_HEADER = "x-rmqcluster-time"

COUNT_HEADER = "x-delivery-count"  # set by quorum queues
COUNT_HEADERS = (COUNT_HEADER, "x-acquired-count")
# A copy does not inherit these headers from its original.
DROPPED_HEADERS = (QUEUE_HEADER, REASON_HEADER, TIME_HEADER, *COUNT_HEADERS, TRY_HEADER)
REASON_LENGTH = 500  # A reason is cut to this many characters, because all headers have to fit in one frame.
ARGUMENTS = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 1_000_000_000,  # With -1 for no limit, RabbitMQ 3 would drop a message at its first requeue.
    "x-overflow": "reject-publish",  # Otherwise a policy's max-length would drop the oldest letters.
}
DURABLE_SECONDS = 3.0  # RabbitMQ may take this long to write a new queue to its disk.
BATCH = 1000  # how many letters are read and sorted at a time
QUIET_SECONDS = 1.0  # how long a subscription waits for the next letter
ACK_SECONDS = 1.0  # the time that the broker gets to process single acknowledgements
RETURN_SECONDS = 2.0  # the longest wait for the broker to requeue the letters that a scan has not copied
POLL_SECONDS = 0.05


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that a consumer of `queue` has given up.

    `reason` is the handler's last exception, or the text that was passed to `Delivery.dead_letter`, cut to 500
    characters. If the broker has dead-lettered the message, it is the broker's reason, such as `rejected`.
    """

    body: bytes
    properties: pika.BasicProperties
    queue: str
    routing_key: str
    reason: str
    given_up_at: datetime | None = None

    @property
    def message_id(self) -> str | None:
        """The `message_id` property as text, or None if the publisher set none."""
        message_id = self.properties.message_id
        return None if message_id is None else str(message_id)


class DeadLetters:
    """Counts, lists and requeues the messages that the consumers of a queue have given up.

    All methods raise TimeoutError after 30 s without a server, and `Refused` if the account may not use the queue. They
    do not see the messages that another caller is listing or requeuing at that moment.
    """

    def __init__(self, queue_name: str | Sequence[str], servers: Servers | None = None, *, name: str = "") -> None:
        """Choose the dead letters of `queue_name`, which are kept in `QUEUE.dead-letters` by default.

        `name` names another dead-letter queue. It is required if `queue_name` is a sequence of several queues, which
        then share that dead-letter queue.
        """
        self._queues = (queue_name,) if isinstance(queue_name, str) else tuple(queue_name)
        if not self._queues or (len(self._queues) > 1 and not name):
            raise ConfigurationError("each queue has its own dead letters; give one queue")
        self._servers = servers or configured()
        self.name = name or self._queues[0] + SUFFIX

    def count(self) -> int:
        """Return the number of dead letters. It is 0 if the dead-letter queue does not exist yet."""
        return messages_in(self._servers, self.name) or 0

    def list(self, limit: int = 100) -> Sequence[DeadLetter]:
        """Return up to `limit` of the oldest dead letters, without removing them.

        This reads and republishes the whole dead-letter queue, so it takes longer as the letters pile up.
        """
        oldest: list[DeadLetter] = []

        def keep_if_oldest(_: BlockingChannel, letter: DeadLetter) -> bool:
            insort(oldest, letter, key=_sort_time)
            del oldest[max(0, limit) :]
            return False

        with Publisher(self._servers, name=self.name) as publisher:
            self._scan(publisher, keep_if_oldest, limit=max(limit, BATCH), on_start=oldest.clear)
        return oldest

    def requeue(self, message_id: str | None = None) -> int:
        """Move the dead letters back to the end of their queue, oldest first, and return how many were moved.

        With a `message_id`, only the letters with that id are moved. Raises the errors of a publish, for example if the
        queue is full. The remaining letters then stay in the dead-letter queue.
        """
        moved = 0
        declared_exchanges: set[str] = set()
        failure: RmqclusterError | None = None

        def move(channel: BlockingChannel, letter: DeadLetter) -> bool:
            nonlocal moved, failure
            if failure is not None or message_id not in (None, letter.message_id):
                return False
            exchange = f"{letter.queue}.requeue"  # The original exchange might route the message to other queues too.
            try:
                if exchange not in declared_exchanges:
                    if messages_in(self._servers, letter.queue) is None:
                        raise Returned(letter.message_id or "", f"there is no queue {letter.queue}; declare it first")
                    _declare_route(self._servers, exchange, letter.queue)
                    declared_exchanges.add(exchange)
                properties = _properties_for_copy(letter, self._servers, {})
                _wait_for(channel, publisher.publish(exchange, letter.routing_key, letter.body, properties)).result()
            except RmqclusterError as error:
                failure = error  # It is raised later, once the letters that were already read are safe.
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
        """Call `take` with each letter. Remove the letter if that returns True, or else replace it with a copy.

        Letters that arrive during the scan are left out, or it might never end. The scan starts over if its connection
        fails, and calls `on_start` before each attempt.

        The letters keep their order only if all of them are copied. So the scan stops after `limit` letters only if no
        copies can be made.
        """
        remaining = self.count()
        if not remaining:
            return
        renewal = _Renewal(self.name, self._servers, publisher)

        def read(channel: BlockingChannel) -> None:
            nonlocal remaining
            on_start()
            total = remaining
            for start in range(0, total, BATCH):
                size = min(BATCH, total - start)
                kept = []
                batch = self._batch(channel, size)
                for tag, letter in batch:
                    if take(channel, letter):
                        channel.basic_ack(tag)
                        remaining -= 1
                    else:
                        kept.append((tag, letter))
                renewal.replace(channel, kept)
                if len(batch) < size or (limit is not None and start + size >= limit and not renewal.is_possible):
                    return

        through_any(self._servers, read, f"{self.name} cannot be read", holds_messages=True)
        # The broker requeues the uncopied letters only after the connection has closed. Wait for that, so that
        # the next call finds them.
        Retry(RETURN_SECONDS, POLL_SECONDS).until(lambda: self.count() >= remaining)

    def _batch(self, channel: BlockingChannel, size: int) -> Sequence[tuple[int, DeadLetter]]:
        """Read up to `size` letters, and return them with their delivery tags, oldest first.

        It subscribes first, which is fast. It then uses `basic_get`, because only that can tell that no letter is left.
        """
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
        return sorted(letters, key=lambda pair: _sort_time(pair[1]))

    def _letter(self, routing_key: str, properties: pika.BasicProperties, body: bytes) -> DeadLetter:
        """Build a `DeadLetter` from a message of the dead-letter queue."""
        headers = properties.headers or {}
        queue, original_key, death = origin(headers)
        given_up_at = None
        with suppress(ValueError):
            given_up_at = datetime.fromisoformat(str(headers.get(TIME_HEADER, death.get("time")))).replace(tzinfo=UTC)
        return DeadLetter(
            body,
            properties,
            # Any publisher can write headers, so only the name of one of our own queues is trusted.
            queue if queue in self._queues else self._queues[0],
            routing_key if original_key is None else str(original_key),
            str(headers.get(REASON_HEADER, death.get("reason", ""))),
            given_up_at,
        )


class _Renewal:
    """Replaces the letters that one scan has read with copies at the end of the dead-letter queue.

    A letter that cannot be copied stays unacknowledged, so the broker requeues it when the channel closes.
    """

    def __init__(self, name: str, servers: Servers, publisher: Publisher) -> None:
        self._name = name
        self._servers = servers
        self._publisher = publisher
        self._obstacle: BaseException | None = None  # the error that rules out further copies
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
        """Copy the letters, and acknowledge each original whose copy is confirmed.

        One acknowledgement covers as many letters as possible. If many acknowledgements are sent in a row, the broker
        drops some of them when the channel closes.
        """
        copied_tags = set(self._copy_all(channel, letters))
        self._first_held = min([self._first_held, *(tag for tag, _ in letters if tag not in copied_tags)])
        if up_to := max((tag for tag in copied_tags if tag < self._first_held), default=0):
            channel.basic_ack(up_to, multiple=True)
        if later_tags := sorted(tag for tag in copied_tags if tag > up_to):
            for tag in later_tags:
                channel.basic_ack(tag)
            # AMQP does not confirm acknowledgements, so all that we can do is wait.
            channel.connection.sleep(ACK_SECONDS)

    def _copy_all(self, channel: BlockingChannel, letters: Sequence[tuple[int, DeadLetter]]) -> Iterator[int]:
        """Publish copies of the letters, and yield the delivery tag of each letter whose copy is confirmed.

        The first letter is sent alone, as a test. A copy that an alarm holds up may still arrive later, and would then
        be a duplicate.
        """
        for part in (letters[:1], letters[1:]):
            if part and not self.is_possible:
                self._warn(self._obstacle)
                return
            for tag, future in [(tag, self._copy(letter)) for tag, letter in part]:
                error = _wait_for(channel, future).exception()
                if error is None:
                    yield tag
                    continue
                self._warn(error)
                if isinstance(error, NotConfirmed):  # Any other error concerns only this letter.
                    self._obstacle = error

    def _copy(self, letter: DeadLetter) -> "Future[Receipt]":
        """Publish a copy of one letter."""
        properties = _properties_for_copy(letter, self._servers, _origin_headers(letter, letter.given_up_at))
        return self._publisher.publish(self._name, letter.routing_key, letter.body, properties)

    def _warn(self, why: object) -> None:
        """Log, once for each scan, that letters cannot be copied."""
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "%s: letters cannot be written back (%s), so reading them counts towards any delivery limit of this "
                "queue; `rmqcluster doctor` names the queues that have one",
                self._name,
                why,
            )


class DeadLetterWriter:
    """Writes a consumer's dead letters. Any thread may use it.

    It connects and declares only on first use, because most queues never have a dead letter.
    """

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self._lock = Lock()  # guards the two attributes below
        self._publisher: Publisher | None = None
        self._closed = Event()
        self._declaring = Lock()
        self._declared: set[str] = set()

    def write(self, name: str, letter: DeadLetter) -> None:
        """Publish a letter to the dead-letter queue `name`, and wait for its confirm.

        Raises the errors of `through_any` and of a publish.
        """
        properties = _properties_for_copy(letter, self._servers, _origin_headers(letter, datetime.now(UTC)))
        self._declare(name)
        try:
            self._connected().publish(name, letter.routing_key, letter.body, properties).result()
        except Returned:  # The queue or its exchange has been deleted since it was declared.
            self._declared.discard(name)
            self._declare(name)
            self._connected().publish(name, letter.routing_key, letter.body, properties).result()

    def _declare(self, name: str) -> None:
        """Declare a dead-letter queue and its exchange, unless this writer has already done so.

        An existing queue is left as it is. For a new one, wait until RabbitMQ has had time to write it to disk.
        """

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
        """Return the publisher, and create it on first use. Raises `Closed` after `close`."""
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
    """Return a letter's last queue, its routing key there, and its latest entry in `x-death`.

    The queue is read from our own header, if there is one. The key is then None and the entry is empty, because our
    copies keep their routing key. Otherwise the broker has dead-lettered the message, as it does at a slice's
    delivery limit, and all three come from `x-death`.
    """
    deaths = None if QUEUE_HEADER in headers else headers.get("x-death")
    death = deaths[0] if isinstance(deaths, list) and deaths and isinstance(deaths[0], dict) else {}
    keys = death.get("routing-keys")
    return headers.get(QUEUE_HEADER, death.get("queue")), keys[0] if isinstance(keys, list) and keys else None, death


def _sort_time(letter: DeadLetter) -> datetime:
    """Return the time by which a letter is sorted. A letter without a time counts as the oldest."""
    return letter.given_up_at or datetime.min.replace(tzinfo=UTC)


def _wait_for(channel: BlockingChannel, future: "Future[Receipt]") -> "Future[Receipt]":
    """Wait until a publish has an outcome, and return its future. Keep the channel's connection alive meanwhile."""
    while wait([future], POLL_SECONDS).not_done:
        channel.connection.process_data_events()  # A blocking connection sends heartbeats only while it is called.
    return future


def _origin_headers(letter: DeadLetter, given_up_at: datetime | None) -> dict[str, str]:
    """Return the headers that record in which queue a letter was given up, why, and when."""
    reason = letter.reason[:REASON_LENGTH].encode(errors="backslashreplace").decode()[:REASON_LENGTH]
    headers = {QUEUE_HEADER: letter.queue, REASON_HEADER: reason}
    return headers if given_up_at is None else headers | {TIME_HEADER: given_up_at.isoformat()}


def _declare_route(servers: Servers, exchange: str, queue: str) -> None:
    """Run `_route` on a connection of its own.

    A refusal closes the channel. On the scan's channel, that would requeue the letters that have been read.
    """
    through_any(servers, lambda channel: _route(channel, exchange, queue), f"{exchange} cannot be declared")


def _route(channel: BlockingChannel, exchange: str, queue: str) -> None:
    """Declare a fanout exchange, and bind the queue to it.

    An application may not use the default exchange, and a fanout lets a message keep its routing key.
    """
    channel.exchange_declare(exchange, "fanout", durable=True)
    bind(channel, queue, exchange)


def _properties_for_copy(letter: DeadLetter, servers: Servers, headers: Mapping[str, Any]) -> pika.BasicProperties:
    """Return the properties for a copy of a letter, without the `DROPPED_HEADERS` and with `headers` added.

    The copy does not expire. It also loses another account's `user_id`, which the broker would refuse.
    """
    properties = copy(letter.properties)
    kept = {name: value for name, value in (properties.headers or {}).items() if name not in DROPPED_HEADERS}
    properties.headers = {**kept, **headers}
    properties.expiration = None
    if any(server.user != properties.user_id for server in servers.listed):
        properties.user_id = None
    return properties
