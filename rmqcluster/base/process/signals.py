"""One descriptor that becomes readable when a signal has arrived or another thread wakes the loop.

A `select` loop watches it; a signal handler only records the signal.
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
    """Handles the given signals until closed. Create, drain and close it in the main thread."""

    def __init__(self, signals: Sequence[signal.Signals] = DEFAULT_SIGNALS) -> None:
        self._reader, self._writer = os.pipe()  # macOS, where `monitor` runs too, has no pipe2
        os.set_blocking(self._reader, False)
        os.set_blocking(self._writer, False)
        self._seen: set[signal.Signals] = set()
        # The kernel may deliver a signal to any thread; only this descriptor wakes a `select` in the main one.
        self._old_descriptor = signal.set_wakeup_fd(self._writer, warn_on_full_buffer=False)
        self._old_handlers = {number: signal.signal(number, self._remember) for number in signals}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def fileno(self) -> int:
        return self._reader

    def wake(self) -> None:
        """End the loop's wait; from any thread."""
        try:
            os.write(self._writer, b"\0")
        except BlockingIOError:
            return  # full: the loop is awake already

    def wait(self, seconds: float) -> bool:
        """Wait until woken, at most so long; True when woken. Nothing is drained."""
        return bool(select.select([self._reader], [], [], max(0.0, seconds))[0])

    def drain(self) -> frozenset[signal.Signals]:
        """The signals since the last call, each once; afterwards the descriptor is not readable."""
        with suppress(BlockingIOError):  # nothing is left in it
            while os.read(self._reader, 4096):
                pass
        seen, self._seen = self._seen, set()
        return frozenset(seen)

    def close(self) -> None:
        """Restore the previous signal handlers."""
        for number, handler in self._old_handlers.items():
            # None stands for a handler that Python did not set and cannot set again.
            signal.signal(number, signal.SIG_DFL if handler is None else handler)
        signal.set_wakeup_fd(self._old_descriptor)
        os.close(self._reader)
        os.close(self._writer)

    def _remember(self, number: int, _frame: FrameType | None) -> None:
        self._seen.add(signal.Signals(number))
        # Python runs this some time after its byte was written, perhaps after that byte was drained.
        self.wake()
