"""Reads a queue without fetching one message more than is wanted: each return counts towards a delivery limit.

A subscription is for an exact number of messages, and ends before they are acknowledged. No tag is used twice: a
classic queue would credit a late acknowledgement to the next subscription, and a quorum queue would debit what is still
in hand. A quorum queue keeps the order of the messages that it takes back only within a subscription. So one whose
messages stay keeps its channel, and the channels are closed in their order.
"""

import math
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress

from pika import spec

from rmqcluster.base.retry import Retry
from rmqcluster.client.dead_letters import ACK_SECONDS, COUNT_HEADERS
from rmqcluster.errors import RmqclusterError
from rmqcluster.operate.transfer.content import RawMessage, split_fields, split_properties, without_headers
from rmqcluster.operate.transfer.link import Arrival, RawLink, TransferFailed
from rmqcluster.operate.transfer.room import RoomWatch, memory_cost

BATCH, BATCH_BYTES = 1000, 16 * 1024 * 1024
PREFETCH_MAX, HELD_BYTES = 65535, 64 * 1024 * 1024  # of one subscription that acknowledges nothing
GLANCE, GROWTH = 10, 30  # so many are held whatever the room; a step is at most so many times all before it
QUIET_SECONDS, STALL_SECONDS, RETURN_SECONDS, POLL_SECONDS = 1.0, 10.0, 2.0, 0.02
RETURNED_AT_ONCE = 5000  # a queue gets RETURN_SECONDS more for each so many
ACKS_AT_ONCE = 16  # of many more in a row, a quorum queue drops some when the channel closes
HELD_CHANNELS_MAX = 500  # RabbitMQ allows a connection 2,047. Further subscriptions share the last
_TAG = "rmqcluster"


class QueueReader:
    """Of one queue. `auto_delete` must be true for such a queue: the end of a subscription would delete it."""

    def __init__(self, link: RawLink, queue: str, *, auto_delete: bool = False) -> None:
        self._link, self._queue, self._auto_delete = link, queue, auto_delete
        self._channel = link.open_channel()
        self._channels = [self._channel]
        self._can_get = True
        self._acknowledged = self._single_acks = 0
        self._subscriptions = 0
        self._unacknowledged = 0  # on the present channel
        self._held: list[tuple[int, int]] = []  # earlier channels, and how many messages stay on each
        self._received = self._size = 0  # of this batch: how many, and the largest
        self.is_empty = False  # the queue has said so, after the last batch

    def close(self) -> None:
        """What was not acknowledged goes back."""
        if self._single_acks > ACKS_AT_ONCE:
            with suppress(RmqclusterError):
                self._link.wait(ACK_SECONDS)  # AMQP does not confirm them
        if self._held and self._link.is_usable:
            with suppress(RmqclusterError):
                self._change_channel()  # the broker may have closed it
                for channel, messages in self._held:
                    if not self._give_back(channel, messages):
                        break  # consumers take them, so their order is not worth a wait
        for channel in self._channels:
            self._link.close_channel(channel)

    def count(self) -> int:
        """Of ready messages. A quorum queue that is slow to answer says 0."""
        return int(self._link.call(self._channel, spec.Queue.Declare(0, self._queue, passive=True)).message_count)

    def consumers(self) -> int:
        return int(self._link.call(self._channel, spec.Queue.Declare(0, self._queue, passive=True)).consumer_count)

    def batches(self, limit: int | None, passes: int = 1) -> Iterator[Iterator[Arrival]]:
        """What waits now, and in each further pass what has arrived during the last. Read each batch to its end."""
        left = math.inf if limit is None else limit
        for _ in range(passes):
            if left <= 0:
                return
            first = list(self._first())
            self.is_empty = not first
            if not first:
                return
            waiting, left = first[0].behind if self._can_get else self.count(), left - 1
            self._size = len(first[0].message.body)
            yield iter([first.pop()])
            while wanted := int(min(left, waiting, BATCH, max(1, BATCH_BYTES // (self._size or 1)))):
                self._received = self._size = 0
                if self._unacknowledged and not self._auto_delete and len(self._held) < HELD_CHANNELS_MAX:
                    self._held.append((self._channel, self._unacknowledged))
                    self._change_channel()
                yield self._gets(wanted) if self._auto_delete else self._subscribe(self._channel, wanted)
                left = max(left - self._received, 0)
                waiting = max(waiting - self._received, 0) if self._received >= wanted else 0

    def acknowledge(self, tags: Sequence[int]) -> None:
        """In rising order."""
        run = sum(tag == self._acknowledged + number for number, tag in enumerate(tags, 1))
        if run:
            self._acknowledged += run
            self._link.send(self._channel, spec.Basic.Ack(self._acknowledged, multiple=True))
        for tag in tags[run:]:
            self._link.send(self._channel, spec.Basic.Ack(tag))
        self._single_acks += len(tags) - run
        self._unacknowledged -= len(tags)
        self._link.flush()

    def browse(
        self, limit: int | None, mean_bytes: int, room: RoomWatch | None = None
    ) -> Generator[RawMessage, None, None]:
        """What waits now. All of it is held until the end, and then goes back in its order.

        With `room`, it takes them in steps that the members' memory allows, and raises when there is no room for one.
        """
        left, held = min(self.count() or 1, math.inf if limit is None else limit), []
        messages = size = 0
        try:
            while left:
                body = max(mean_bytes, self._size, 1)
                most = min(left, PREFETCH_MAX, HELD_BYTES // body)
                if room is not None:  # the first ones show how large they are
                    fitting = room.may_hold(messages, size) // memory_cost(1, body) if messages else GLANCE
                    most = min(most, fitting, GROWTH * messages or GLANCE)
                self._channels.append(channel := self._link.open_channel())
                wanted, checked_size = max(1, int(most)), size
                self._received = self._size = 0
                for delivery in self._gets(wanted) if self._auto_delete else self._subscribe(channel, wanted):
                    yield as_published(delivery)
                    messages, size = messages + 1, size + len(delivery.message.body)
                    if room is not None and size - checked_size > HELD_BYTES:  # they are larger than expected
                        room.may_hold(messages, checked_size := size)
                held.append((channel, self._received))
                left = left - wanted if self._received == wanted else 0
                if held == [(channel, 1)] and not left:  # the count may have been a false 0
                    left = min(self.count(), math.inf if limit is None else limit - 1)
        finally:
            with suppress(RmqclusterError):
                for channel, count in () if self._auto_delete else held:
                    if not self._give_back(channel, count):
                        break  # as in `close`

    def _change_channel(self) -> None:
        self._channel = self._link.open_channel()
        self._channels.append(self._channel)
        self._acknowledged = self._unacknowledged = 0

    def _give_back(self, channel: int, messages: int) -> bool:
        """The broker takes them back only after the channel has closed; the next ones must come behind them."""
        expected = self.count() + messages
        self._link.close_channel(channel)
        return Retry(RETURN_SECONDS * (1 + messages / RETURNED_AT_ONCE), POLL_SECONDS).until(
            lambda: self.count() >= expected
        )

    def stream(self, limit: int | None) -> Generator[RawMessage, None, None]:
        """From the start of a stream to what is its end now."""
        link, end, count = self._link, math.inf, 0
        self._channels.append(watcher := link.open_channel())
        for channel, prefetch, offset in ((watcher, 1, "next"), (self._channel, BATCH, "first")):
            link.call(channel, spec.Basic.Qos(0, prefetch))
            link.call(channel, spec.Basic.Consume(0, self._queue, _TAG, arguments={"x-stream-offset": offset}))
        while count != limit:
            if not link.deliveries and not link.wait(QUIET_SECONDS):
                self.count()  # the channel itself reads the stream, so its answer comes behind what it has read
                if not link.deliveries and not link.wait(POLL_SECONDS):
                    return
            elif link.deliveries:
                delivery = link.deliveries.popleft()
                if delivery.channel == watcher:
                    end = _offset(delivery.message)
                    continue
                if end < math.inf and _offset(delivery.message) >= end:
                    return
                yield delivery.message
                if (count := count + 1) % (BATCH // 2) == 0:
                    link.send(self._channel, spec.Basic.Ack(delivery.tag, multiple=True))

    def _first(self) -> Iterator[Arrival]:
        """Only `basic.get` says for certain that nothing waits; a quorum queue with a single consumer refuses it."""
        self._received = 0
        if self._can_get:
            try:
                yield from self._gets(1)
                return
            except TransferFailed as error:
                if error.code != "locked":
                    raise
            self._can_get = False
            self._change_channel()
        yield from self._subscribe(self._channel, 1)

    def _gets(self, wanted: int) -> Iterator[Arrival]:
        while self._received < wanted:
            self._link.call(self._channel, spec.Basic.Get(0, self._queue))
            if not self._link.deliveries:
                return
            yield self._next()

    def _subscribe(self, channel: int, wanted: int) -> Iterator[Arrival]:
        """Fewer if they have expired, or gone to other consumers."""
        self._subscriptions += 1
        link, tag = self._link, f"{_TAG}-{self._subscriptions}"
        link.call(channel, spec.Basic.Qos(0, wanted))
        link.call(channel, spec.Basic.Consume(0, self._queue, tag))
        stalls_at = time.monotonic() + STALL_SECONDS
        while self._received < wanted:
            if link.deliveries:
                yield self._next()
                stalls_at = time.monotonic() + STALL_SECONDS
            elif not link.wait(QUIET_SECONDS):
                if not self.count() and not link.deliveries:
                    break
                if time.monotonic() > stalls_at and not link.deliveries:
                    words = "messages wait, but the queue gives them to another consumer; stop that one first"
                    raise TransferFailed(words, "locked")
        link.call(channel, spec.Basic.Cancel(tag))
        while link.deliveries:
            yield self._next()

    def _next(self) -> Arrival:
        delivery = self._link.deliveries.popleft()
        self._received += 1
        self._unacknowledged += 1
        self._size = max(self._size, len(delivery.message.body))
        return delivery


def as_published(delivery: Arrival) -> RawMessage:
    """Without the counts that a quorum queue adds when it delivers a message again."""
    if delivery.is_redelivered:
        delivery.message.properties = without_headers(delivery.message.properties, COUNT_HEADERS)
    return delivery.message


def _offset(message: RawMessage) -> int:
    headers = split_fields(split_properties(message.properties)["headers"])
    return next(int.from_bytes(value) for name, _, value in headers if name == b"x-stream-offset")
