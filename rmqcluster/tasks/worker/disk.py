"""Where tasks write: whether there is room, and the removal of what they leave."""

import os
import shutil
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.process import programs

FREE_BYTES_MIN, FREE_FILES_MIN = 8 * 1024 * 1024, 100
REMOVE_SECONDS = 60.0


def is_full(place: Path) -> bool:
    """Would a task fail here through no fault of its own?"""
    found = os.statvfs(place)
    counts_files = found.f_files > 0  # btrfs does not
    return found.f_bavail * found.f_frsize < FREE_BYTES_MIN or (counts_files and found.f_favail < FREE_FILES_MIN)


def remove(directory: Path) -> None:
    """A task's directory, even if the task locked it or nested it deeper than Python can follow."""
    with suppress(OSError):
        directory.rmdir()  # most are empty
        return
    with suppress(OSError, RecursionError):
        shutil.rmtree(directory)
        return
    with suppress(OSError):
        # As the task's user: in a container root may not change the modes of others, and a link can mislead nobody.
        owner = directory.lstat().st_uid
        for command in (["chmod", "-Rf", "u+rwx"], ["rm", "-rf"]):
            if programs.run(
                [*command, str(directory)], REMOVE_SECONDS, user=owner, stderr=programs.DISCARDED
            ).timed_out:
                return
        directory.rmdir()


def remove_all(place: Path) -> None:
    """A slot's directory, with those of its tasks."""
    with suppress(OSError):
        for directory in place.iterdir():
            remove(directory)
        place.rmdir()
