"""Reads a queue through every loss that the cluster survives."""

import inspect
import logging
import math
import queue
import re
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from threading import Condition
from types import TracebackType
from typing import Any, Self

import pika
from pika.channel import Channel
from pika.exceptions import ChannelClosedByBroker

from rmqcluster.client.backoff import Backoff, Failures
from rmqcluster.client.connection import ACCESS_REFUSED, Connection, forget_subscriptions
from rmqcluster.client.dead_letters import SUFFIX, DeadLetter, DeadLetterWriter
from rmqcluster.client.delivery import ACK, GIVE_UP, MOVED, REQUEUE, key_of, returns_of
from rmqcluster.client.delivery import HOPS_HEADER as HOPS_HEADER
from rmqcluster.client.delivery import Delivery as Delivery
from rmqcluster.client.errors import Closed, DeliveryLost, Refused
from rmqcluster.client.server import Server
from rmqcluster.client.servers import Servers, configured

log = logging.getLogger("rmqcluster.client")

CLOSE_SECONDS = 30.0
POLL_SECONDS = 0.1
WINDOW = 10_000
RETURNS_WARNED = 2  # one return is what every restart causes
# The shipped queues, which have a delivery limit and a dead-letter exchange.
TASK_QUEUE = re.compile(r"tasks\.((high|low)_priority|normal|(medium|large)\.(high|normal|low))")
SETTLED = object()
Arrived = Delivery | Refused | bool | None  # True: look again; None: closed


class Consumer:
    """The messages of a queue, or of several, for any number of threads. Iterate over it, or `run` a function on each.

    At most `prefetch` messages of a queue are held at a time. After the loss of a connection, messages that were not
    settled come again. Of the last `window` acknowledged messages that have an id, none is handed out again.
    """

    _backoff = Backoff()
    _stall_poll_seconds = POLL_SECONDS

    def __init__(
        self,
        queue_name: str | Sequence[str],
        servers: Servers | None = None,
        *,
        prefetch: int = 100,
        window: int = WINDOW,
        name: str = "consumer",
    ) -> None:
        self._queues = (queue_name,) if isinstance(queue_name, str) else tuple(queue_name)
        self._queue_name, self._prefetch, self._window = self._queues[0], prefetch, window
        self._arrived: queue.SimpleQueue[Arrived] = queue.SimpleQueue()
        self._put_back: deque[Delivery] = deque()  # these come first
        self._settled = Condition()  # guards the five below
        self._failures = Failures()
        self._delayed: dict[Delivery, float] = {}  # in work, and waiting until then for a retry
        self._done: OrderedDict[str, None] = OrderedDict()  # ids that were acknowledged, the newest last
        self._in_work: dict[str, Delivery] = {}
        self._repeats: dict[str, list[Delivery]] = {}  # of what is in work: handed out only if that is not acknowledged
        self._words: deque[tuple[Delivery, str]] = deque()
        self._channel: Channel | None = None
        self._unsettled: dict[int, None] = {}  # tags of this channel, in their order
        self._subscribing = 0  # subscriptions that are not answered yet
        self._warned: set[str] = set()  # queues
        self._left_to_broker: set[str] = set()  # task queues for which this account may not keep dead letters
        self._trouble = ""
        self._refused: Refused | None = None
        self._closed = False
        servers = servers or configured()
        self._dead_letters = DeadLetterWriter(servers)
        self._connection = Connection(servers, self, name)

    @property
    def server(self) -> Server | None:
        """Where it is connected to now."""
        return self._connection.server

    def get(self, timeout: float | None = None) -> Delivery:
        """The next message. Raises TimeoutError, `Closed`, or `Refused` when this client may not read the queue."""
        self._connection.check_process()
        found = self._take(time.monotonic() + (math.inf if timeout is None else timeout))
        if found is None:
            raise self._no_message(timeout)
        return found

    def __iter__(self) -> Iterator[Delivery]:
        """Ends when the consumer is closed."""
        with suppress(Closed):
            while True:
                yield self.get()

    def run(self, function: Callable[[Delivery], object], threads: int = 1, *, backoff: Backoff | None = None) -> None:
        """Call `function` with each message until `close`, on up to `threads` threads at a time.

        The message is acknowledged when the function returns. When it raises, the message is retried as `backoff`
        says, while others go on, and in the end moved to the `DeadLetters`. The function may also settle its message
        itself. Raises `Refused` when this client may not read the queue.
        """
        if inspect.iscoroutinefunction(function):  # its messages would be acknowledged unhandled
            raise TypeError("Consumer.run cannot await an async def function; use AsyncConsumer.run")
        with ThreadPoolExecutor(threads, self._queue_name) as pool:
            workers = [pool.submit(self._work, function, backoff or self._backoff) for _ in range(threads)]
        for worker in workers:
            worker.result()

    def close(self, timeout: float = CLOSE_SECONDS) -> None:
        """Stop consuming, wait for the messages that are being handled, and return the rest to the queue."""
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
        """After an error nothing is waited for: the code that would settle the rest is gone."""
        self.close(CLOSE_SECONDS if error is None else 1.0)

    def _hand_on(self, found: Arrived) -> None:
        """To whoever waits in `get`."""
        self._arrived.put(found)

    def _take(self, ends_at: float) -> Delivery | None:
        while True:
            try:
                found = self._next(ends_at)
            except queue.Empty:
                return None
            if found is None or self._closed:
                self._hand_on(None)  # for the next thread
                raise Closed("this consumer is closed")
            if found is self._refused:
                self._hand_on(found)  # for the other threads
                raise found
            if isinstance(found, Delivery) and self._is_new(found):
                return found

    def _no_message(self, timeout: float | None) -> TimeoutError:
        trouble = f": {self._trouble}" if self._trouble else ""
        return TimeoutError(f"no message in {self._queue_name} within {timeout:g} s{trouble}")

    def _next(self, ends_at: float) -> Arrived:
        """After a stall of this process a message may be another consumer's, so the broker has to answer first."""
        try:
            found: Arrived = self._put_back.popleft()
        except IndexError:
            found = self._arrived.get(timeout=None if ends_at == math.inf else max(0.0, ends_at - time.monotonic()))
        seconds = self._stall_poll_seconds
        while isinstance(found, Delivery) and not self._closed and not self._connection.await_fresh(seconds):
            if time.monotonic() >= ends_at:
                self._put_back.appendleft(found)
                self._arrived.put(True)  # wakes another thread
                raise queue.Empty
        return found

    def _is_new(self, found: Delivery) -> bool:
        """Is it to be handed out? Not if it is done or in work, or if its connection has ended: then it comes again."""
        key = key_of(found)
        with self._settled:
            if found._channel is not self._channel:
                return False
            if key in self._in_work:
                self._repeats.setdefault(key, []).append(found)
                return False
            if key not in self._done:
                self._in_work[key] = found
                return True
        self._words.append((found, ACK))
        self._connection.wake()
        return False

    def _work(self, function: Callable[[Delivery], object], backoff: Backoff) -> None:
        for delivery in self:
            with suppress(DeliveryLost):
                try:
                    function(delivery)
                except Exception as error:
                    self._failed(delivery, error, backoff)
                else:
                    if self._holds(delivery):
                        self._settle(delivery, ACK)

    def _holds(self, delivery: Delivery) -> bool:
        return self._in_work.get(key_of(delivery)) is delivery

    def _leave_to_close(self, delivery: Delivery) -> None:
        """Let it return with the channel. After a reject it could come here again, and would count as two returns."""
        with self._settled:
            del self._in_work[key_of(delivery)]
            self._settled.notify_all()

    def _failed(self, delivery: Delivery, error: BaseException, backoff: Backoff) -> None:
        """It stays unacknowledged while it waits, so it survives this process.

        It is retried here, and not through its queue: each return counts towards a delivery limit, which a policy may
        set to 0 at any time, and which an application's account cannot read.
        """
        if not self._holds(delivery):
            log.error("%s: the handler failed after it had settled its message", delivery.queue, exc_info=error)
            return
        identity = (delivery.queue, delivery.message_id or hash(delivery.body))
        with self._settled:
            failures = max(self._failures.add(identity, _attempts_max(delivery)), delivery._retries + 1)
        what = f"{delivery.queue}: attempt {failures} at message {delivery.message_id or 'without an id'} failed"
        if backoff.is_exhausted(failures):
            try:
                self._dead_letter(delivery, repr(error))
            except DeliveryLost:
                return
            except Exception as trouble:
                what += f", and it cannot be dead-lettered ({trouble})"
                if isinstance(trouble, Refused) and TASK_QUEUE.fullmatch(delivery.queue):
                    self._left_to_broker.add(delivery.queue)
            else:
                with self._settled:
                    self._failures.forget(identity)
                log.error("%s; moved to %s", what, self._dead_letter_route(delivery.queue)[0], exc_info=error)
                return
        log.error("%s; retrying in %g s", what, backoff.delay(failures), exc_info=error)
        with self._settled:
            if self._holds(delivery):
                self._delayed[delivery] = time.monotonic() + backoff.delay(failures)
            self._settled.notify_all()

    def _dead_letter(self, delivery: Delivery, reason: str) -> None:
        self._connection.check_process()
        name, word = self._dead_letter_route(delivery.queue)
        if delivery._channel is self._channel and self._holds(delivery):
            letter = DeadLetter(delivery.body, delivery.properties, delivery.queue, delivery.routing_key, reason)
            self._dead_letters.write(name, letter)
        self._settle(delivery, word)

    def _dead_letter_route(self, queue_name: str) -> tuple[str, str]:
        """Where the copy goes, and how the original is settled: a queue's own dead-letter exchange gets it, too."""
        return queue_name + SUFFIX, GIVE_UP

    def _settle(self, delivery: Delivery, word: str) -> None:
        self._connection.check_process()
        key, is_lost = key_of(delivery), delivery._channel is not self._channel
        is_remembered = word == ACK and delivery.message_id is not None and self._window > 0
        with self._settled:
            if not is_lost:
                self._words.append((delivery, word))
            if self._in_work.get(key) is delivery:
                del self._in_work[key]
                self._delayed.pop(delivery, None)
            repeats = self._repeats.pop(key, [])
            if is_remembered:
                self._done[key] = None
                if len(self._done) > self._window:
                    self._done.popitem(last=False)
            self._settled.notify_all()
        for repeat in repeats:
            self._hand_on(repeat)  # the thread that takes it looks again whether it is done
        if not is_lost:
            self._connection.wake()
        elif not is_remembered:
            raise DeliveryLost(f"the connection that brought it from {self._queue_name} has ended; it comes again")

    # ---- all below runs on the connection's thread ----

    def opened(self, channel: Channel) -> None:
        self._unsettled.clear()
        self._channel, self._subscribing = channel, 0
        channel.add_on_cancel_callback(lambda _: self._leave(channel))  # by the broker
        channel.basic_qos(prefetch_count=self._prefetch)
        for name in self._queues:
            self._subscribe(channel, name)

    def _leave(self, channel: Channel) -> None:
        """A new channel follows, with new subscriptions."""
        if channel.is_open:
            forget_subscriptions(channel)
            channel.close()

    def _subscribe(self, channel: Channel, queue_name: str) -> None:
        self._subscribing += 1
        read = partial(self._on_message, queue_name)
        channel.basic_consume(queue_name, read, callback=self._on_subscribed)

    def lost(self, reason: BaseException) -> None:
        self._channel, self._trouble = None, str(reason)
        with self._settled:
            self._repeats.clear()
        if isinstance(reason, ChannelClosedByBroker) and reason.reply_code == ACCESS_REFUSED:
            self.refused(Refused(reason.reply_text))

    def refused(self, error: Refused) -> None:
        if self._refused is None:
            self._refused = error
            self._hand_on(error)

    def tick(self) -> None:
        """Retry the messages whose delay is over."""
        now = time.monotonic()
        with self._settled:
            for delivery in [one for one, due_at in self._delayed.items() if due_at <= now]:
                if delivery._channel is not self._channel or delivery.queue in self._left_to_broker:
                    with suppress(DeliveryLost):
                        self._settle(delivery, REQUEUE)
                else:
                    del self._delayed[delivery], self._in_work[key_of(delivery)]
                    self._hand_on(replace(delivery, redelivered=True, _retries=delivery._retries + 1))

    def serve(self) -> None:
        """Acknowledge a whole run of deliveries with one word, and others one by one."""
        channel, acked = self._channel, set()
        while self._words:
            delivery, word = self._words.popleft()
            if channel is None or delivery._channel is not channel or not channel.is_open:
                continue
            if word in (ACK, MOVED):
                if not self._subscribing and self._steps_back(delivery.queue):  # else the ack would overtake it
                    channel.basic_cancel(delivery._subscription)
                    self._subscribe(channel, delivery.queue)
                acked.add(delivery._tag)
            elif self._unsettled.pop(delivery._tag, SETTLED) is not SETTLED:
                channel.basic_reject(delivery._tag, requeue=word == REQUEUE)
        up_to = 0
        for tag in list(self._unsettled) if acked else ():
            if tag not in acked:
                break
            up_to = tag
            del self._unsettled[tag]
        if up_to and channel is not None:
            channel.basic_ack(up_to, multiple=True)
        for tag in sorted(acked & self._unsettled.keys()):
            del self._unsettled[tag]
            assert channel is not None, "only its own deliveries are acknowledged"
            channel.basic_ack(tag)

    def _steps_back(self, queue_name: str) -> bool:
        """Shall others that wait for this queue get their turn before this consumer does?"""
        return False

    def _on_subscribed(self, frame: Any) -> None:
        self._subscribing -= 1
        self._trouble, self._refused = "", None

    def _on_message(
        self, queue_name: str, channel: Channel, method: Any, properties: pika.BasicProperties, body: bytes
    ) -> None:
        self._unsettled[method.delivery_tag] = None
        came_from = (queue_name, method.exchange, method.routing_key, method.redelivered)
        settled_by = (method.delivery_tag, method.consumer_tag, channel, self)
        delivery = Delivery(body, properties, *came_from, *settled_by)
        if method.redelivered and queue_name not in self._warned:
            self._warn_of_returns(delivery)
        self._hand_on(delivery)

    def _warn_of_returns(self, delivery: Delivery) -> None:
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
    """How many of the failures on record can be this message's. Without an id, equal bodies share one record."""
    if delivery.redelivered and delivery.message_id is not None:
        return math.inf
    return (returns_of(delivery) or int(delivery.redelivered)) + delivery._retries + 1
