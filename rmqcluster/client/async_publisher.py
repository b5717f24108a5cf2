"""`Publisher` for asyncio. It wraps a threaded `Publisher`, called the *core*.

*Room* is the number of further messages that may be in flight. The core would block when it has none, so this wrapper
counts the room itself, and lets its callers wait on the event loop.
"""

import asyncio
import logging
import math
import time
from collections import OrderedDict, deque
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

import pika

from rmqcluster.client.async_bridge import AsyncClient, LoopWaker
from rmqcluster.client.errors import Closed
from rmqcluster.client.publisher import TIMEOUT_SECONDS, Publisher, Receipt, identified, no_room
from rmqcluster.client.servers import Servers
from rmqcluster.client.unread import UnreadFailures, closing_after
from rmqcluster.errors import RmqclusterError

log = logging.getLogger("rmqcluster.client")

READ_SECONDS = 120.0  # `gather` reads a task's exception only when all its tasks have ended.


class _LoopPublisher(Publisher):
    """The core of an `AsyncPublisher`, which wakes its connection only once in each iteration of the event loop.

    Waking it for every message would send the messages in many small writes.
    """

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
        """Store the arguments, which mean the same as in `Publisher`. It connects only in `async with` or `open`."""

        def create(chosen_servers: Servers) -> Publisher:
            self._waker = LoopWaker(self._report)
            return _LoopPublisher(chosen_servers, in_flight=in_flight, unsent_seconds=unsent_seconds, name=name)

        super().__init__(servers, name, create)
        self._room = in_flight  # This is freed later than the core's own room, so the core never blocks.
        # The calls that are waiting for room: each one's future, and the function that sends its message.
        self._waiting: OrderedDict[asyncio.Future[Receipt], Callable[[], Future[Receipt]]] = OrderedDict()
        # Finished publishes, as the caller's future and the core's. Only this is shared between threads.
        self._ended: deque[tuple[asyncio.Future[Receipt], Future[Receipt]]] = deque()
        self._failures: dict[asyncio.Task[Any], RmqclusterError] = {}  # the last one of each task that may be unread
        self._unread = UnreadFailures(name)

    @property
    def is_ready(self) -> bool:
        """Whether it is connected to a server that accepts messages now. This is false during an alarm."""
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
        """Publish a message, and return its `Receipt` once it is confirmed.

        Raises the exceptions of `Publisher.publish` and of its future. Concurrent calls send their messages in the
        order in which they began.

        A call that is cancelled while it waits for earlier confirms (`in_flight`) sends nothing. If it is cancelled
        later, its message is still tried until `timeout`, and a failure is logged.
        """
        try:
            return await self._publish(exchange, routing_key, body, properties, timeout, mandatory=mandatory)
        except RmqclusterError as error:
            if task := asyncio.current_task():
                if task not in self._failures:
                    task.add_done_callback(self._on_task_end)
                self._failures[task] = error
            raise

    async def _publish(
        self,
        exchange: str,
        routing_key: str,
        body: bytes | str,
        properties: pika.BasicProperties | None,
        timeout: float,
        *,
        mandatory: bool,
    ) -> Receipt:
        core = self._opened()
        loop = asyncio.get_running_loop()
        outcome: asyncio.Future[Receipt] = loop.create_future()
        if self._room > 0:
            self._watch(
                outcome, core.publish(exchange, routing_key, body, properties, timeout=timeout, mandatory=mandatory)
            )
            return await outcome
        # `identified` copies the properties, which the caller may change during the wait, and adds a missing id.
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
        """Stop accepting messages, wait for the pending confirms and disconnect, as `Publisher.close` does.

        Calls of `publish` that are still waiting because of `in_flight` raise `Closed`, and send nothing. Closing
        continues if the call is cancelled, and a second call waits for the first. If a failed publish has ended a task
        that nobody has awaited, this raises the first such failure.
        """
        for outcome in list(self._waiting):
            self._turn_away(outcome, Closed(f"this {self._name} is closed"))
        await self._close(timeout)
        for _ in range(3):  # The last failures are passed on, their tasks end, and those who await them read that.
            await asyncio.sleep(0)
        for task in list(self._failures):
            self._give_up(task)
        self._unread.report()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        with closing_after(kind):
            await self.close()

    def _on_task_end(self, task: "asyncio.Task[Any]") -> None:
        """Give the program some time to read the exception of a task in which a publish has failed."""
        if _unread_exception(task):
            task.get_loop().call_later(READ_SECONDS, self._give_up, task)
        else:
            self._failures.pop(task, None)

    def _give_up(self, task: "asyncio.Task[Any]") -> None:
        if (error := self._failures.pop(task, None)) and _unread_exception(task) is error:
            task.exception()  # or asyncio would log it again
            self._unread.note(error)

    def _turn_away(self, outcome: asyncio.Future[Receipt], error: Exception) -> None:
        """Fail a call with `error`, if it is still waiting for room."""
        if self._waiting.pop(outcome, None) and not outcome.done() and not outcome.get_loop().is_closed():
            outcome.set_exception(error)

    def _watch(self, outcome: asyncio.Future[Receipt], core_future: Future[Receipt]) -> None:
        """Take room for a message that the core has accepted, and have its result passed on to `outcome`."""
        self._room -= 1
        core_future.add_done_callback(partial(self._on_end, outcome))

    def _on_end(self, outcome: asyncio.Future[Receipt], core_future: Future[Receipt]) -> None:
        """Hand a finished publish to the event loop. This runs on the connection's thread."""
        self._ended.append((outcome, core_future))
        self._waker.wake()

    def _report(self) -> None:
        """Pass the results of finished publishes to their callers, and give the room to the longest-waiting calls."""
        for _ in range(len(self._ended)):
            outcome, core_future = self._ended.popleft()
            self._room += 1
            if outcome.cancelled():
                if error := core_future.exception():
                    log.warning("%s: a publish failed after it was cancelled: %s", self._name, error)
            elif error := core_future.exception():
                outcome.set_exception(error)
            else:
                outcome.set_result(core_future.result())
        while self._waiting and self._room > 0:
            outcome, send = self._waiting.popitem(last=False)
            if not outcome.cancelled():
                self._watch(outcome, send())


def _unread_exception(task: "asyncio.Task[Any]") -> BaseException | None:
    """Return the exception that has ended a task, unless it was retrieved. asyncio has no public way for that."""
    return getattr(task, "_exception", None) if getattr(task, "_log_traceback", False) else None
