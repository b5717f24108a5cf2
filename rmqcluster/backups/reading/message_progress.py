"""The `Operator` on the host of a backup's file, which passes batches of messages on and reports the progress."""

import time
from collections.abc import Callable, Iterable

from rmqcluster.base.text import Say
from rmqcluster.cluster.status.format import duration

REPORT_SECONDS = 5.0


class BatchOperator:
    """Gives what is written to `sink`, and answers each read with the next of `parts`.

    Every few seconds it tells `say` how many of `total` messages are `done`, such as "saved".
    """

    def __init__(
        self, say: Say, done: str, total: int, sink: Callable[[bytes], object] = len, parts: Iterable[bytes] = ()
    ) -> None:
        self._say = say
        self._done = done
        self._total = total
        self._sink = sink
        self._parts = iter(parts)
        self._began_at = time.monotonic()
        self._reported_at = self._began_at

    def write(self, data: bytes) -> None:
        self._sink(data)

    def read(self) -> bytes:
        return next(self._parts, b"")

    def note(self, text: str) -> None:
        self._say(text)

    def progress(self, messages: int) -> None:
        now = time.monotonic()
        if now >= self._reported_at + REPORT_SECONDS:
            self._reported_at = now
            elapsed = duration(now - self._began_at)
            self._say(f"{self._done} {messages:,} of {max(messages, self._total):,} messages in {elapsed}")
