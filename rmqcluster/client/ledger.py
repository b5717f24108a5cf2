"""Counts every message through whatever happens to the cluster: what was confirmed must have been delivered.

Each publisher sends persistent messages one at a time and notes the outcome that the library reports. No id is
published twice here; a second delivery is a repeat of the library's or of the broker's.
"""

import threading
import time
import uuid
from collections import Counter
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass
from enum import StrEnum

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rmqcluster.client.bindings import bind
from rmqcluster.client.consumer import Consumer
from rmqcluster.client.errors import DeliveryLost, Nacked, Returned
from rmqcluster.client.publisher import Publisher
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers
from rmqcluster.client.topology import messages_in, through_any

OUTCOME_SECONDS = 10.0  # for one message: a queue without a leader must not hold up the others
FIRST_SECONDS = 3.0
BETWEEN_SECONDS = 0.005  # two messages of one publisher: enough to count, and the processors stay free for the brokers
PAUSE_SECONDS = 0.2
EMPTY_SECONDS = 1.0  # without a message, before a queue is asked whether it is empty
DRAIN_SECONDS = 60.0  # without a message from a queue that is not empty


class PublishOutcome(StrEnum):
    OK = "ok"
    NACKED = "nacked"
    RETURNED = "returned"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Summary:
    """What became of all ids."""

    outcomes: dict[PublishOutcome, int]
    delivered: int
    lost: tuple[str, ...]  # confirmed, never delivered
    duplicated: int
    unexpected: tuple[str, ...]  # delivered, never published
    longest_pause_seconds: float  # between two confirms, as one publisher saw it

    @property
    def is_clean(self) -> bool:
        """Nothing lost, nothing from elsewhere, and something was counted at all."""
        return not self.lost and not self.unexpected and self.outcomes[PublishOutcome.OK] > 0


class Ledger:
    """A load on quorum queues of its own. Threads run between `start` and `stop`; `drain` is called after.

    Each publisher begins at another of the servers, and may use all of them from its second message on.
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
        self._servers, first = servers, servers.listed
        name = self.exchange = (
            f"{first[0].user}.{prefix or 'ledger'}-{uuid.uuid4().hex[:6]}"  # one that an application may declare
        )
        self.queues = [f"{name}-{number}" for number in range(queues)]
        self.published: dict[str, PublishOutcome] = {}
        self.deliveries: Counter[str] = Counter()
        self._pauses = [0.0] * publishers
        self._words = [time.monotonic()] * publishers
        self._paused_at = list(self._words)
        self._delivered_at = 0.0
        self._stopping = threading.Event()
        self._of_each = [servers.but([first[index % len(first)]]) for index in range(publishers)]
        self._threads = [
            threading.Thread(target=self._publish, args=(index,), name=f"publisher {index}", daemon=True)
            for index in range(publishers)
        ]

    def declare(self) -> None:
        """Declare the quorum queues, with the members that there are. Raises TimeoutError."""

        def all_queues(channel: BlockingChannel) -> None:
            channel.exchange_declare(self.exchange, durable=True)  # few accounts may use the default one
            for queue in self.queues:
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
                bind(channel, queue, self.exchange, queue)

        through_any(self._servers, all_queues, "the queues cannot be declared")

    def use(self, servers: Iterable[Server]) -> None:
        """The members answer elsewhere from now on; every further connection goes there."""
        self._servers.set(servers)
        for one in self._of_each:
            one.set(self._servers.listed)

    def start(self) -> None:
        """Publish from now on; a publisher that is never told anything pauses from now on."""
        self.reset_pauses()
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """No further message; the words that are still due are waited for, within a limit."""
        now = time.monotonic()
        for index in range(len(self._pauses)):
            self._count_pause(index, now)
        self._stopping.set()
        ends_at = now + OUTCOME_SECONDS + EMPTY_SECONDS
        for thread in self._threads:
            if thread.is_alive():
                thread.join(max(0.0, ends_at - time.monotonic()))

    def confirmed(self) -> int:
        return sum(1 for outcome in list(self.published.values()) if outcome is PublishOutcome.OK)

    def outcomes(self) -> dict[PublishOutcome, int]:
        """How many messages have each outcome so far."""
        return _counted(list(self.published.values()))

    def reset_pauses(self) -> None:
        """Count pauses from now on."""
        now = time.monotonic()
        for index in range(len(self._pauses)):
            self._pauses[index], self._words[index] = 0.0, now

    def pauses_seconds(self) -> list[float]:
        """The longest of each publisher since the last reset, up to the stop; one that still lasts counts, too."""
        if self._stopping.is_set():
            return list(self._pauses)
        now = time.monotonic()
        return [max(seconds, now - word) for seconds, word in zip(self._pauses, self._words, strict=True)]

    def longest_pause_seconds(self) -> float:
        return max(self.pauses_seconds())

    def longest_pause_began_at(self) -> float:
        """On the monotonic clock; to be asked after the stop."""
        return max(zip(self._pauses, self._paused_at, strict=True))[1]

    def drain(self) -> Summary:
        """Take everything out and settle the account. Raises TimeoutError.

        A word that comes later counts no more: its message may have come too late for the queue that was emptied.
        """
        published = dict(self.published)
        self._delivered_at = time.monotonic()
        for queue in self.queues:
            while messages_in(self._servers, queue):  # None: a deleted one; what was confirmed into it is lost
                self._take_all(queue)
        confirmed = {i for i, outcome in published.items() if outcome is PublishOutcome.OK}
        return Summary(
            outcomes=_counted(published.values()),
            delivered=len(self.deliveries),
            lost=tuple(sorted(confirmed - self.deliveries.keys())),
            duplicated=sum(1 for times in self.deliveries.values() if times > 1),
            unexpected=tuple(sorted(self.deliveries.keys() - published.keys())),
            longest_pause_seconds=max(self._pauses),
        )

    def delete(self) -> None:
        """Take the queues away. Raises TimeoutError."""

        def all_queues(channel: BlockingChannel) -> None:
            for queue in self.queues:
                channel.queue_delete(queue)
            channel.exchange_delete(self.exchange)

        through_any(self._servers, all_queues, "the queues cannot be deleted")

    def _publish(self, index: int) -> None:
        """Returns after the stop, with the outcome of the last message."""
        servers, number = self._of_each[index], index
        with closing(Publisher(servers, name=f"ledger {index}")) as publisher:
            while not self._stopping.is_set():
                message_id, queue = uuid.uuid4().hex, self.queues[number % len(self.queues)]
                self.published[message_id] = PublishOutcome.UNKNOWN
                seconds = OUTCOME_SECONDS if number > index else FIRST_SECONDS
                properties = pika.BasicProperties(message_id=message_id)
                sent = publisher.publish(self.exchange, queue, b"", properties, timeout=seconds)
                outcome = self.published[message_id] = _outcome(sent.exception())
                if number == index:
                    servers.set(self._servers.listed)
                number += 1
                if outcome is PublishOutcome.OK:
                    self._heard(index)
                self._stopping.wait(self._between_seconds if outcome is PublishOutcome.OK else PAUSE_SECONDS)

    def _heard(self, index: int) -> None:
        now = time.monotonic()
        if not self._stopping.is_set():
            self._count_pause(index, now)
        self._words[index] = now

    def _count_pause(self, index: int, now: float) -> None:
        began_at = self._words[index]
        if now - began_at > self._pauses[index]:
            self._pauses[index], self._paused_at[index] = now - began_at, began_at

    def _take_all(self, queue: str) -> None:
        """Until no message comes for a moment. Raises TimeoutError after a minute without one."""
        with closing(Consumer(queue, self._servers, window=0, name="ledger")) as consumer:
            while True:
                try:
                    delivery = consumer.get(EMPTY_SECONDS)
                except TimeoutError as error:
                    if time.monotonic() - self._delivered_at > DRAIN_SECONDS:
                        raise TimeoutError(f"{queue} is not empty, and gave nothing for {DRAIN_SECONDS:g} s") from error
                    return
                self._delivered_at = time.monotonic()
                self.deliveries[delivery.message_id or ""] += 1
                with suppress(DeliveryLost):  # it comes again, and is a repeat
                    delivery.ack()


def _counted(outcomes: Iterable[PublishOutcome]) -> dict[PublishOutcome, int]:
    counts = Counter(outcomes)
    return {outcome: counts[outcome] for outcome in PublishOutcome}


def _outcome(error: BaseException | None) -> PublishOutcome:
    if error is None:
        return PublishOutcome.OK
    if isinstance(error, Nacked):
        return PublishOutcome.NACKED
    return PublishOutcome.RETURNED if isinstance(error, Returned) else PublishOutcome.UNKNOWN
