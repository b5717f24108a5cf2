"""`Consumer`: reads queues through every failure that the cluster survives, and retries failed handlers.

The connection's thread puts each delivery into `_arrived`, from which the application's threads take it. A message is
*in work* from when it is handed out until it is *settled*, which means acknowledged, rejected or dead-lettered. Any
thread may settle a message: it queues the settlement, and the connection's thread sends that to the broker.

No message is dropped unless the application asks for it. Nothing proves that a message is only a publisher's repeat: a
copy that a handler or a restore has made on purpose carries the same id, headers and body.
"""

import inspect
import logging
import math
import queue
import re
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from threading import Condition, Thread
from types import TracebackType
from typing import Any, Self

import pika
from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.client.backoff import Backoff, Failures
from rmqcluster.client.connection import ACCESS_REFUSED, Connection, forget_subscriptions
from rmqcluster.client.dead_letters import SUFFIX, DeadLetter, DeadLetterWriter
from rmqcluster.client.delivery import ACK, GIVE_UP, MOVED, REQUEUE, returns_of
from rmqcluster.client.delivery import HOPS_HEADER as HOPS_HEADER
from rmqcluster.client.delivery import Delivery as Delivery
from rmqcluster.client.errors import Closed, DeliveryLost, Refused
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers, configured

log = logging.getLogger("rmqcluster.client")

CLOSE_SECONDS = 30.0
POLL_SECONDS = 0.1
RETURNS_WARNED = 2  # Warn of a message that was requeued this often. Once is normal: every restart causes it.
# The queues that rmqcluster declares for tasks. They have a delivery limit and a dead-letter exchange.
TASK_QUEUE = re.compile(r"tasks\.((high|low)_priority|normal|(medium|large)\.(high|normal|low))")
CANNOT_AWAIT = "Consumer.run cannot await an async def function; use AsyncConsumer.run"
SETTLED = object()  # a sentinel for a delivery tag that is no longer among the unsettled ones
# What a thread that waits in `get` can receive. True only wakes it to look again, and None means that the
# consumer is closed.
Arrived = Delivery | Refused | bool | None


class Consumer:
    """Receives the messages of one or more queues, and reconnects whenever its connection is lost.

    Iterate over it, call `get`, or let `run` call a function with each message. Any number of threads may share it.
    After a lost connection, the messages that were not yet acknowledged or rejected are delivered again.
    """

    _backoff = Backoff()  # the default for `run`
    _stall_poll_seconds = POLL_SECONDS  # how long `_next` waits for the broker after a stall, between deadline checks

    def __init__(
        self,
        queue_name: str | Sequence[str],
        servers: Servers | None = None,
        *,
        prefetch: int = 100,
        window: int = 0,
        name: str = "consumer",
    ) -> None:
        """Start connecting and subscribing in the background.

        - `queue_name` is the name of a queue, or a sequence of names.
        - `servers` defaults to `configured()`.
        - `prefetch` is how many unacknowledged messages of each queue the consumer may hold.
        - `window` turns on de-duplication. The consumer remembers the ids of this many acknowledged messages, and drops
          every message that has one of them, whatever its body. That includes restored and republished messages.
        - `name` is the connection's name, in logs and on the broker.
        """
        self._queues = (queue_name,) if isinstance(queue_name, str) else tuple(queue_name)
        self._queue_name = self._queues[0]
        self._prefetch = prefetch
        self._window = window
        self._arrived: queue.SimpleQueue[Arrived] = queue.SimpleQueue()
        self._put_back: deque[Delivery] = deque()  # taken from `_arrived` but not used; these are handed out first
        self._settled = Condition()  # guards the six attributes below
        self._failures = Failures()
        # the failed messages that are still in work, and when each is retried
        self._delayed: dict[Delivery, float] = {}
        self._done: OrderedDict[str, None] = OrderedDict()  # the keys of acknowledged messages, the newest last
        self._in_work: dict[Delivery, int] = {}  # handed out and not yet settled, and how often each has failed
        self._latest: dict[str, Delivery] = {}  # of those, the last that was handed out with each `Delivery._key`
        self._repeats: dict[str, list[Delivery]] = {}  # held back until the latest with their key is settled
        self._settlements: deque[tuple[Delivery, str]] = deque()  # waiting for `serve` to send them
        self._channel: Channel | None = None
        self._unsettled: dict[int, None] = {}  # this channel's unsettled delivery tags, as an ordered set
        self._subscribing = 0  # the number of subscriptions that the broker has not confirmed yet
        self._warned: set[str] = set()  # the queues for which `_warn_of_returns` has logged its warning
        # The task queues for which this account may not write dead letters. Their failed messages are requeued,
        # so that the broker dead-letters them at its delivery limit.
        self._left_to_broker: set[str] = set()
        self._trouble = ""  # why the last channel ended, until the next subscription succeeds
        self._refused: Refused | None = None
        self._closed = False
        servers = servers or configured()
        self._dead_letters = DeadLetterWriter(servers)
        self._connection = Connection(servers, self, name, start=False)
        self._connection.start()

    @property
    def server(self) -> Server | None:
        """The server that it is connected to, or None while it has no connection."""
        return self._connection.server

    def get(self, timeout: float | None = None) -> Delivery:
        """Wait for the next message, and return it.

        Raises TimeoutError if none arrives within `timeout` seconds, `Closed` after `close`, and `Refused` if this
        client may not log in or read the queue.
        """
        self._connection.check_process()
        delivery = self._take(time.monotonic() + (math.inf if timeout is None else timeout))
        if delivery is None:
            raise self._no_message(timeout)
        return delivery

    def __iter__(self) -> Iterator[Delivery]:
        """Yield messages until the consumer is closed."""
        with suppress(Closed):
            while True:
                yield self.get()

    def run(self, function: Callable[[Delivery], object], threads: int = 1, *, backoff: Backoff | None = None) -> None:
        """Call `function` with each message until `close`, on up to `threads` threads at a time.

        The message is acknowledged when the function returns, unless the function has settled it itself. If the
        function raises an exception, the message is retried on the schedule of `backoff`, while other messages go on.
        When no retry is left, it is moved to its `DeadLetters`. If that fails, the retries continue.

        Raises `Refused` if this client may not log in or read the queue, and TypeError for an `async def` function.
        """
        # Nothing would await it, so its messages would be acknowledged without being handled.
        if inspect.iscoroutinefunction(function):
            raise TypeError(CANNOT_AWAIT)
        if threads < 1:
            raise ValueError(f"threads must be at least 1, not {threads}")
        errors: list[BaseException] = []

        def work() -> None:
            try:
                self._work(function, backoff or self._backoff)
            except (Exception, SystemExit, KeyboardInterrupt) as error:
                errors.append(error)

        # Unlike a pool's threads, these are daemons if the caller's is, so that they let its process end.
        workers = [Thread(target=work, name=f"{self._queue_name}_{number}") for number in range(threads)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        if errors:
            raise errors[0]

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        """Stop consuming, wait up to `timeout` seconds for the messages being handled, and requeue the rest."""
        if self._connection.is_inherited:
            return
        self._closed = True
        self._hand_on(None)
        ends_at = time.monotonic() + timeout
        with self._settled:
            self._settled.wait_for(lambda: len(self._in_work) == len(self._delayed), timeout)
        self._connection.close(max(0.1, ends_at - time.monotonic()))
        self._dead_letters.close(max(0.1, ends_at - time.monotonic()))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Close the consumer. After an exception, wait only briefly: the code that would settle messages has ended."""
        self.close(CLOSE_SECONDS if error is None else 1.0)

    def _hand_on(self, item: Arrived) -> None:
        """Pass a delivery, a refusal or a signal to a thread that waits in `get`."""
        self._arrived.put(item)

    def _take(self, ends_at: float) -> Delivery | None:
        """Return the next message to hand out, or None if there is none by `ends_at`. Raises `Closed` or `Refused`."""
        while True:
            try:
                item = self._next(ends_at)
            except queue.Empty:
                return None
            if item is None or self._closed:
                self._hand_on(None)  # The next waiting thread has to see the signal too.
                raise Closed("this consumer is closed")
            if item is self._refused:
                self._hand_on(item)  # The other threads have to see the refusal too.
                raise item
            if isinstance(item, Delivery) and self._should_hand_out(item):
                return item

    def _no_message(self, timeout: float | None) -> TimeoutError:
        trouble = f": {self._trouble}" if self._trouble else ""
        return TimeoutError(f"no message in {self._queue_name} within {timeout:g} s{trouble}")

    def _next(self, ends_at: float) -> Arrived:
        """Return the next item that has arrived. Raises `queue.Empty` if there is none by `ends_at`.

        After a stall of this process, the broker may have dropped the connection and given its messages to another
        consumer. So a delivery is held back until the connection is known to be alive or lost.
        """
        try:
            item: Arrived = self._put_back.popleft()
        except IndexError:
            item = self._arrived.get(timeout=None if ends_at == math.inf else max(0.0, ends_at - time.monotonic()))
        poll_seconds = self._stall_poll_seconds
        while isinstance(item, Delivery) and not self._closed and not self._connection.await_fresh(poll_seconds):
            if time.monotonic() >= ends_at:
                self._put_back.appendleft(item)
                self._arrived.put(True)  # Wake another thread, which then finds the delivery in `_put_back`.
                raise queue.Empty
        return item

    def _should_hand_out(self, delivery: Delivery) -> bool:
        """Tell whether to hand out a delivery, and if so, record that it is in work.

        A delivery whose channel has ended is dropped, because the broker delivers it again. That redelivery is held
        back while the message is still in work, so that two handlers do not have it at once. With a `window`, every
        duplicate of a message in work is held back, and a duplicate of an acknowledged one is acknowledged.
        """
        key = delivery._key
        with self._settled:
            if delivery._channel is not self._channel:
                return False
            original = self._latest.get(key)
            if original is not None and (self._window > 0 or original._channel is not delivery._channel):
                self._repeats.setdefault(key, []).append(delivery)
                return False
            if key not in self._done:
                self._in_work[delivery] = delivery._retries
                self._latest[key] = delivery
                return True
        log.info("%s: message %s is dropped, as its id was acknowledged before", delivery.queue, delivery.message_id)
        self._settlements.append((delivery, ACK))
        self._connection.wake()
        return False

    def _work(self, function: Callable[[Delivery], object], backoff: Backoff) -> None:
        """Run one thread of `run`: handle messages until the consumer is closed."""
        for delivery in self:
            try:
                if inspect.iscoroutine(result := function(delivery)):  # as from a lambda around an async def function
                    result.close()
                    raise TypeError(CANNOT_AWAIT)
            except Exception as error:
                self._failed(delivery, error, backoff)
            else:
                if self._holds(delivery):
                    self._settle(delivery, ACK)

    def _holds(self, delivery: Delivery) -> bool:
        """Tell whether this very delivery is still in work."""
        return delivery in self._in_work

    def _end_work(self, delivery: Delivery) -> None:
        """Take a delivery out of work, if it is in work. The caller holds `_settled`."""
        self._in_work.pop(delivery, None)
        self._delayed.pop(delivery, None)
        if self._latest.get(delivery._key) is delivery:
            del self._latest[delivery._key]
        self._settled.notify_all()

    def _leave_to_close(self, delivery: Delivery) -> None:
        """Take a delivery out of work without settling it, so that closing the channel requeues it.

        If it were rejected, it could be delivered here again before the close, and would be requeued twice.
        """
        with self._settled:
            self._end_work(delivery)

    def _failed(self, delivery: Delivery, error: BaseException, backoff: Backoff) -> None:
        """Handle a handler's exception: schedule a retry of the message, or dead-letter it if no retry is left.

        The message stays unacknowledged while it waits, so it survives the death of this process. It is retried here
        instead of being requeued, because each requeue counts towards a delivery limit. A policy may set that limit to
        0 at any time, and an application's account cannot read it.
        """
        if not self._holds(delivery):
            log.error("%s: the handler failed after it had settled its message", delivery.queue, exc_info=error)
            return
        identity = (delivery.queue, delivery.message_id, hash(delivery.body))
        with self._settled:
            failures = max(self._failures.add(identity, _attempts_max(delivery)), delivery._retries + 1)
        summary = f"{delivery.queue}: attempt {failures} at message {delivery.message_id or 'without an id'} failed"
        if backoff.is_exhausted(failures):
            try:
                self._dead_letter(delivery, repr(error))
            except DeliveryLost:
                return
            except Exception as dead_letter_error:
                summary += f", and it cannot be dead-lettered ({dead_letter_error})"
                if isinstance(dead_letter_error, Refused) and TASK_QUEUE.fullmatch(delivery.queue):
                    self._left_to_broker.add(delivery.queue)
            else:
                with self._settled:
                    self._failures.forget(identity)
                log.error("%s; moved to %s", summary, self._dead_letter_route(delivery.queue)[0], exc_info=error)
                return
        log.error("%s; retrying in %g s", summary, backoff.delay(failures), exc_info=error)
        with self._settled:
            if self._holds(delivery):
                self._in_work[delivery] = failures
                self._delayed[delivery] = time.monotonic() + backoff.delay(failures)
            self._settled.notify_all()

    def _dead_letter(self, delivery: Delivery, reason: str) -> None:
        """Write a copy of the message to its dead-letter queue, and then settle the original.

        Nothing happens to a delivery that is no longer in work. Raises `DeliveryLost` if its channel has ended.
        """
        self._connection.check_process()
        dead_letter_queue, settlement = self._dead_letter_route(delivery.queue)
        if delivery._channel is self._channel:
            if not self._holds(delivery):
                return
            letter = DeadLetter(delivery.body, delivery.properties, delivery.queue, delivery.routing_key, reason)
            self._dead_letters.write(dead_letter_queue, letter)
        self._settle(delivery, settlement)

    def _dead_letter_route(self, queue_name: str) -> tuple[str, str]:
        """Return the dead-letter queue of a queue, and how to settle a message once its copy is there.

        The original is rejected, so that the queue's own dead-letter exchange gets it too.
        """
        return queue_name + SUFFIX, GIVE_UP

    def _settle(self, delivery: Delivery, settlement: str) -> None:
        """Take a delivery out of work, and queue its settlement for the connection's thread.

        Raises `DeliveryLost` if its channel has ended, except for an ack. Any ack can be lost unnoticed, so the
        application has to expect the redelivery anyway.
        """
        self._connection.check_process()
        key = delivery._key
        is_lost = delivery._channel is not self._channel
        is_remembered = settlement == ACK and delivery.message_id is not None and self._window > 0
        with self._settled:
            if not is_lost:
                self._settlements.append((delivery, settlement))
            self._end_work(delivery)
            repeats = self._repeats.pop(key, [])
            if is_remembered:
                self._done[key] = None
                if len(self._done) > self._window:
                    self._done.popitem(last=False)
        for repeat in repeats:
            self._hand_on(repeat)  # The thread that takes it decides again whether to hand it out.
        if not is_lost:
            self._connection.wake()
        elif settlement != ACK:
            raise DeliveryLost(f"the connection that brought it from {self._queue_name} has ended; it comes again")

    # ---- Everything below runs on the connection's thread. ----

    def opened(self, channel: Channel) -> None:
        """Subscribe to all queues on a new channel."""
        self._unsettled.clear()
        self._channel = channel
        self._subscribing = 0
        # The broker may cancel a subscription, for example because its queue was deleted.
        channel.add_on_cancel_callback(lambda _: self._leave(channel))
        channel.basic_qos(prefetch_count=self._prefetch)
        for name in self._queues:
            self._subscribe(channel, name)

    def _leave(self, channel: Channel) -> None:
        """Close the channel, so that the connection opens a new one, with new subscriptions."""
        if channel.is_open:
            forget_subscriptions(channel)
            channel.close()

    def _subscribe(self, channel: Channel, queue_name: str) -> None:
        self._subscribing += 1
        on_message = partial(self._on_message, queue_name)
        channel.basic_consume(queue_name, on_message, callback=self._on_subscribed)

    def lost(self, reason: BaseException) -> None:
        """Forget the channel that has ended, and report a refusal if the broker has denied access to a queue."""
        self._channel = None
        self._trouble = str(reason)
        with self._settled:
            self._repeats.clear()
        if isinstance(reason, ChannelClosedByBroker) and reason.reply_code == ACCESS_REFUSED:
            self.refused(Refused(reason.reply_text))

    def refused(self, error: Refused) -> None:
        """Make `get` raise this refusal, until a subscription succeeds."""
        if self._refused is None:
            self._refused = error
            self._hand_on(error)

    def tick(self) -> None:
        """Hand out the failed messages again whose delay is over.

        The broker has to deliver a message again instead if its channel has ended, or its queue is `_left_to_broker`.
        """
        now = time.monotonic()
        with self._settled:
            for delivery in [delayed for delayed, due_at in self._delayed.items() if due_at <= now]:
                if delivery._channel is not self._channel or delivery.queue in self._left_to_broker:
                    with suppress(DeliveryLost):
                        self._settle(delivery, REQUEUE)
                else:
                    retry = replace(delivery, redelivered=True, _retries=self._in_work[delivery])
                    self._end_work(delivery)
                    self._hand_on(retry)

    def serve(self) -> None:
        """Send the queued acknowledgements and rejections to the broker.

        An unbroken run of the oldest deliveries is acknowledged with a single frame, and all others one by one.
        """
        channel = self._channel
        acked_tags = set()
        while self._settlements:
            delivery, settlement = self._settlements.popleft()
            if channel is None or delivery._channel is not channel or not channel.is_open:
                continue
            if settlement in (ACK, MOVED):  # MOVED: a copy is in the dead-letter queue, and the original is acked
                # Subscribing again puts this consumer last in line for the queue. Skip that while a subscription
                # is unconfirmed, because the ack would overtake the cancel.
                if not self._subscribing and self._steps_back(delivery.queue):
                    channel.basic_cancel(delivery._subscription)
                    self._subscribe(channel, delivery.queue)
                acked_tags.add(delivery._tag)
            elif self._unsettled.pop(delivery._tag, SETTLED) is not SETTLED:
                channel.basic_reject(delivery._tag, requeue=settlement == REQUEUE)
        end_of_run = 0
        for tag in list(self._unsettled) if acked_tags else ():
            if tag not in acked_tags:
                break
            end_of_run = tag
            del self._unsettled[tag]
        if end_of_run and channel is not None:
            channel.basic_ack(end_of_run, multiple=True)
        for tag in sorted(acked_tags & self._unsettled.keys()):
            del self._unsettled[tag]
            assert channel is not None, "only its own deliveries are acknowledged"
            channel.basic_ack(tag)

    def _steps_back(self, queue_name: str) -> bool:
        """Tell whether to let the other consumers that wait for this queue go first. Only `slices.Runner` does."""
        return False

    def _on_subscribed(self, frame: Any) -> None:
        self._subscribing -= 1
        self._trouble = ""
        self._refused = None

    def _on_message(
        self, queue_name: str, channel: Channel, method: Any, properties: pika.BasicProperties, body: bytes
    ) -> None:
        """Wrap a message from the broker in a `Delivery`, and pass it to the application's threads."""
        self._unsettled[method.delivery_tag] = None
        source_fields = (queue_name, method.exchange, method.routing_key, method.redelivered)
        settling_fields = (method.delivery_tag, method.consumer_tag, channel, self)
        delivery = Delivery(body, properties, *source_fields, *settling_fields)
        if method.redelivered and queue_name not in self._warned:
            self._warn_of_returns(delivery)
        self._hand_on(delivery)

    def _warn_of_returns(self, delivery: Delivery) -> None:
        """Warn, once for each queue, of a message that was requeued repeatedly and so may reach a delivery limit.

        The task queues get no warning, because their messages are dead-lettered at the limit.
        """
        returns = returns_of(delivery) or 0
        if returns >= RETURNS_WARNED and not TASK_QUEUE.fullmatch(delivery.queue):
            self._warned.add(delivery.queue)
            log.warning(
                "%s: a message has gone back to this queue %d times. If the queue has a delivery limit and no "
                "dead-letter exchange, the broker will drop it; `rmqcluster doctor` names such queues",
                delivery.queue,
                returns,
            )


def _attempts_max(delivery: Delivery) -> float:
    """Return the highest number of recorded failures that can belong to this message.

    The record may include other messages' failures, because those with equal ids and bodies share one.
    """
    if delivery._retries:
        return delivery._retries + 1
    if delivery.redelivered and delivery.message_id is not None:
        return math.inf
    return (returns_of(delivery) or int(delivery.redelivered)) + 1
