"""The temporary directories of tasks: checks that there is room for them, and removes them."""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.process import programs

FREE_BYTES_MIN = 8 * 1024 * 1024
FREE_FILES_MIN = 100
REMOVE_SECONDS = 60.0


def is_full(place: Path) -> bool:
    """Tell whether this file system has so few free bytes or inodes that a task would fail through no fault of its
    own.
    """
    stats = os.statvfs(place)
    counts_inodes = stats.f_files > 0  # btrfs does not
    return stats.f_bavail * stats.f_frsize < FREE_BYTES_MIN or (counts_inodes and stats.f_favail < FREE_FILES_MIN)


def remove(directory: Path) -> None:
    """Remove a task's directory, even if the task has made it unwritable or nested it deeper than Python can follow.

    A failure is ignored.
    """
    with suppress(OSError):
        directory.rmdir()  # Most are empty.
        return
    with suppress(OSError, RecursionError):
        shutil.rmtree(directory)
        return
    with suppress(OSError):
        # Run these as the task's user. In a container, root may not be allowed to change the modes of other
        # users' files, and a symbolic link cannot trick that user into removing more than the task could.
        owner = directory.lstat().st_uid
        for command in (["chmod", "-Rf", "u+rwx"], ["rm", "-rf"]):
            if programs.run(
                [*command, str(directory)], REMOVE_SECONDS, user=owner, stderr=programs.DISCARDED
            ).timed_out:
                return
        directory.rmdir()


def remove_all(place: Path) -> None:
    """Remove a slot's directory, with those of its tasks."""
    with suppress(OSError):
        for directory in place.iterdir():
            remove(directory)
        place.rmdir()
