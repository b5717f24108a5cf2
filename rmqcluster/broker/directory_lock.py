"""One writer at a time in a directory. Its files cannot carry the lock, because they are replaced."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from rmqcluster.errors import RmqclusterError
from rmqcluster.retry import Retry

LOCK_SECONDS, POLL_SECONDS = 10.0, 0.02


@contextmanager
def locked(directory: Path, busy: type[RmqclusterError]) -> Iterator[int]:
    """Yields the directory's descriptor. Raises `busy` if another process keeps the lock, and OSError."""

    def take() -> bool:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:  # any other error: this file system has no such locks
            return not isinstance(error, BlockingIOError)
        return True

    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not Retry(LOCK_SECONDS, POLL_SECONDS).until(take):
            raise busy(f"another process holds a lock on {directory}; try again when it has ended")
        yield descriptor
    finally:
        os.close(descriptor)
