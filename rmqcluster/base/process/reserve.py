"""Gives RabbitMQ as many file descriptors as it needs, and keeps a reserve for when all others are used up.

With the reserve, a supervisor can still write its marker, restart its broker and answer a health check.
"""

import os
import resource
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

WANTED = 65_536  # the limit that RabbitMQ's documentation recommends for production
ENOUGH = 4_096  # the limit that it recommends for development
VITAL_PORTIONS = 8  # the size of the reserves for the supervisor's loop and its health check


def raise_limit() -> list[str]:
    """Raise the descriptor limit of this process, and so of its broker, as far towards `WANTED` as is allowed.

    Returns a list with one warning if the result is still below `ENOUGH`, and otherwise an empty list.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = max(soft, min(hard, WANTED))
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    warning = (
        f"only {allowed} file descriptors for connections and queues: raise the container's nofile limit to {WANTED}"
    )
    return [warning] if allowed < ENOUGH else []


class Reserve:
    """Holds file descriptors open, so that they can be freed when the process has run out. Any thread may use it.

    Each use frees a *portion* of `count` descriptors. A leak elsewhere may take those for good, so work that must not
    fail keeps several `portions`.
    """

    def __init__(self, count: int, portions: int = 1) -> None:
        self._count = count
        self._total = count * portions
        self._lock = threading.Lock()
        self._held: list[int] = []
        self._fill(self._total)

    @contextmanager
    def lent(self) -> Iterator[bool]:
        """Free a portion for the duration of the block, if descriptors are short. Yield whether they are.

        After a shortage it takes back no more than it had before, because any other free descriptors were lent by other
        reserves.
        """
        with self._lock:
            held_before = len(self._held)
            # Test for a shortage by trying to open one portion more than the reserve normally holds.
            if not self._fill(self._total + self._count):
                self._release(keep=min(held_before, max(0, len(self._held) - self._count)))
                try:
                    yield True
                finally:
                    self._fill(held_before)
                return
            self._release(keep=self._total)
        yield False

    def close(self) -> None:
        self._release(keep=0)

    def _fill(self, count: int) -> bool:
        """Open descriptors until the reserve holds `count` or none is left. Tell whether it holds that many."""
        with suppress(OSError):  # The process has run out.
            while len(self._held) < count:
                self._held.append(os.dup(self._held[0]) if self._held else os.open(os.devnull, os.O_RDONLY))
        return len(self._held) == count

    def _release(self, keep: int) -> None:
        while len(self._held) > keep:
            os.close(self._held.pop())


def shortage_in_words() -> str:
    """Return a message about a shortage of descriptors, with advice.

    It also says what most of them are used for, if a descriptor is left with which to find that out.
    """
    kinds: Counter[str] = Counter()
    with suppress(OSError):
        for entry in Path("/proc/self/fd").iterdir():
            with suppress(OSError):  # The descriptor was closed in the meantime.
                kinds[str(entry.readlink()).partition(":")[0]] += 1
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    main_use = f", most by {kinds.most_common(1)[0][0]}" if kinds else ""
    return f"nearly all {limit} file descriptors are used up{main_use}: raise the nofile limit of its container"
