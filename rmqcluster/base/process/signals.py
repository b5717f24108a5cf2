"""Gives a `select` loop one descriptor that becomes readable when a signal arrives or another thread wakes it.

The signal handler only records the signal, and the loop acts on it.
"""

import os
import select
import signal
from collections.abc import Sequence
from contextlib import suppress
from types import FrameType
from typing import Self

DEFAULT_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD, signal.SIGHUP)


class Wakeup:
    """Catches the given signals until it is closed. Create, drain and close it in the main thread."""

    def __init__(self, signals: Sequence[signal.Signals] = DEFAULT_SIGNALS) -> None:
        self._reader, self._writer = os.pipe()  # `rmqcluster monitor` also runs on macOS, which has no pipe2.
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        self._received: set[signal.Signals] = set()
        # A signal may be delivered to any thread. Only this descriptor then wakes the main thread's `select`.
        self._old_descriptor = signal.set_wakeup_fd(self._writer, warn_on_full_buffer=False)
        self._old_handlers = {number: signal.signal(number, self._remember) for number in signals}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        return self._reader

    def wake(self) -> None:
        """End the loop's wait. Any thread may call this."""
        try:
            os.write(self._writer, b"\0")
        except BlockingIOError:
            return  # The pipe is full, so the loop will wake anyway.

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for a signal or a `wake`, and tell whether one came. This drains nothing."""
        return bool(select.select([self._reader], [], [], max(0.0, seconds))[0])

    def drain(self) -> frozenset[signal.Signals]:
        """Return the signals that have arrived since the last call, and empty the pipe so that the next wait blocks."""
        with suppress(BlockingIOError):  # The pipe is empty.
            while os.read(self._reader, 4096):
                pass
        received = self._received
        self._received = set()
        return frozenset(received)

    def close(self) -> None:
        """Restore the previous signal handlers."""
        for number, handler in self._old_handlers.items():
            # None stands for a handler that Python did not set and cannot set again.
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        signal.set_wakeup_fd(self._old_descriptor)
        os.close(self._reader)
        os.close(self._writer)

    def _remember(self, number: int, _frame: FrameType | None) -> None:
        self._received.add(signal.Signals(number))
        # Python runs this handler some time after it wrote the signal's byte, which may have been drained by now.
        self.wake()
