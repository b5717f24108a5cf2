"""Calls one async function for many tasks at a time, on one event loop. This is how tasks share a slot.

It runs in a child of the slot's warm process, which has imported the application. The slot (`shared_slot.py`) numbers
the tasks, and exchanges the frames of `frames.py` with this process.

The warm process imports this module only if the application has an async function, because asyncio slows every fork.
"""

import asyncio
import inspect
import math
import os
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from threading import RLock
from typing import Any

from rmqcluster.base.strict_json import parse_json
from rmqcluster.tasks.protocol import event_loop, lifecycle
from rmqcluster.tasks.protocol.control import CurrentTask
from rmqcluster.tasks.protocol.functions import TaskFunction
from rmqcluster.tasks.worker.frames import BEGUN, CHUNK_BYTES, ENDED, ENDING, PRINTED, START, Frames, frame

# Takes an outcome and the values to mask, and returns the exit code and the output.
Encode = Callable[[lifecycle.CallOutcome, list[str]], tuple[int, bytes]]
_NUMBER: ContextVar[int | None] = ContextVar("rmqcluster.shared", default=None)  # of the current task
_Ended = tuple[lifecycle.CallOutcome, bool, float]  # the outcome, whether it was overdue, and the loop's lag
LAG_TICK_SECONDS = 0.05


def serve(function: TaskFunction[..., Any], descriptor: int, wall_seconds: float, encode: Encode) -> None:
    """Run the tasks that arrive on the socket `descriptor`, until the slot closes it."""
    os.set_inheritable(descriptor, False)
    with socket.socket(fileno=descriptor) as slot:
        # Blocking does no harm, as the slot always reads. And what was sent is not lost if this process crashes.
        slot.setblocking(True)
        event_loop.run(_Calls(function, slot, wall_seconds, encode).serve())


class _LoopLag:
    """Measures how long the event loop has kept its tasks waiting, by adding up how late a repeating timer fires."""

    def __init__(self, is_needed: Callable[[], bool]) -> None:
        self._is_needed = is_needed
        self._seconds = 0.0
        self._due_at = math.inf

    def seconds(self) -> float:
        """Return the total lag so far, including that of a timer which is overdue now."""
        return self._seconds + max(0.0, asyncio.get_running_loop().time() - self._due_at)

    def start(self) -> None:
        """Start the timer unless it is running. It stops by itself once `is_needed` returns False."""
        if self._due_at == math.inf:
            self._due_at = asyncio.get_running_loop().call_later(LAG_TICK_SECONDS, self._tick).when()

    def _tick(self) -> None:
        self._seconds = self.seconds()
        self._due_at = math.inf
        if self._is_needed():
            self.start()


class _Calls:
    """The running calls of the function, by the numbers of their tasks."""

    def __init__(
        self, function: TaskFunction[..., Any], slot: socket.socket, wall_seconds: float, encode: Encode
    ) -> None:
        self._function = function
        self._slot = slot
        self._wall_seconds = wall_seconds
        self._encode = encode
        self._frames = Frames()
        self._closed = asyncio.Event()
        self._running: dict[int, asyncio.Task[_Ended]] = {}
        self._lag = _LoopLag(lambda: bool(self._running))
        self._masked: list[str] = []  # the secrets to hide in exceptions
        self._sending = RLock()
        self._pid = os.getpid()

    async def serve(self) -> None:
        """Capture what tasks print, and handle the slot's frames until it closes the stream."""
        loop = asyncio.get_running_loop()
        # Patch the streams instead of replacing them: logging's handlers have referred to them since the import.
        for stream in (sys.stdout, sys.stderr):
            stream.write = partial(self._write, stream.write)  # type: ignore[method-assign]
        loop.add_reader(self._slot, self._read)
        while not self._closed.is_set():
            with suppress(asyncio.CancelledError):  # A task may cancel all other asyncio tasks, this one too.
                await self._closed.wait()
        loop.remove_reader(self._slot)

    def _read(self) -> None:
        """Read from the slot, and start or cancel calls as its frames say."""
        data = b""
        with suppress(ConnectionError):
            data = self._slot.recv(CHUNK_BYTES, socket.MSG_DONTWAIT)
        if not data:
            self._closed.set()
        for kind, number, body in self._frames.feed(data):
            if kind == START:
                self._lag.start()
                self._running[number] = asyncio.create_task(self._call(number, body))
                self._running[number].add_done_callback(partial(self._report, number))
            elif number in self._running:
                self._running[number].cancel()

    async def _call(self, number: int, body: bytes) -> _Ended:
        """Call the function for one task. Return the outcome, whether it was overdue, and the loop's lag meanwhile."""
        head, _, payload = body.partition(b"\n")
        job = parse_json(head)
        loop = asyncio.get_running_loop()
        # Set them for each task, so that a process that is never idle still gets a changed secret.
        os.environ.update(job["secrets"])
        self._masked = job["masked"]
        ends_at = loop.time() + self._wall_seconds
        _NUMBER.set(number)
        self._send(BEGUN, number)
        if not inspect.iscoroutinefunction(self._function.function):
            advice = "make it async, or remove concurrency from its definition"
            error = TypeError(f"{self._function.reference} is no async function, so it cannot share a slot; {advice}")
            return lifecycle.CallOutcome(error=error, is_final=True), False, 0.0
        lag_before = self._lag.seconds()
        outcome = await lifecycle.call_async(self._function, payload, CurrentTask(*job["task"]), self._wall_seconds)
        if os.getpid() != self._pid:  # This is a process that the function has forked, which must not answer.
            os._exit(0)
        return outcome, loop.time() >= ends_at, self._lag.seconds() - lag_before

    def _report(self, number: int, call: "asyncio.Task[_Ended]") -> None:
        """Send the slot the outcome of a call that has ended."""
        del self._running[number]
        try:
            outcome, is_overdue, lag_seconds = call.result()
        except (Exception, asyncio.CancelledError) as error:  # It may be cancelled before its first step.
            outcome = lifecycle.CallOutcome(error=error)
            is_overdue = False
            lag_seconds = 0.0
        code, output = self._encode(outcome, self._masked)
        self._send(ENDED, number, ENDING.pack(code, is_overdue, lag_seconds) + output)

    def _write(self, write: Callable[[str], int], text: str) -> int:
        """Send printed text to the current task's log. Text from outside any task goes to the original `write`."""
        if (number := _NUMBER.get()) is None or os.getpid() != self._pid or not isinstance(text, str):
            return write(text)
        self._send(PRINTED, number, text.encode("utf-8", "backslashreplace")[-CHUNK_BYTES:])
        return len(text)

    def _send(self, kind: bytes, number: int, body: bytes = b"") -> None:
        with self._sending, suppress(OSError):  # The slot has closed the stream, and will end this process.
            self._slot.sendall(frame(kind, number, body))
