"""System calls that a Python lacks if it was built for an older Linux, as those of conda are. Each raises OSError."""

import ctypes
import errno
import os
import sys

_LIBC = ctypes.CDLL(None, use_errno=True)
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434  # the same on all architectures but Alpha and MIPS
_MFD_CLOEXEC = 1


def pidfd_open(pid: int) -> int:
    return _call("syscall", *map(ctypes.c_long, (_PIDFD_OPEN, pid, 0)))


def pidfd_send_signal(descriptor: int, number: int) -> None:
    _call("syscall", *map(ctypes.c_long, (_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)))


def memfd_create(name: str) -> int:
    return _call("memfd_create", name.encode(), _MFD_CLOEXEC)


def _call(function: str, *arguments: object) -> int:
    if sys.platform != "linux" or not hasattr(_LIBC, function):
        raise OSError(errno.ENOSYS, f"{function} needs Linux with a newer C library")
    if (result := int(getattr(_LIBC, function)(*arguments))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
