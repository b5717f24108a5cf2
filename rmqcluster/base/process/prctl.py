"""The few options of Linux's prctl(2) that Python does not offer."""

import ctypes
import os
from signal import SIGTERM

from rmqcluster.errors import ConfigurationError

_PR_SET_PDEATHSIG = 1
_PR_SET_DUMPABLE = 4
_PR_SET_CHILD_SUBREAPER = 36
_PR_SET_NO_NEW_PRIVS = 38


def adopt_orphans() -> None:
    """Make this process the parent of its descendants' orphans, as PID 1 always is."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def forbid_new_privileges() -> None:
    """Keep set-user-id programs from gaining privileges in this process and its descendants. This cannot be undone."""
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def hide_memory() -> None:
    """Forbid core dumps of this process, even into a pipe, and debuggers of the same user, until the next exec."""
    _prctl(_PR_SET_DUMPABLE, 0)


def show_memory() -> None:
    """Undo `hide_memory`, as an exec would."""
    _prctl(_PR_SET_DUMPABLE, 1)


def tie_to(parent: int) -> None:
    """Ask the kernel to send this process SIGTERM when the thread of `parent` that started it ends.

    Call it between fork and exec. Raises ProcessLookupError if the parent has already ended.
    """
    _prctl(_PR_SET_PDEATHSIG, int(SIGTERM))
    if os.getppid() != parent:
        raise ProcessLookupError("the parent ended before its child began")


def _prctl(option: int, value: int) -> None:
    if _CALL is None:
        raise ConfigurationError("this command needs Linux: the C library of this system has no prctl")
    if _CALL(option, value, 0, 0, 0) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"prctl({option}): {os.strerror(number)}")


# The function is resolved at import, because no symbol may be looked up between fork and exec.
_CALL = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)
if _CALL is not None:
    _CALL.argtypes = [ctypes.c_int] + [ctypes.c_ulong] * 4
    _CALL.restype = ctypes.c_int
