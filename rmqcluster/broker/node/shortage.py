"""Finds out what keeps a volume from taking a new file."""

import errno
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from rmqcluster.cluster.core.disk import Shortage

# A broker that has run out frees a few as it fails, and a boot needs more than that.
FREE_INODES_MIN = 32


def find_shortage(directory: Path) -> Shortage | None:
    """Tries a new file, since a quota shows in no other way. Errors of other kinds are left to the caller's own use."""
    with suppress(OSError):
        volume = os.statvfs(directory)
        if volume.f_bavail and 0 < volume.f_favail < FREE_INODES_MIN:
            return Shortage.INODES  # the test must not take the last one from the broker
        try:
            with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
                file.write(b"\0")
        except OSError as error:
            if error.errno == errno.EDQUOT:
                return Shortage.QUOTA
            if error.errno == errno.ENOSPC:
                has_only_blocks = volume.f_bavail and volume.f_files and not volume.f_favail
                return Shortage.INODES if has_only_blocks else Shortage.SPACE
    return None
