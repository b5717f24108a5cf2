"""Puts a new backup file in its place only once it is whole, and keeps two runs apart."""

import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from rmqcluster.backups.storing.files.archive import UnusableBackup
from rmqcluster.base.atomic import committing, sync_directory
from rmqcluster.errors import Busy, CommandFailed


@contextmanager
def replacing(
    path: Path, destination: Callable[[], Path] | None = None, *, shown: Path | None = None
) -> Iterator[IO[bytes]]:
    """Yield a temporary file of mode 0600, and rename it to `path` if the block succeeds.

    If `destination` is given, it is called after the block, and may choose another name in the same directory. Errors
    name `shown`, if that is given, instead of `path`. Raises Busy or CommandFailed.

    The temporary file has a fixed name. So it serves as the lock between two runs, and the next run reuses the file
    that a killed one has left.
    """
    temporary = path.with_name(f".{path.name}.new")
    try:
        with os.fdopen(os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "r+b") as file:
            _claim(file, temporary, shown or path)
            with committing(file, temporary, destination or (lambda: path)):
                os.fchmod(file.fileno(), 0o600)
                file.truncate()
                yield file
        sync_directory(path.parent)
    except OSError as error:
        raise CommandFailed(f"{shown or path} cannot be written: {error.strerror or error}") from error


def _claim(file: IO[bytes], temporary: Path, path: Path) -> None:
    """Lock the open temporary file for this run.

    Raises Busy if another run has it, and refuses a file that an earlier backup cannot have left.
    """
    status = os.fstat(file.fileno())
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # If the name no longer leads to this file, another run has just finished and renamed it.
        is_locked = os.path.samestat(status, temporary.lstat())
    except (BlockingIOError, FileNotFoundError):
        is_locked = False
    if not is_locked:
        raise Busy(f"another backup is being written to {path}. Wait for its end")
    if (
        not stat.S_ISREG(status.st_mode)
        or status.st_nlink > 1
        or (status.st_uid != os.geteuid() and status.st_mode & 0o77)
    ):
        raise UnusableBackup(f"{temporary} is in the way, and is not of an earlier backup. Remove it")
