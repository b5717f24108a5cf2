"""File descriptors: as many as RabbitMQ needs, and a reserve for when all others are used up.

With it a marker can still be written, a broker restarted, and a health check answered.
"""

import os
import resource
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

WANTED, ENOUGH = 65_536, 4_096  # as RabbitMQ's documentation recommends for production and for development
VITAL_PORTIONS = 8  # for the supervisor's loop and its health check


def raise_limit() -> list[str]:
    """Raise the limit of this process and its broker as far as possible; returns a warning if that is too low."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = max(soft, min(hard, WANTED))
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    words = (
        f"only {allowed} file descriptors for connections and queues: raise the container's nofile limit to {WANTED}"
    )
    return [words] if allowed < ENOUGH else []


class Reserve:
    """Descriptors held open until they are needed; for any thread.

    A step gets a portion of `count`. A leak may take what is lent, so steps that must not fail have several `portions`.
    """

    def __init__(self, count: int, portions: int = 1) -> None:
        self._count, self._total, self._lock = count, count * portions, threading.Lock()
        self._held: list[int] = []
        self._fill(self._total)

    @contextmanager
    def lent(self) -> Iterator[bool]:
        """Release a portion for the current step if too few others are left; yields whether that is so.

        In a shortage it takes back no more than it had: the rest is what other reserves have lent.
        """
        with self._lock:
            had = len(self._held)
            if not self._fill(self._total + self._count):
                self._release(keep=min(had, max(0, len(self._held) - self._count)))
                try:
                    yield True
                finally:
                    self._fill(had)
                return
            self._release(keep=self._total)
        yield False

    def close(self) -> None:
        self._release(keep=0)

    def _fill(self, count: int) -> bool:
        """As far as possible. Does it hold so many now?"""
        with suppress(OSError):  # none is left
            while len(self._held) < count:
                self._held.append(os.dup(self._held[0]) if self._held else os.open(os.devnull, os.O_RDONLY))
        return len(self._held) == count

    def _release(self, keep: int) -> None:
        while len(self._held) > keep:
            os.close(self._held.pop())


def shortage_in_words() -> str:
    """What to do about it, and what most descriptors are used for, if one is left to find that out."""
    kinds: Counter[str] = Counter()
    with suppress(OSError):
        for entry in Path("/proc/self/fd").iterdir():
            with suppress(OSError):  # closed since
                kinds[str(entry.readlink()).partition(":")[0]] += 1
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    most = f", most by {kinds.most_common(1)[0][0]}" if kinds else ""
    return f"nearly all {limit} file descriptors are used up{most}: raise the nofile limit of its container"
