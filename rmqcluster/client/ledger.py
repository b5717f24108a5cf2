"""A test load that checks that every confirmed message is delivered, whatever happens to the cluster meanwhile.

`rmqcluster drill` and the benchmarks use it. Each publisher thread sends persistent messages one at a time, and records
the outcome that the library reports. No id is published twice here, so a second delivery was caused by the library or
the broker. A *pause* is the time between two confirms of the same publisher.
"""

import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from enum import StrEnum

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.bindings import bind
from rmqcluster.client.consumer import Consumer
from rmqcluster.client.errors import Nacked, Returned
from rmqcluster.client.publisher import Publisher
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import messages_in, through_any

OUTCOME_SECONDS = 10.0  # the timeout of a message, so that a queue without a leader does not hold up the others
FIRST_SECONDS = 3.0  # the timeout of a publisher's first message, for which it may use only one server
# The wait after a confirmed message. It gives enough messages to count, and leaves the processors to the brokers.
BETWEEN_SECONDS = 0.005
PAUSE_SECONDS = 0.2  # the wait after a message that was not confirmed
EMPTY_SECONDS = 1.0  # When no message arrives for this long, ask whether the queue is empty.
DRAIN_SECONDS = 60.0  # Give up when a queue that is not empty delivers nothing for this long.


class PublishOutcome(StrEnum):
    OK = "ok"
    NACKED = "nacked"
    RETURNED = "returned"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Summary:
    """The result of comparing the published messages with the delivered ones."""

    outcomes: dict[PublishOutcome, int]
    delivered: int  # how many different ids were delivered
    lost: tuple[str, ...]  # the ids that were confirmed, but never delivered
    duplicated: int  # how many ids were delivered more than once
    unexpected: tuple[str, ...]  # the ids that were delivered, but never published
    longest_pause_seconds: float  # the longest time between two confirms of one publisher

    @property
    def is_clean(self) -> bool:
        """Whether at least one message was confirmed, none was lost, and none arrived that was not published."""
        return not self.lost and not self.unexpected and self.outcomes[PublishOutcome.OK] > 0


class Ledger:
    """Publishes to quorum queues of its own, and afterwards counts what they deliver.

    Call `declare`, `start`, `stop`, `drain` and `delete`, in that order. To spread the connections, the listed servers
    are dealt out to the publishers in turn, and each has to use its own for its first message. From its second message
    on, it may use all servers.
    """

    def __init__(
        self,
        servers: Servers,
        *,
        queues: int = 6,
        publishers: int = 3,
        prefix: str = "",
        between_seconds: float = BETWEEN_SECONDS,
    ) -> None:
        self._between_seconds = between_seconds
        self._servers = servers
        listed = servers.listed
        # An application's account may declare only names that begin with its own.
        name = self.exchange = f"{listed[0].user}.{prefix or 'ledger'}-{uuid.uuid4().hex[:6]}"
        self.queues = [f"{name}-{number}" for number in range(queues)]
        self.published: dict[str, PublishOutcome] = {}
        self.deliveries: Counter[str] = Counter()
        self._longest_pauses = [0.0] * publishers  # each publisher's longest pause, in seconds
        self._confirmed_at = [time.monotonic()] * publishers  # when each publisher last got a confirm
        self._paused_at = list(self._confirmed_at)  # when each publisher's longest pause began
        self._delivered_at = 0.0
        self._stopping = threading.Event()
        self._publisher_servers = [servers.with_servers([listed[index % len(listed)]]) for index in range(publishers)]
        self._threads = [
            threading.Thread(target=self._publish, args=(index,), name=f"publisher {index}", daemon=True)
            for index in range(publishers)
        ]

    def declare(self) -> None:
        """Declare the exchange and the quorum queues, on the members that exist now. Raises TimeoutError."""

        def declare_all(channel: BlockingChannel) -> None:
            channel.exchange_declare(self.exchange, durable=True)  # Few accounts may use the default exchange.
            for queue in self.queues:
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
                bind(channel, queue, self.exchange, queue)

        through_any(self._servers, declare_all, "the queues cannot be declared")

    def use(self, servers: Iterable[Server]) -> None:
        """Make all further connections to `servers`, because the members' addresses have changed."""
        self._servers.set(servers)
        for publisher_servers in self._publisher_servers:
            publisher_servers.set(self._servers.listed)

    def start(self) -> None:
        """Start the publisher threads. Each one's first pause counts from now, even if it never gets a confirm."""
        self.reset_pauses()
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop publishing, and wait a limited time for the outcomes of the last messages."""
        now = time.monotonic()
        for index in range(len(self._longest_pauses)):
            self._count_pause(index, now)
        self._stopping.set()
        ends_at = now + OUTCOME_SECONDS + EMPTY_SECONDS
        for thread in self._threads:
            if thread.is_alive():
                thread.join(max(0.0, ends_at - time.monotonic()))

    def confirmed(self) -> int:
        return sum(1 for outcome in list(self.published.values()) if outcome is PublishOutcome.OK)

    def outcomes(self) -> dict[PublishOutcome, int]:
        """Return how many messages have had each outcome so far."""
        return _counted(list(self.published.values()))

    def reset_pauses(self) -> None:
        """Forget the pauses so far, and measure them from now on."""
        now = time.monotonic()
        for index in range(len(self._longest_pauses)):
            self._longest_pauses[index] = 0.0
            self._confirmed_at[index] = now

    def pauses_seconds(self) -> list[float]:
        """Return each publisher's longest pause between the last reset and `stop`. An ongoing pause counts too."""
        if self._stopping.is_set():
            return list(self._longest_pauses)
        now = time.monotonic()
        return [
            max(seconds, now - confirmed_at)
            for seconds, confirmed_at in zip(self._longest_pauses, self._confirmed_at, strict=True)
        ]

    def longest_pause_seconds(self) -> float:
        return max(self.pauses_seconds())

    def longest_pause_began_at(self) -> float:
        """Return when the longest pause began, on the monotonic clock. Call this after `stop`."""
        return max(zip(self._longest_pauses, self._paused_at, strict=True))[1]

    def drain(self) -> Summary:
        """Consume all messages from the queues, and compare them with those that were published.

        A confirm that arrives after this has begun is ignored, because its message may have reached a queue that was
        already emptied. Raises TimeoutError.
        """
        published = dict(self.published)
        self._delivered_at = time.monotonic()
        for queue in self.queues:
            # A deleted queue gives None, so the messages that were confirmed into it count as lost.
            while messages_in(self._servers, queue):
                self._take_all(queue)
        confirmed = {message_id for message_id, outcome in published.items() if outcome is PublishOutcome.OK}
        return Summary(
            outcomes=_counted(published.values()),
            delivered=len(self.deliveries),
            lost=tuple(sorted(confirmed - self.deliveries.keys())),
            duplicated=sum(1 for times in self.deliveries.values() if times > 1),
            unexpected=tuple(sorted(self.deliveries.keys() - published.keys())),
            longest_pause_seconds=max(self._longest_pauses),
        )

    def delete(self) -> None:
        """Delete the queues and the exchange. Raises TimeoutError."""

        def delete_all(channel: BlockingChannel) -> None:
            for queue in self.queues:
                channel.queue_delete(queue)
            channel.exchange_delete(self.exchange)

        through_any(self._servers, delete_all, "the queues cannot be deleted")

    def _publish(self, index: int) -> None:
        """Run the publisher with this index: send to each queue in turn until `stop`, and record every outcome."""
        servers = self._publisher_servers[index]
        number = index
        with closing(Publisher(servers, name=f"ledger {index}")) as publisher:
            while not self._stopping.is_set():
                message_id = uuid.uuid4().hex
                queue = self.queues[number % len(self.queues)]
                self.published[message_id] = PublishOutcome.UNKNOWN
                timeout = OUTCOME_SECONDS if number > index else FIRST_SECONDS
                properties = pika.BasicProperties(message_id=message_id)
                future = publisher.publish(self.exchange, queue, b"", properties, timeout=timeout)
                outcome = self.published[message_id] = _outcome(future.exception())
                if number == index:  # That was the first message. From now on, any server may be used.
                    servers.set(self._servers.listed)
                number += 1
                if outcome is PublishOutcome.OK:
                    self._note_confirm(index)
                self._stopping.wait(self._between_seconds if outcome is PublishOutcome.OK else PAUSE_SECONDS)

    def _note_confirm(self, index: int) -> None:
        """Record that a publisher has got a confirm, which ends its current pause."""
        now = time.monotonic()
        if not self._stopping.is_set():
            self._count_pause(index, now)
        self._confirmed_at[index] = now

    def _count_pause(self, index: int, now: float) -> None:
        """Record the time since a publisher's last confirm, if that is its longest pause so far."""
        began_at = self._confirmed_at[index]
        if now - began_at > self._longest_pauses[index]:
            self._longest_pauses[index] = now - began_at
            self._paused_at[index] = began_at

    def _take_all(self, queue: str) -> None:
        """Consume and count a queue's messages, until none arrives for `EMPTY_SECONDS`.

        Raises TimeoutError if nothing has been delivered for `DRAIN_SECONDS`.
        """
        with closing(Consumer(queue, self._servers, name="ledger")) as consumer:
            while True:
                try:
                    delivery = consumer.get(EMPTY_SECONDS)
                except TimeoutError as error:
                    if time.monotonic() - self._delivered_at > DRAIN_SECONDS:
                        raise TimeoutError(f"{queue} is not empty, and gave nothing for {DRAIN_SECONDS:g} s") from error
                    return
                self._delivered_at = time.monotonic()
                self.deliveries[delivery.message_id or ""] += 1
                delivery.ack()


def _counted(outcomes: Iterable[PublishOutcome]) -> dict[PublishOutcome, int]:
    counts = Counter(outcomes)
    return {outcome: counts[outcome] for outcome in PublishOutcome}


def _outcome(error: BaseException | None) -> PublishOutcome:
    """Classify a publish by its exception. Any error but a nack or a return counts as unknown, even a refusal."""
    if error is None:
        return PublishOutcome.OK
    if isinstance(error, Nacked):
        return PublishOutcome.NACKED
    return PublishOutcome.RETURNED if isinstance(error, Returned) else PublishOutcome.UNKNOWN
