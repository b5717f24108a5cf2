"""The users as whom a worker that is root runs its tasks: one for each slot, shared with no other worker."""

import errno
import os
import pwd
import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from rmqcluster.errors import ConfigurationError

USERS = range(61_000, 65_000)  # workers up to 0.4 take 60000 to 60999 without a claim; a container may map no more
NAME = "rmqcluster-task"


def claim_user() -> tuple[int, socket.socket]:
    """An id that has no account, no process and no other slot. It is ours until the socket is closed."""
    busy = set()
    for entry in Path("/proc").iterdir():
        with suppress(OSError):
            busy.add(entry.stat().st_uid)
    claim = socket.socket(socket.AF_UNIX)
    for user in USERS:
        if user in busy or _account_of(user):
            continue
        try:
            claim.bind(f"\0rmqcluster-slot-user-{user}")  # needs no writable directory, and ends with this process
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                claim.close()
                raise
        else:
            return user, claim
    claim.close()
    raise ConfigurationError(f"all user ids from {USERS[0]} to {USERS[-1]} are taken; run fewer slots on this host")


@cache
def name_of(user: int | None) -> str:
    """For USER and LOGNAME. None is this process's own user."""
    return (user is None and _account_of(os.geteuid())) or NAME


@contextmanager
def acting_as(user: int | None) -> Iterator[None]:
    """Access files as this user. The real id stays root's, so that the user's processes cannot signal this one."""
    if user is None:
        yield
        return
    group = os.getegid()
    os.setegid(user)
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)


def unreadable(paths: Iterable[Path], user: int | None) -> list[Path]:
    """Those that exist, and that this user cannot read."""
    wanted = {path: os.R_OK | (os.X_OK if os.path.isdir(path) else 0) for path in paths if os.path.exists(path)}  # noqa: PTH110, PTH112 - they never raise
    with acting_as(user):
        return [path for path, mode in wanted.items() if not os.access(path, mode, effective_ids=True)]


def _account_of(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return ""
