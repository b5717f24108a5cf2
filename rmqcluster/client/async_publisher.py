"""`Publisher` for asyncio."""

import asyncio
import logging
import math
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

import pika

from rmqcluster.client.async_bridge import AsyncClient, LoopWaker
from rmqcluster.client.errors import Closed
from rmqcluster.client.publisher import TIMEOUT_SECONDS, Publisher, Receipt, identified, no_room
from rmqcluster.client.servers import Servers

log = logging.getLogger("rmqcluster.client")


class _LoopPublisher(Publisher):
    """Wakes its connection once for each turn of the loop. Waking it for each message would send them in dribbles."""

    _is_due = False

    def _wake(self) -> None:
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._wake_now)

    def _wake_now(self) -> None:
        self._is_due = False
        super()._wake()


class AsyncPublisher(AsyncClient[Publisher]):
    """A `Publisher` for the tasks of one event loop, which it never blocks. Use it in `async with`."""

    def __init__(
        self,
        servers: Servers | None = None,
        *,
        in_flight: int = 1000,
        unsent_seconds: float = math.inf,
        name: str = "publisher",
    ) -> None:
        def create(found: Servers) -> Publisher:
            self._waker = LoopWaker(self._report)
            return _LoopPublisher(found, in_flight=in_flight, unsent_seconds=unsent_seconds, name=name)

        super().__init__(servers, name, create)
        self._room = in_flight  # freed later than the publisher's own, so that one never blocks
        self._waiting: OrderedDict[asyncio.Future[Receipt], Callable[[], Future[Receipt]]] = OrderedDict()  # for room
        self._ended: deque[tuple[asyncio.Future[Receipt], Future[Receipt]]] = deque()  # all that threads share

    @property
    def is_ready(self) -> bool:
        """Is it connected, and does that server take messages now?"""
        return self._core is not None and self._core.is_ready

    async def publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes | str,
        properties: pika.BasicProperties | None = None,
        *,
        timeout: float = TIMEOUT_SECONDS,
        mandatory: bool = True,
    ) -> Receipt:
        """Returns once it is confirmed. Raises what `Publisher.publish` and its future raise.

        Concurrent calls are sent in the order in which they began. A call that is cancelled while it waits for room
        sends nothing. After that its message is still tried until `timeout`, and a failure is logged.
        """
        core, loop = self._opened(), asyncio.get_running_loop()
        outcome: asyncio.Future[Receipt] = loop.create_future()
        if self._room > 0:
            self._watch(
                outcome, core.publish(exchange, routing_key, body, properties, timeout=timeout, mandatory=mandatory)
            )
            return await outcome
        message = exchange, routing_key, body.encode() if isinstance(body, str) else body, identified(properties)
        ends_at = time.monotonic() + timeout

        def send() -> Future[Receipt]:
            return core.publish(*message, timeout=max(0.0, ends_at - time.monotonic()), mandatory=mandatory)

        self._waiting[outcome] = send
        timer = loop.call_later(timeout, lambda: self._turn_away(outcome, no_room(timeout)))
        try:
            return await outcome
        finally:
            timer.cancel()
            self._waiting.pop(outcome, None)

    async def close(self, timeout: float = TIMEOUT_SECONDS) -> None:
        """As `Publisher.close`. It goes on if it is cancelled, and a second call waits for the first."""
        for outcome in list(self._waiting):
            self._turn_away(outcome, Closed(f"this {self._name} is closed"))
        await self._close(timeout)

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _turn_away(self, outcome: asyncio.Future[Receipt], error: Exception) -> None:
        if self._waiting.pop(outcome, None) and not outcome.done() and not outcome.get_loop().is_closed():
            outcome.set_exception(error)

    def _watch(self, outcome: asyncio.Future[Receipt], sent: Future[Receipt]) -> None:
        self._room -= 1
        sent.add_done_callback(partial(self._on_end, outcome))

    def _on_end(self, outcome: asyncio.Future[Receipt], sent: Future[Receipt]) -> None:
        """On the connection's thread."""
        self._ended.append((outcome, sent))
        self._waker.wake()

    def _report(self) -> None:
        """Pass the outcomes on, and give their room to those who have waited longest."""
        for _ in range(len(self._ended)):
            outcome, sent = self._ended.popleft()
            self._room += 1
            if outcome.cancelled():
                if error := sent.exception():
                    log.warning("%s: a publish failed after it was cancelled: %s", self._name, error)
            elif error := sent.exception():
                outcome.set_exception(error)
            else:
                outcome.set_result(sent.result())
        while self._waiting and self._room > 0:
            outcome, send = self._waiting.popitem(last=False)
            if not outcome.cancelled():
                self._watch(outcome, send())
