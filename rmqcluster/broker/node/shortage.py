"""Finds out whether a volume has run out of space, inodes or quota."""

import errno
import os
import tempfile
from contextlib import suppress
from pathlib import Path

from rmqcluster.cluster.core.disk import Shortage

# Fewer free inodes count as none: a broker that has run out frees a few as it fails, and a boot needs more than
# those.
FREE_INODES_MIN = 32


def find_shortage(directory: Path) -> Shortage | None:
    """Return what keeps `directory` from taking a new file, or None if nothing is short.

    It writes a temporary file, because an exhausted quota shows in no other way. Other errors are ignored here, since
    the caller meets them when it uses the directory.
    """
    with suppress(OSError):
        volume = os.statvfs(directory)
        if volume.f_bavail and 0 < volume.f_favail < FREE_INODES_MIN:
            return Shortage.INODES  # skip the test file, which could take the broker's last inode
        try:
            with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
                file.write(b"\0")
        except OSError as error:
            if error.errno == errno.EDQUOT:
                return Shortage.QUOTA
            if error.errno == errno.ENOSPC:
                has_space_but_no_inodes = volume.f_bavail and volume.f_files and not volume.f_favail
                return Shortage.INODES if has_space_but_no_inodes else Shortage.SPACE
    return None
