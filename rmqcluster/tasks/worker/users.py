"""The Unix users as whom a root worker runs its tasks: one for each slot.

A slot reserves its user id by binding an abstract Unix socket. That excludes the other workers in the same network
namespace, but a worker in a container with its own network may use the same id.
"""

import errno
import os
import pwd
import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path

from rmqcluster.errors import ConfigurationError

# The user ids that slots may reserve. The range ends below 65536, because a container with a user namespace often has
# no higher ids.
USERS = range(61_000, 65_000)
NAME = "rmqcluster-task"  # the name of a user that has no account


def claim_user() -> tuple[int, socket.socket]:
    """Reserve a user id that has no account, no process and no other slot.

    Return it with a socket, which holds the reservation until it is closed. Raises ConfigurationError if all ids are
    taken.
    """
    running_users = set()
    for entry in Path("/proc").iterdir():
        with suppress(OSError):
            running_users.add(entry.stat().st_uid)
    claim = socket.socket(socket.AF_UNIX)
    for user in USERS:
        if user in running_users or _account_of(user):
            continue
        try:
            # An abstract socket needs no writable directory, and disappears with this process.
            claim.bind(f"\0rmqcluster-slot-user-{user}")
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
    """Return the value of the variables USER and LOGNAME for a task that runs with this user id.

    A slot's id has no account, so it gets `NAME`. None means that the task runs as the worker's own user: it gets the
    name of that account, or `NAME` if there is none.
    """
    return (user is None and _account_of(os.geteuid())) or NAME


@contextmanager
def acting_as(user: int | None) -> Iterator[None]:
    """Access files as this user within the block. With None, nothing changes.

    The real user id stays root's, so that the user's processes cannot signal this one.
    """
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
    """Return the paths that exist, but that this user cannot read or, if they are directories, enter."""
    modes = {path: os.R_OK | (os.X_OK if os.path.isdir(path) else 0) for path in paths if os.path.exists(path)}  # noqa: PTH110, PTH112 - unlike pathlib, these never raise
    with acting_as(user):
        return [path for path, mode in modes.items() if not os.access(path, mode, effective_ids=True)]


def _account_of(user: int) -> str:
    """Return the name of this user id's account, or "" if it has none."""
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return ""
