"""`Consumer` for asyncio.

A waiting task is only ever told to look again. It takes its message itself and returns it without another `await`, so
there is no moment at which a cancellation could strand one.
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
from rmqcluster.client.consumer import CLOSE_SECONDS, POLL_SECONDS, WINDOW, Arrived, Consumer
from rmqcluster.client.delivery import Delivery, key_of
from rmqcluster.client.errors import Closed, DeliveryLost
from rmqcluster.client.servers import Servers

log = logging.getLogger("rmqcluster.client")

TURN_SECONDS = 0.001  # while messages keep coming, other tasks get their turn this often


class _LoopConsumer(Consumer):
    """Never waits in `_take`, and wakes a loop when there is something to take."""

    _stall_poll_seconds = 0.0

    def __init__(self, wake: Callable[[], None], *arguments: Any, **options: Any) -> None:
        self._wake = wake
        super().__init__(*arguments, **options)

    def _hand_on(self, found: Arrived) -> None:
        self._arrived.put(found)
        self._wake()

    def put_back(self, delivery: Delivery) -> bool:
        """Hand it out again before all others, unless it is settled. Through its queue it would lose its place."""
        key = key_of(delivery)
        with self._settled:
            if not self._holds(delivery):
                return False
            del self._in_work[key]
            again = [replace(delivery, redelivered=True), *self._repeats.pop(key, [])]
            self._put_back.extendleft(reversed(again))
            self._settled.notify_all()
        self._hand_on(True)
        return True


@dataclass(slots=True, eq=False)
class AsyncDelivery:
    """A `Delivery` of an `AsyncConsumer`. `ack` and `reject` never wait, so they cannot be cancelled halfway."""

    body: bytes
    properties: pika.BasicProperties
    queue: str
    exchange: str
    routing_key: str
    redelivered: bool
    _delivery: Delivery = field(repr=False)
    _consumer: _LoopConsumer = field(repr=False)
    _moving: Future[None] | None = field(default=None, repr=False)
    _is_put_back: bool = field(default=False, repr=False)

    @property
    def message_id(self) -> str | None:
        return self._delivery.message_id

    async def ack(self) -> None:
        """As `Delivery.ack`."""
        self._delivery.ack()

    async def reject(self, requeue: bool = False) -> None:
        """As `Delivery.reject`."""
        self._delivery.reject(requeue)

    async def dead_letter(self, reason: str = "") -> None:
        """As `Delivery.dead_letter`. It goes on if it is cancelled; if it fails then, the message is requeued."""
        if self._is_put_back:  # the core would take it for settled, and discard it without a copy
            raise DeliveryLost(f"its handler was cancelled; it comes again from {self.queue}")
        moving = self._moving = in_thread("dead letter", partial(self._delivery.dead_letter, reason))
        try:
            await asyncio.wrap_future(moving)
        except asyncio.CancelledError:
            moving.add_done_callback(self._after_cancellation)
            raise

    def _after_cancellation(self, moving: Future[None]) -> None:
        if error := moving.exception():
            log.warning("%s: dead-lettering failed after it was cancelled: %s", self.queue, error)
            with suppress(DeliveryLost):
                self._delivery.reject(requeue=True)

    def _put_back(self) -> None:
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
        window: int = WINDOW,
        name: str = "consumer",
    ) -> None:
        def create(found: Servers) -> _LoopConsumer:
            wake = LoopWaker(self._on_arrival).wake
            return _LoopConsumer(wake, queue_name, found, prefetch=prefetch, window=window, name=name)

        super().__init__(servers, name, create)
        self._waiting: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        self._turn_ends_at = 0.0

    async def get(self, timeout: float | None = None) -> AsyncDelivery:
        """The next message. Raises as `Consumer.get` does. A call that is cancelled has taken none."""
        core, now = self._opened(), time.monotonic()
        ends_at = now + (math.inf if timeout is None else timeout)
        if now >= self._turn_ends_at:
            await asyncio.sleep(0)
            self._turn_ends_at = time.monotonic() + TURN_SECONDS
        try:
            while (one := self._opened()._take(0.0)) is None:
                if (left := ends_at - time.monotonic()) <= 0:
                    raise core._no_message(timeout)
                await self._wait(min(left, POLL_SECONDS) if core._put_back else left)  # nothing signals a stall's end
        finally:
            if self._waiting and (self._is_closed or not core._arrived.empty() or core._put_back):
                self._wake(1)  # this task may have used up the wake-up for it
        return AsyncDelivery(
            one.body, one.properties, one.queue, one.exchange, one.routing_key, one.redelivered, one, core
        )

    def __aiter__(self) -> Self:
        """Ends when the consumer is closed."""
        return self

    async def __anext__(self) -> AsyncDelivery:
        try:
            return await self.get()
        except Closed:
            if not self._is_closed:  # it was never opened
                raise
            raise StopAsyncIteration from None

    async def run(
        self,
        function: Callable[[AsyncDelivery], Awaitable[object]],
        concurrency: int = 1,
        *,
        backoff: Backoff | None = None,
    ) -> None:
        """Like `Consumer.run`, with up to `concurrency` handlers at a time.

        Cancelling it cancels the handlers. That does not count as a failure: their messages are handed out again first.
        """
        core, stopped = self._opened(), asyncio.Event()
        if concurrency < 1:
            raise ValueError(f"a concurrency of {concurrency} is not possible; give 1 or more")

        async def work() -> None:
            async for delivery in self:
                await _handle(function, delivery, backoff or core._backoff)
                if stopped.is_set():  # the handler has swallowed its cancellation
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
        """As `Consumer.close`. It goes on if it is cancelled, and a second call waits for the first."""
        await self._close(timeout)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close(CLOSE_SECONDS if error is None else 1.0)

    async def _wait(self, seconds: float) -> None:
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
        assert self._core is not None, "it is set before the loop runs again"
        self._wake(self._core._arrived.qsize())

    def _wake(self, count: int) -> None:
        for _ in range(min(count, len(self._waiting))):
            _resolve(self._waiting.popitem(last=False)[0])


def _resolve(woken: asyncio.Future[None]) -> None:
    if not woken.done() and not woken.get_loop().is_closed():
        woken.set_result(None)


async def _handle(function: Callable[[AsyncDelivery], object], handed: AsyncDelivery, backoff: Backoff) -> None:
    core, delivery, task = handed._consumer, handed._delivery, asyncio.current_task()
    try:
        if isawaitable(result := function(handed)):
            await result
    except (Exception, asyncio.CancelledError) as error:  # the latter may come from something that the handler awaited
        if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling():
            handed._put_back()
            raise
        await asyncio.wrap_future(in_thread("failure", partial(core._failed, delivery, error, backoff)))
    else:
        if core._holds(delivery):
            with suppress(DeliveryLost):
                delivery.ack()
