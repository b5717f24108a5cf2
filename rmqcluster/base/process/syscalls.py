"""System calls that Python lacks, or lacks if it was built for an older Linux. Each may raise OSError."""

import ctypes
import errno
import os
import sys
from pathlib import Path

_LIBC = ctypes.CDLL(None, use_errno=True)
# The numbers of these system calls are the same on all architectures but Alpha and MIPS.
_PIDFD_SEND_SIGNAL = 424
_PIDFD_OPEN = 434
_MFD_CLOEXEC = 1
_IN_MOVED_TO = 0x80


def pidfd_open(pid: int) -> int:
    """Return a descriptor that refers to this very process, and becomes readable when it exits."""
    return _call("syscall", *map(ctypes.c_long, (_PIDFD_OPEN, pid, 0)))


def pidfd_send_signal(descriptor: int, number: int) -> None:
    _call("syscall", *map(ctypes.c_long, (_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)))


def memfd_create(name: str) -> int:
    """Return the descriptor of a new anonymous file in memory."""
    return _call("memfd_create", name.encode(), _MFD_CLOEXEC)


def inotify_init() -> int:
    """Return a descriptor that becomes readable when something that it watches has happened."""
    return _call("inotify_init1", os.O_CLOEXEC)


def inotify_watch_arrivals(descriptor: int, directory: Path) -> None:
    """Watch for files that are renamed into this directory, or within it. It does no harm to repeat this."""
    _call("inotify_add_watch", descriptor, bytes(directory), _IN_MOVED_TO)


def sync_file_system(directory: Path) -> None:
    """Write all data of this directory's file system to its disk. Unlike `os.sync`, this reports a failed write."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        _call("syncfs", descriptor)
    finally:
        os.close(descriptor)


def _call(function: str, *arguments: object) -> int:
    """Call a function of the C library, and raise OSError if it is missing or fails."""
    if sys.platform != "linux" or not hasattr(_LIBC, function):
        raise OSError(errno.ENOSYS, f"{function} needs Linux with a newer C library")
    if (result := int(getattr(_LIBC, function)(*arguments))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
