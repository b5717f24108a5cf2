"""Starts a program in a session of its own, optionally as another user. By default it ends with its parent."""

import os
import pwd
import resource
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from rmqcluster.base.process import prctl
from rmqcluster.errors import CommandFailed


@dataclass(frozen=True, slots=True)
class Program:
    """A program to start. `env` is its whole environment: nothing is inherited, so no secret can leak."""

    argv: Sequence[str]
    env: Mapping[str, str]
    cwd: Path | None = None
    user: str | int | None = None  # the name or id of the user to run as; ignored unless we are root
    pass_fds: Sequence[int] = ()
    tied: bool = True  # Whether the kernel sends it SIGTERM when the *thread* that started it ends, even by kill -9.
    limits: Sequence[tuple[int, int]] = ()  # pairs of `resource.RLIMIT_…` and its limit; applied only with `tied`


def launch(program: Program, stdin: int, stdout: int | None, stderr: int | None) -> int:
    """Start a program as the leader of a new session, and return its pid. The caller has to wait for it.

    The session keeps a terminal's Ctrl-C away from it. Raises `CommandFailed` if it cannot be started.
    """
    path = _resolve(program)
    argv = [path, *program.argv[1:]]
    uid, gid, groups = _identity(program.user)
    try:
        process = subprocess.Popen(
            argv,
            env=dict(program.env),
            cwd=program.cwd,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            user=uid,
            group=gid,
            extra_groups=groups,
            pass_fds=program.pass_fds,
            start_new_session=True,
            # This is our only step between fork and exec. It runs after the change of user, which would undo it.
            # It only makes system calls through functions that are already resolved, so it needs no lock that
            # another thread may have held.
            preexec_fn=partial(_tie, os.getpid(), program.limits) if program.tied else None,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise CommandFailed(f"{program.argv[0]} cannot be started: {error}") from error
    # Make Popen believe that it has ended. Otherwise Popen could collect its exit status before the caller does.
    process.returncode = 0
    return process.pid


def _tie(parent: int, limits: Sequence[tuple[int, int]]) -> None:
    """Ask for SIGTERM when the parent ends, and set the resource limits. This runs in the child, before exec."""
    prctl.tie_to(parent)
    for kind, limit in limits:
        resource.setrlimit(kind, (limit, limit))


def _resolve(program: Program) -> str:
    """Return the program's absolute path, as found on the PATH of its own environment."""
    path = shutil.which(program.argv[0], path=program.env.get("PATH", os.defpath))
    if path is None:
        raise CommandFailed(
            f"{program.argv[0]} does not exist or is not executable; is RabbitMQ installed, and is it in PATH?"
        )
    return str(Path(path).absolute())


def _identity(user: str | int | None) -> tuple[int | None, int | None, list[int] | None]:
    """Return the user id, group id and supplementary groups to run with. All are None if the user does not change."""
    if user is None or os.geteuid() != 0:
        return None, None, None
    if isinstance(user, int):
        return user, user, []
    try:
        entry = pwd.getpwnam(user)
    except KeyError:
        raise CommandFailed(f"there is no user {user} on this machine; create it") from None
    return entry.pw_uid, entry.pw_gid, os.getgrouplist(user, entry.pw_gid)
