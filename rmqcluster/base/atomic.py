"""Writes files atomically, so that a crash leaves either the old content or the new.

The content is written to a temporary file, which is synced and renamed. Then the directory is synced.
"""

import fcntl
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

from rmqcluster.base.retry import Retry
from rmqcluster.errors import RmqclusterError

LOCK_SECONDS = 10.0
POLL_SECONDS = 0.02
_LOCK = threading.Lock()  # Threads share the name of the temporary file, so only one may write at a time.


def write_file(path: Path, content: bytes, mode: int = 0o600, owner: tuple[int, int] = (-1, -1)) -> None:
    """Replace the file at `path` in one step, so that it is never half written. Raises OSError."""
    replace_file(path, content, mode, owner)
    sync_directory(path.parent)


def replace_file(path: Path, content: bytes, mode: int, owner: tuple[int, int], suffix: str = ".new") -> None:
    """Replace a file as `write_file` does, but leave it to the caller to sync the directory.

    `owner` holds the user id and the group id, where -1 changes nothing. `suffix` ends the temporary file's name.
    """
    temporary = path.with_name(f".{path.name}.{os.getpid()}{suffix}")
    with _LOCK:
        # A crash may have left this name behind: in a container, the process id is the same every time.
        temporary.unlink(missing_ok=True)
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
        with os.fdopen(descriptor, "wb") as file, committing(file, temporary, lambda: path):
            # Set the group and the user separately, so that the group is set even if the user cannot be.
            for ids in ((-1, owner[1]), (owner[0], -1)) if owner != (-1, -1) else ():
                with suppress(PermissionError):  # Only root may give a file away.
                    os.fchown(descriptor, *ids)
            os.fchmod(descriptor, mode)
            file.write(content)


@contextmanager
def committing(file: IO[bytes], temporary: Path, destination: Callable[[], Path]) -> Iterator[None]:
    """Sync `file` and rename it to `destination()` if the block succeeds. Otherwise delete it.

    `file` must be open on the path `temporary`.
    """
    with ExitStack() as on_failure:
        on_failure.callback(temporary.unlink, missing_ok=True)
        yield
        file.flush()
        os.fsync(file.fileno())
        temporary.replace(destination())
        on_failure.pop_all()  # Do not delete the temporary name, which another writer may be using by now.


def sync_file(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())


def sync_directory(directory: Path) -> None:
    with opened(directory) as descriptor:
        os.fsync(descriptor)


@contextmanager
def locked(directory: Path, busy: type[RmqclusterError]) -> Iterator[None]:
    """Hold an exclusive lock on a directory, so that only one process at a time writes its files.

    The files themselves cannot carry the lock, because writing replaces them. On a file system without locks, the block
    runs unlocked. Raises `busy` if another process keeps the lock for `LOCK_SECONDS`, and OSError if the directory
    cannot be opened.
    """

    def try_lock() -> bool:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:  # Any error but BlockingIOError means that the file system has no locks, so go on.
            return not isinstance(error, BlockingIOError)
        return True

    with opened(directory) as descriptor:
        if not Retry(LOCK_SECONDS, POLL_SECONDS).until(try_lock):
            raise busy(f"another process holds a lock on {directory}; try again when it has ended")
        yield


@contextmanager
def opened(directory: Path) -> Iterator[int]:
    """Open a directory, and yield its file descriptor, for a lock or a sync."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def delete(path: Path) -> None:
    """Delete a file, a link or a directory with its content, if it exists."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
