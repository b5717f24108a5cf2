"""Puts a timeout on each call to the data volume, so that a hanging disk cannot hang the loop.

A wait for a disk cannot be interrupted. So another thread makes the call, and the caller waits for that thread.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from queue import SimpleQueue
from typing import Any, TypeVar

from rmqcluster.cluster.core.disk import Disk, Marker
from rmqcluster.errors import DiskUnavailable
from rmqcluster.supervisor.agent.ports import Volume

# Together with the wait for the next tick, this stays below the time after which the store worker takes the loop
# for dead (`store_worker.LOOP_DEAD_SECONDS`).
CALL_SECONDS = 7.0
T = TypeVar("T")


class TimedVolume:
    """A `Volume` whose calls raise DiskUnavailable after `seconds`. `name` is the path that the message shows.

    A call that has timed out may still take effect. Until it has ended, all further calls are refused at once, so that
    none of them overtakes it or is carried out late.
    """

    def __init__(self, volume: Volume, name: Path, seconds: float = CALL_SECONDS) -> None:
        self._volume = volume
        self._seconds = seconds
        self._timeout_message = f"the disk of {name} has not answered within {seconds:g} s"
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]]] = SimpleQueue()
        self._overdue: Future[Any] | None = None
        # A ThreadPoolExecutor would not do, because the process would wait for its hanging thread at exit.
        threading.Thread(target=self._work, name="volume", daemon=True).start()

    def read(self) -> Disk:
        return self._call(self._volume.read)

    def write_marker(self, marker: Marker) -> None:
        self._call(lambda: self._volume.write_marker(marker))

    def raise_epoch(self, epoch: int) -> None:
        self._call(lambda: self._volume.raise_epoch(epoch))

    def raise_generation(self, generation: int) -> None:
        self._call(lambda: self._volume.raise_generation(generation))

    def empty(self) -> None:
        self._call(self._volume.empty)

    def set_aside(self, damage: str = "") -> Path:
        return self._call(lambda: self._volume.set_aside(damage))

    def forget_progress(self) -> None:
        self._call(self._volume.forget_progress)

    def _call(self, call: Callable[[], T]) -> T:
        """Have the thread make `call`, and return its result or raise its error."""
        if self._overdue is not None and not self._overdue.done():
            raise DiskUnavailable(self._timeout_message)
        result: Future[T] = Future()
        self._calls.put((call, result))
        try:
            return result.result(self._seconds)
        except TimeoutError:
            if not result.cancel():  # the call has already begun
                self._overdue = result
            raise DiskUnavailable(self._timeout_message) from None

    def _work(self) -> None:
        while True:
            call, result = self._calls.get()
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(call())
                except Exception as error:
                    result.set_exception(error)
