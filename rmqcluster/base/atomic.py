"""Files that are complete or absent: written to a temporary file, synced, renamed, the directory synced."""

import fcntl
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

from rmqcluster.base.retry import Retry
from rmqcluster.errors import RmqclusterError

LOCK_SECONDS, POLL_SECONDS = 10.0, 0.02
_LOCK = threading.Lock()  # two threads never use the same temporary file at once


def write_file(path: Path, content: bytes, mode: int = 0o600, owner: tuple[int, int] = (-1, -1)) -> None:
    """Replace `path` in one step; a crash or a full disk leaves the old content. Raises OSError."""
    replace_file(path, content, mode, owner)
    sync_directory(path.parent)


def replace_file(path: Path, content: bytes, mode: int, owner: tuple[int, int], suffix: str = ".new") -> None:
    """`write_file` without the directory's sync. `owner` is user and group; `suffix` ends the temporary name."""
    temporary = path.with_name(f".{path.name}.{os.getpid()}{suffix}")
    with _LOCK:
        temporary.unlink(missing_ok=True)  # left by a crash; in a container the process id is the same every time
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
        with os.fdopen(descriptor, "wb") as file, committing(file, temporary, lambda: path):
            for ids in ((-1, owner[1]), (owner[0], -1)) if owner != (-1, -1) else ():
                with suppress(PermissionError):  # only root may give a file away
                    os.fchown(descriptor, *ids)
            os.fchmod(descriptor, mode)
            file.write(content)


@contextmanager
def committing(file: IO[bytes], temporary: Path, destination: Callable[[], Path]) -> Iterator[None]:
    """If the block succeeds, `file`, which is open at `temporary`, is synced and renamed. Otherwise it is removed."""
    with ExitStack() as on_failure:
        on_failure.callback(temporary.unlink, missing_ok=True)
        yield
        file.flush()
        os.fsync(file.fileno())
        temporary.replace(destination())
        on_failure.pop_all()  # the name may be another writer's by now


def sync_file(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())


def sync_directory(directory: Path) -> None:
    with opened(directory) as descriptor:
        os.fsync(descriptor)


@contextmanager
def locked(directory: Path, busy: type[RmqclusterError]) -> Iterator[None]:
    """One writer at a time in a directory. Its files cannot carry the lock, because they are replaced.

    Raises `busy` if another process keeps the lock, and OSError.
    """

    def take() -> bool:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:  # any other error: this file system has no such locks
            return not isinstance(error, BlockingIOError)
        return True

    with opened(directory) as descriptor:
        if not Retry(LOCK_SECONDS, POLL_SECONDS).until(take):
            raise busy(f"another process holds a lock on {directory}; try again when it has ended")
        yield


@contextmanager
def opened(directory: Path) -> Iterator[int]:
    """Yields its descriptor, for a lock or a sync."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
