"""In a child of the warm process: calls one async function for many tasks at a time, on the process's event loop.

Imported only where there is such a function, because asyncio makes every fork slower.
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

Encode = Callable[[lifecycle.CallOutcome, list[str]], tuple[int, bytes]]  # with what is masked -> exit code and output
_NUMBER: ContextVar[int | None] = ContextVar("rmqcluster.shared", default=None)
_Ended = tuple[lifecycle.CallOutcome, bool, float]  # the last two as in ENDING
LAG_TICK_SECONDS = 0.05


def serve(function: TaskFunction[..., Any], descriptor: int, wall_seconds: float, encode: Encode) -> None:
    """Until the slot closes the stream."""
    os.set_inheritable(descriptor, False)
    with socket.socket(fileno=descriptor) as slot:
        slot.setblocking(True)  # the slot always reads, and what was sent outlives a crash
        event_loop.run(_Calls(function, slot, wall_seconds, encode).serve())


class _LoopLag:
    """Adds up by how much a repeating timer is late, which is how long the loop has kept its tasks waiting."""

    def __init__(self, is_needed: Callable[[], bool]) -> None:
        self._is_needed, self._seconds, self._due_at = is_needed, 0.0, math.inf

    def seconds(self) -> float:
        return self._seconds + max(0.0, asyncio.get_running_loop().time() - self._due_at)

    def start(self) -> None:
        if self._due_at == math.inf:
            self._due_at = asyncio.get_running_loop().call_later(LAG_TICK_SECONDS, self._tick).when()

    def _tick(self) -> None:
        self._seconds, self._due_at = self.seconds(), math.inf
        if self._is_needed():
            self.start()


class _Calls:
    def __init__(
        self, function: TaskFunction[..., Any], slot: socket.socket, wall_seconds: float, encode: Encode
    ) -> None:
        self._function, self._slot, self._wall_seconds, self._encode = function, slot, wall_seconds, encode
        self._frames, self._closed = Frames(), asyncio.Event()
        self._running: dict[int, asyncio.Task[_Ended]] = {}
        self._lag = _LoopLag(lambda: bool(self._running))
        self._masked: list[str] = []
        self._sending, self._pid = RLock(), os.getpid()

    async def serve(self) -> None:
        loop = asyncio.get_running_loop()
        for stream in (sys.stdout, sys.stderr):  # not replaced: logging's handlers have had them since the import
            stream.write = partial(self._write, stream.write)  # type: ignore[method-assign]
        loop.add_reader(self._slot, self._read)
        while not self._closed.is_set():
            with suppress(asyncio.CancelledError):  # by a task that cancels all others
                await self._closed.wait()
        loop.remove_reader(self._slot)

    def _read(self) -> None:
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
        head, _, payload = body.partition(b"\n")
        job, loop = parse_json(head), asyncio.get_running_loop()
        os.environ.update(job["secrets"])  # a process that is never idle gets a changed secret, too
        self._masked, ends_at = job["masked"], loop.time() + self._wall_seconds
        _NUMBER.set(number)
        self._send(BEGUN, number)
        if not inspect.iscoroutinefunction(self._function.function):
            advice = "make it async, or remove concurrency from its definition"
            error = TypeError(f"{self._function.reference} is no async function, so it cannot share a slot; {advice}")
            return lifecycle.CallOutcome(error=error, is_final=True), False, 0.0
        lag_before = self._lag.seconds()
        outcome = await lifecycle.call_async(self._function, payload, CurrentTask(*job["task"]), self._wall_seconds)
        if os.getpid() != self._pid:  # a process that the function has forked
            os._exit(0)
        return outcome, loop.time() >= ends_at, self._lag.seconds() - lag_before

    def _report(self, number: int, ended: "asyncio.Task[_Ended]") -> None:
        del self._running[number]
        try:
            outcome, is_overdue, lag_seconds = ended.result()
        except (Exception, asyncio.CancelledError) as error:  # cancelled before its first step
            outcome, is_overdue, lag_seconds = lifecycle.CallOutcome(error=error), False, 0.0
        code, output = self._encode(outcome, self._masked)
        self._send(ENDED, number, ENDING.pack(code, is_overdue, lag_seconds) + output)

    def _write(self, write: Callable[[str], int], text: str) -> int:
        if (number := _NUMBER.get()) is None or os.getpid() != self._pid or not isinstance(text, str):
            return write(text)
        self._send(PRINTED, number, text.encode("utf-8", "backslashreplace")[-CHUNK_BYTES:])
        return len(text)

    def _send(self, kind: bytes, number: int, body: bytes = b"") -> None:
        with self._sending, suppress(OSError):  # the slot has closed the stream, and ends this process
            self._slot.sendall(frame(kind, number, body))
