"""Gives up root, and keeps this process's memory out of core dumps."""

import grp
import os
import pwd
import resource
from collections.abc import Sequence
from pathlib import Path

from rmqcluster.base.process import prctl
from rmqcluster.errors import ConfigurationError

BROKER_USER = "rabbitmq"


def step_down(user: str = BROKER_USER, owned: Sequence[Path] = ()) -> bool:
    """Give the `owned` paths to `user`, become that user for good, and return True. Unless root, only return False.

    The user is looked up by name, because its id differs between images. A path that belongs to somebody else changes
    owner with everything below it. Links are never followed, and a missing path is skipped. HOME, USER and LOGNAME are
    set to the user's. Raises `ConfigurationError`.
    """
    if os.geteuid() != 0:
        return False
    try:
        entry = pwd.getpwnam(user)
    except KeyError:
        raise ConfigurationError(
            f"started as root, but there is no user {user} to step down to; use an image that has RabbitMQ in it"
        ) from None
    for path in owned:
        _change_owner(path, entry)
    try:
        os.initgroups(user, entry.pw_gid)
        os.setresgid(entry.pw_gid, entry.pw_gid, entry.pw_gid)
        os.setresuid(entry.pw_uid, entry.pw_uid, entry.pw_uid)
    except PermissionError as error:
        raise ConfigurationError(
            f"started as root, but not allowed to step down to {user} ({error.strerror}); "
            f"start as {user}, or allow the capabilities SETUID and SETGID"
        ) from error
    assert os.getresuid() == (entry.pw_uid,) * 3, "still root"
    os.environ.update(HOME=entry.pw_dir, USER=user, LOGNAME=user)
    return True


def confine() -> None:
    """Keep set-user-id programs from gaining privileges, and this process's memory, with its secrets, out of dumps.

    Call it as the final user, because a change of user allows core dumps again.
    """
    prctl.forbid_new_privileges()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # The limit does not apply if the core pattern pipes dumps to a program, but this does.
    prctl.hide_memory()


def _change_owner(top: Path, entry: pwd.struct_passwd) -> None:
    """Give `top` and everything below it to a user, unless `top` is missing or already belongs to that user."""
    try:
        status = top.stat(follow_symlinks=False)
        if status.st_uid == entry.pw_uid:
            return
        if top.is_symlink():
            raise ConfigurationError(f"{top} is a symbolic link and is not followed as root; give the real path")
        # Go from the bottom up. The top changes last, so the next start repeats a run that was interrupted.
        for _, _, files, descriptor in os.fwalk(top, topdown=False, onerror=_raise, follow_symlinks=False):
            for name in files:
                os.chown(name, entry.pw_uid, entry.pw_gid, dir_fd=descriptor, follow_symlinks=False)
            os.chown(descriptor, entry.pw_uid, entry.pw_gid)
        if not top.is_dir():
            os.chown(top, entry.pw_uid, entry.pw_gid, follow_symlinks=False)
    except FileNotFoundError:
        return
    except OSError as error:
        group = grp.getgrgid(entry.pw_gid).gr_name
        raise ConfigurationError(
            f"{top} cannot be given to {entry.pw_name} ({error.strerror}: {error.filename}); "
            f"chown -R {entry.pw_name}:{group} {top} where it is mounted"
        ) from error


def _raise(error: OSError) -> None:
    raise error
