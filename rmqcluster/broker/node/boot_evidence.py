"""Measures a booting broker from outside: the data that it has to recover, and how much it has read and written."""

import os
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

# Each match in the data directory belongs to one classic queue, quorum queue or stream.
_QUEUE_PATTERNS = ("msg_stores/vhosts/*/queues/*", "quorum/*/*/config", "stream/*")
# `rchar` includes reads from the page cache. `wchar` would include the broker's log, which a stuck broker writes too.
_IO_COUNTERS = ("rchar", "write_bytes")


@dataclass(frozen=True, slots=True)
class StoredData:
    """The size of a broker's data directory."""

    queues: int
    size_bytes: int


def stored_data(directory: Path) -> StoredData:
    """Count the queues and the bytes in a data directory."""
    queues = sum(1 for pattern in _QUEUE_PATTERNS for _ in directory.glob(pattern))
    size_bytes = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):  # the broker is at work
                size_bytes += Path(parent, name).lstat().st_size
    return StoredData(queues, size_bytes)


class BootEvidence:
    """The measurements of one broker process. No method waits for the disk."""

    def __init__(self, pid: int, directory: Path) -> None:
        self._pid = pid
        self._directory = directory
        self._stored: StoredData | None = None
        self._is_counting = False

    def stored(self) -> StoredData | None:
        """Return the size of the data, or None while it is unknown. The first call starts counting on a thread."""
        if not self._is_counting:
            with suppress(RuntimeError):  # the process may start no more threads
                threading.Thread(target=self._count, name="boot-size", daemon=True).start()
                self._is_counting = True
        return self._stored

    def io_bytes(self) -> int | None:
        """Return how much the process has read and written, or None if the system does not say."""
        try:
            counters = dict(line.split(": ") for line in Path(f"/proc/{self._pid}/io").read_text().splitlines())
            return sum(int(counters[name]) for name in _IO_COUNTERS)
        except (OSError, KeyError, ValueError):
            return None

    def _count(self) -> None:
        with suppress(OSError):
            self._stored = stored_data(self._directory)
