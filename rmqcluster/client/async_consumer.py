"""`Consumer` for asyncio. It wraps a threaded `Consumer`, called the *core*.

A waiting task is never given a message, but only woken to look again. It takes the message itself, and returns it
without another `await`. So there is no moment at which a cancellation could strand a message.

This module uses the core's private parts. Deliveries wait in its `_arrived`, and those in its `_put_back` go first.
`_take` returns the next one, which is then *in work* until it is settled; `_holds` tells whether it still is. `_failed`
schedules a retry of a message whose handler has raised an exception, or dead-letters it.
"""

import asyncio
import logging
import math
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from inspect import isawaitable
from types import TracebackType
from typing import Any, Self

import pika

from rmqcluster.client.async_bridge import AsyncClient, LoopWaker, in_thread
from rmqcluster.client.backoff import Backoff
from rmqcluster.client.consumer import CLOSE_SECONDS, POLL_SECONDS, Arrived, Consumer
from rmqcluster.client.delivery import Delivery
from rmqcluster.client.errors import Closed, DeliveryLost
from rmqcluster.client.servers import Servers

log = logging.getLogger("rmqcluster.client")

TURN_SECONDS = 0.001  # While messages keep coming, `get` yields to other tasks at least this often.


class _LoopConsumer(Consumer):
    """The core of an `AsyncConsumer`. It never blocks in `_take`, and wakes the event loop when something arrives."""

    _stall_poll_seconds = 0.0

    def __init__(self, wake: Callable[[], None], *arguments: Any, **options: Any) -> None:
        self._wake = wake
        super().__init__(*arguments, **options)

    def _hand_on(self, item: Arrived) -> None:
        self._arrived.put(item)
        self._wake()

    def put_back(self, delivery: Delivery) -> bool:
        """Have a delivery handed out again before all others. Return False if it is already settled.

        Requeueing it at the broker would make it lose its place.
        """
        with self._settled:
            if not self._holds(delivery):
                return False
            self._end_work(delivery)
            deliveries = [replace(delivery, redelivered=True), *self._repeats.pop(delivery._key, [])]
            self._put_back.extendleft(reversed(deliveries))
        self._hand_on(True)
        return True


@dataclass(slots=True, eq=False)
class AsyncDelivery:
    """A message that an `AsyncConsumer` has received. It is the asyncio form of `Delivery`.

    `ack` and `reject` never wait, so they cannot be cancelled halfway.
    """

    body: bytes
    properties: pika.BasicProperties
    queue: str
    exchange: str
    routing_key: str
    redelivered: bool
    _delivery: Delivery = field(repr=False)
    _consumer: _LoopConsumer = field(repr=False)
    _moving: Future[None] | None = field(default=None, repr=False)  # its move to the dead-letter queue, once begun
    _is_put_back: bool = field(default=False, repr=False)

    @property
    def message_id(self) -> str | None:
        """The `message_id` property as text, or None if the publisher set none."""
        return self._delivery.message_id

    async def ack(self) -> None:
        """Acknowledge the message, as `Delivery.ack` does."""
        self._delivery.ack()

    async def reject(self, requeue: bool = False) -> None:
        """Discard or requeue the message, as `Delivery.reject` does."""
        self._delivery.reject(requeue)

    async def dead_letter(self, reason: str = "") -> None:
        """Move the message to its dead-letter queue, as `Delivery.dead_letter` does.

        If the call is cancelled, the move continues in the background. If it then fails, the message is requeued.
        """
        if self._is_put_back:
            raise DeliveryLost(f"its handler was cancelled; it comes again from {self.queue}")
        moving = self._moving = in_thread("dead letter", partial(self._delivery.dead_letter, reason))
        try:
            await asyncio.wrap_future(moving)
        except asyncio.CancelledError:
            moving.add_done_callback(self._after_cancellation)
            raise

    def _after_cancellation(self, moving: Future[None]) -> None:
        """Requeue the message if its move has failed after the caller stopped waiting for it."""
        if error := moving.exception():
            log.warning("%s: dead-lettering failed after it was cancelled: %s", self.queue, error)
            with suppress(DeliveryLost):
                self._delivery.reject(requeue=True)

    def _put_back(self) -> None:
        """Have the message handed out again, unless it is on its way to the dead-letter queue."""
        if self._moving is None or self._moving.done():
            self._is_put_back = self._consumer.put_back(self._delivery)


class AsyncConsumer(AsyncClient[_LoopConsumer]):
    """A `Consumer` for the tasks of one event loop, which it never blocks. Use it in `async with`."""

    def __init__(
        self,
        queue_name: str | Sequence[str],
        servers: Servers | None = None,
        *,
        prefetch: int = 100,
        window: int = 0,
        name: str = "consumer",
    ) -> None:
        """Store the arguments, which are those of `Consumer`. It connects only in `async with` or `open`."""

        def create(chosen_servers: Servers) -> _LoopConsumer:
            wake = LoopWaker(self._on_arrival).wake
            return _LoopConsumer(wake, queue_name, chosen_servers, prefetch=prefetch, window=window, name=name)

        super().__init__(servers, name, create)
        self._waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()  # a future for each task in `get`
        self._turn_ends_at = 0.0  # when `get` next has to yield to other tasks

    async def get(self, timeout: float | None = None) -> AsyncDelivery:
        """Wait for the next message, and return it.

        Raises the same exceptions as `Consumer.get`. A cancelled call takes no message.
        """
        core = self._opened()
        now = time.monotonic()
        ends_at = now + (math.inf if timeout is None else timeout)
        if now >= self._turn_ends_at:
            await asyncio.sleep(0)
            self._turn_ends_at = time.monotonic() + TURN_SECONDS
        try:
            while (delivery := self._opened()._take(0.0)) is None:
                if (seconds_left := ends_at - time.monotonic()) <= 0:
                    raise core._no_message(timeout)
                # A delivery that is held back after a stall needs polling, because nothing signals its release.
                await self._wait(min(seconds_left, POLL_SECONDS) if core._put_back else seconds_left)
        finally:
            if self._waiting and (self._is_closed or not core._arrived.empty() or core._put_back):
                self._wake(1)  # This task may have used up a wake-up that another task needs.
        return AsyncDelivery(
            delivery.body,
            delivery.properties,
            delivery.queue,
            delivery.exchange,
            delivery.routing_key,
            delivery.redelivered,
            delivery,
            core,
        )

    def __aiter__(self) -> Self:
        """Iterate over the messages until the consumer is closed."""
        return self

    async def __anext__(self) -> AsyncDelivery:
        try:
            return await self.get()
        except Closed:
            if not self._is_closed:  # The consumer was never opened, which the caller has to hear of.
                raise
            raise StopAsyncIteration from None

    async def run(
        self,
        function: Callable[[AsyncDelivery], Awaitable[object]],
        concurrency: int = 1,
        *,
        backoff: Backoff | None = None,
    ) -> None:
        """Await `function` with each message until `close`, for up to `concurrency` messages at a time.

        Messages are acknowledged, retried and dead-lettered as in `Consumer.run`. Cancelling this call cancels the
        running handlers. That does not count as a failure, and their messages are the first to be handed out again.
        """
        core = self._opened()
        stopped = asyncio.Event()
        if concurrency < 1:
            raise ValueError(f"a concurrency of {concurrency} is not possible; give 1 or more")

        async def work() -> None:
            async for delivery in self:
                await _handle(function, delivery, backoff or core._backoff)
                if stopped.is_set():  # The handler has swallowed its cancellation.
                    return

        workers = [asyncio.create_task(work()) for _ in range(concurrency)]
        try:
            await asyncio.wait(workers)
        finally:
            stopped.set()
            for worker in workers:
                worker.cancel()
            outcomes = await asyncio.gather(*workers, return_exceptions=True)
        for outcome in outcomes:
            if outcome is not None:
                raise outcome

    async def close(self, timeout: float = CLOSE_SECONDS) -> None:
        """Stop consuming and disconnect, as `Consumer.close` does.

        Closing continues if the call is cancelled, and a second call waits for the first.
        """
        await self._close(timeout)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close(CLOSE_SECONDS if error is None else 1.0)

    async def _wait(self, seconds: float) -> None:
        """Wait until `_wake` wakes this task, or for `seconds` at most."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        self._waiting[woken] = None
        timer = None if seconds == math.inf else loop.call_later(seconds, _resolve, woken)
        try:
            await woken
        finally:
            self._waiting.pop(woken, None)
            if timer is not None:
                timer.cancel()
        self._turn_ends_at = time.monotonic() + TURN_SECONDS

    def _on_arrival(self) -> None:
        """Wake one waiting task for each item that has arrived. This runs on the event loop."""
        assert self._core is not None, "it is set before the loop runs again"
        self._wake(self._core._arrived.qsize())

    def _wake(self, count: int) -> None:
        """Wake up to `count` tasks, beginning with the one that has waited longest."""
        for _ in range(min(count, len(self._waiting))):
            _resolve(self._waiting.popitem(last=False)[0])


def _resolve(woken: asyncio.Future[None]) -> None:
    """Complete the future on which a task waits, unless it is already done or its loop is closed."""
    if not woken.done() and not woken.get_loop().is_closed():
        woken.set_result(None)


async def _handle(function: Callable[[AsyncDelivery], object], async_delivery: AsyncDelivery, backoff: Backoff) -> None:
    """Call the handler with one message, and acknowledge the message or record the failure.

    If this task is cancelled, the message is put back instead.
    """
    core = async_delivery._consumer
    delivery = async_delivery._delivery
    task = asyncio.current_task()
    try:
        if isawaitable(result := function(async_delivery)):
            await result
    except (Exception, asyncio.CancelledError) as error:
        # A CancelledError that only comes from something that the handler awaited is an ordinary failure.
        if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
            async_delivery._put_back()
            raise
        await asyncio.wrap_future(in_thread("failure", partial(core._failed, delivery, error, backoff)))
    else:
        if core._holds(delivery):
            delivery.ack()
