"""Reads a queue without fetching a single message more than is wanted.

That matters because each message that goes back to a quorum queue counts towards its delivery limit. So:

- A subscription is for an exact number of messages (its prefetch), and is cancelled before they are acknowledged.
- No consumer tag is used twice. A classic queue would credit a late acknowledgement to the next subscription, and a
  quorum queue would debit it with the messages that are still unacknowledged.
- A quorum queue keeps the order of requeued messages only within one subscription. So a subscription whose messages are
  to stay in the queue keeps its own channel, and those channels are closed in order.

None of this applies to a stream, which `QueueReader.stream` reads without taking its messages.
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

BATCH = 1000
BATCH_BYTES = 16 * 1024 * 1024
# The most messages and bytes for one subscription that acknowledges nothing.
PREFETCH_MAX = 65535
HELD_BYTES = 64 * 1024 * 1024
ALL_OFFSETS = range(2**63 - 1)
GLANCE = 10  # This many messages may be browsed however little memory the brokers have left.
GROWTH = 30  # A step of browsing takes at most this many times the messages of all earlier steps.
QUIET_SECONDS = 1.0  # After this long without a delivery, check whether any message is left.
STALL_SECONDS = 10.0  # After this long without a delivery, although messages are ready, give up.
RETURN_SECONDS = 2.0  # how long to wait for a queue to requeue messages
POLL_SECONDS = 0.02
RETURNED_AT_ONCE = 5000  # A queue gets another RETURN_SECONDS for each this many messages.
# If far more single acks than this come just before a channel closes, a quorum queue drops some of them.
ACKS_AT_ONCE = 16
LAST_ACK_SECONDS = 0.01  # the head start of the last ack before its channel closes
# RabbitMQ allows 2,047 channels on a connection. Subscriptions beyond this many share the last channel.
HELD_CHANNELS_MAX = 500
_TAG = "rmqcluster"


class QueueReader:
    """Reads one queue, on channels of its own.

    `auto_delete` must be true for an auto-delete queue. The end of a subscription would delete it, so it is read with
    `basic.get`.
    """

    def __init__(self, link: RawLink, queue: str, *, auto_delete: bool = False) -> None:
        self._link = link
        self._queue = queue
        self._auto_delete = auto_delete
        self._channel = link.open_channel()
        self._channels = [self._channel]
        self._can_get = True  # until the queue refuses `basic.get`
        # The delivery tag up to which all is acknowledged, and how many acks were sent singly.
        self._acknowledged = self._single_acks = 0
        self._subscriptions = 0
        self._unacknowledged = 0  # how many messages are unacknowledged on the current channel
        self._held: list[tuple[int, int]] = []  # earlier channels, and how many messages stay on each
        self._received = self._largest_body = (
            0  # the number of messages in this batch, and the size of its largest body
        )
        self.is_empty = False  # whether the last pass of `batches` found the queue empty

    def close(self) -> None:
        """Close the reader's channels, which requeues the unacknowledged messages in their order."""
        if self._single_acks > ACKS_AT_ONCE:
            with suppress(RmqclusterError):
                self._link.wait(ACK_SECONDS)  # AMQP does not confirm acks, so give them time to take effect.
        elif self._acknowledged or self._single_acks:
            self._await_last_ack()
        if self._held and self._link.is_usable:
            with suppress(RmqclusterError):
                self._change_channel()  # The broker may have closed the current channel.
                for channel, messages in self._held:
                    if not self._give_back(channel, messages):
                        break  # Consumers are taking the messages, so their order is not worth a wait.
        for channel in self._channels:
            self._link.close_channel(channel)

    def _await_last_ack(self) -> None:
        """Give the last ack time to reach the queue. AMQP has no way to be sure that it has.

        An ack reaches a classic queue on another node through a relay, so the end of the channel can overtake it. The
        queue would then deliver the acknowledged messages again.
        """
        if self._link.is_open(self._channel):
            with suppress(RmqclusterError):
                self.count()  # Once this is answered, the ack has arrived on the queue's node.
                self._link.wait(LAST_ACK_SECONDS)

    def count(self) -> int:
        """Return the number of ready messages. A quorum queue that is slow to answer reports 0."""
        return int(self._link.call(self._channel, spec.Queue.Declare(0, self._queue, passive=True)).message_count)

    def consumers(self) -> int:
        return int(self._link.call(self._channel, spec.Queue.Declare(0, self._queue, passive=True)).consumer_count)

    def batches(self, limit: int | None, passes: int = 1) -> Iterator[Iterator[Arrival]]:
        """Yield the messages that are ready now, in batches. Each further pass yields what arrived during the last
        one.

        Read each batch to its end before asking for the next. A pass begins with a batch of one message, which shows
        how large the messages are and how many are ready.
        """
        remaining = math.inf if limit is None else limit
        for _ in range(passes):
            if remaining <= 0:
                return
            first = list(self._first())
            self.is_empty = not first
            if not first:
                return
            ready = first[0].behind if self._can_get else self.count()
            remaining = remaining - 1
            self._largest_body = len(first[0].message.body)
            yield iter([first.pop()])
            while wanted := int(min(remaining, ready, BATCH, max(1, BATCH_BYTES // (self._largest_body or 1)))):
                self._received = self._largest_body = 0
                if self._unacknowledged and not self._auto_delete and len(self._held) < HELD_CHANNELS_MAX:
                    # Messages of the last batch are to stay in the queue, so they keep that channel.
                    self._held.append((self._channel, self._unacknowledged))
                    self._change_channel()
                yield self._gets(wanted) if self._auto_delete else self._subscribe(self._channel, wanted)
                remaining = max(remaining - self._received, 0)
                ready = max(ready - self._received, 0) if self._received >= wanted else 0

    def acknowledge(self, tags: Sequence[int]) -> None:
        """Acknowledge these delivery tags, which must be in ascending order.

        Those that follow the earlier ones without a gap get one multiple ack, and the rest single acks.
        """
        contiguous = sum(tag == self._acknowledged + number for number, tag in enumerate(tags, 1))
        if contiguous:
            self._acknowledged += contiguous
            self._link.send(self._channel, spec.Basic.Ack(self._acknowledged, multiple=True))
        for tag in tags[contiguous:]:
            self._link.send(self._channel, spec.Basic.Ack(tag))
        self._single_acks += len(tags) - contiguous
        self._unacknowledged -= len(tags)
        self._link.flush()

    def browse(
        self, limit: int | None, mean_bytes: int, room: RoomWatch | None = None
    ) -> Generator[RawMessage, None, None]:
        """Yield the messages that are ready now. All stay unacknowledged until the end, and are then requeued in
        order.

        The order may change if consumers are taking them by then. With `room`, they are fetched in steps that fit into
        the members' memory. Raises TransferFailed if there is no room for the next step.
        """
        remaining = min(self.count() or 1, math.inf if limit is None else limit)
        held = []
        messages = held_bytes = 0
        try:
            while remaining:
                body_bytes = max(mean_bytes, self._largest_body, 1)
                step_max = min(remaining, PREFETCH_MAX, HELD_BYTES // body_bytes)
                if room is not None:  # The first few messages show how large the others are.
                    fitting = room.may_hold(messages, held_bytes) // memory_cost(1, body_bytes) if messages else GLANCE
                    step_max = min(step_max, fitting, GROWTH * messages or GLANCE)
                self._channels.append(channel := self._link.open_channel())
                wanted = max(1, int(step_max))
                checked_bytes = held_bytes
                self._received = self._largest_body = 0
                for delivery in self._gets(wanted) if self._auto_delete else self._subscribe(channel, wanted):
                    yield as_published(delivery)
                    messages += 1
                    held_bytes += len(delivery.message.body)
                    if room is not None and held_bytes - checked_bytes > HELD_BYTES:  # They are larger than expected.
                        room.may_hold(messages, checked_bytes := held_bytes)
                held.append((channel, self._received))
                remaining = remaining - wanted if self._received == wanted else 0
                if held == [(channel, 1)] and not remaining:  # The first count may have been a false 0, so count again.
                    remaining = min(self.count(), math.inf if limit is None else limit - 1)
        finally:
            with suppress(RmqclusterError):
                for channel, count in () if self._auto_delete else held:
                    if not self._give_back(channel, count):
                        break  # Consumers are taking the messages, so their order is not worth a wait.

    def _change_channel(self) -> None:
        """Continue on a new channel, and leave the previous one open."""
        self._channel = self._link.open_channel()
        self._channels.append(self._channel)
        self._acknowledged = self._unacknowledged = 0

    def _give_back(self, channel: int, messages: int) -> bool:
        """Close a channel, and wait until its `messages` are ready again. Return False if they are not in time.

        The broker requeues them only after the channel has closed, and those of the next channel must come after them.
        """
        expected = self.count() + messages
        self._link.close_channel(channel)
        return Retry(RETURN_SECONDS * (1 + messages / RETURNED_AT_ONCE), POLL_SECONDS).until(
            lambda: self.count() >= expected
        )

    def stream(self, limit: int | None, offsets: range = ALL_OFFSETS) -> Generator[RawMessage, None, None]:
        """Yield the messages of a stream that have these offsets, up to what is its end now.

        A second consumer waits at the offset `next`. If it gets a message, that is the first one too new to yield.
        """
        link = self._link
        end_offset = offsets.stop
        count = 0
        self._channels.append(end_channel := link.open_channel())
        for channel, prefetch, offset in ((end_channel, 1, "next"), (self._channel, BATCH, offsets.start or "first")):
            link.call(channel, spec.Basic.Qos(0, prefetch))
            link.call(channel, spec.Basic.Consume(0, self._queue, _TAG, arguments={"x-stream-offset": offset}))
        while count != limit:
            if not link.deliveries and not link.wait(QUIET_SECONDS):
                # The channel's own process reads the stream, so its answer to this comes after all that it has
                # read.
                self.count()
                if not link.deliveries and not link.wait(POLL_SECONDS):
                    return
            elif link.deliveries:
                delivery = link.deliveries.popleft()
                if delivery.channel == end_channel:
                    end_offset = min(end_offset, stream_offset(delivery.message))
                    continue
                if end_offset < ALL_OFFSETS.stop and stream_offset(delivery.message) >= end_offset:
                    return
                yield delivery.message
                if (count := count + 1) % (BATCH // 2) == 0:
                    link.send(self._channel, spec.Basic.Ack(delivery.tag, multiple=True))

    def _first(self) -> Iterator[Arrival]:
        """Yield the first message, if there is one.

        Only `basic.get` says for certain that no message is ready. But a quorum queue with a single active consumer
        refuses it, so such a queue gets a subscription instead.
        """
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
        """Yield up to `wanted` messages, each fetched with `basic.get`."""
        while self._received < wanted:
            self._link.call(self._channel, spec.Basic.Get(0, self._queue))
            if not self._link.deliveries:
                return
            yield self._next()

    def _subscribe(self, channel: int, wanted: int) -> Iterator[Arrival]:
        """Yield `wanted` messages from a new subscription, or fewer if the rest have expired or gone to other
        consumers.

        Raises TransferFailed if messages are ready but none is delivered, as with another single active consumer.
        """
        self._subscriptions += 1
        link = self._link
        tag = f"{_TAG}-{self._subscriptions}"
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
                    message = "messages wait, but the queue gives them to another consumer; stop that one first"
                    raise TransferFailed(message, "locked")
        link.call(channel, spec.Basic.Cancel(tag))
        while link.deliveries:
            yield self._next()

    def _next(self) -> Arrival:
        """Take the next delivery from the connection, and count it."""
        delivery = self._link.deliveries.popleft()
        self._received += 1
        self._unacknowledged += 1
        self._largest_body = max(self._largest_body, len(delivery.message.body))
        return delivery


def as_published(delivery: Arrival) -> RawMessage:
    """Remove the count headers that a quorum queue adds to a redelivery, in place, and return the message."""
    if delivery.is_redelivered:
        delivery.message.properties = without_headers(delivery.message.properties, COUNT_HEADERS)
    return delivery.message


def stream_offset(message: RawMessage) -> int:
    """Return the offset of a message that a stream has delivered."""
    headers = split_fields(split_properties(message.properties)["headers"])
    return next(int.from_bytes(value) for name, _, value in headers if name == b"x-stream-offset")
