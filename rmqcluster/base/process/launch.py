"""Starts one program: found on PATH, in its own session, as another user, ended when its parent ends."""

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
    """What to start. `env` is the whole environment: nothing is inherited, so no secret leaks."""

    argv: Sequence[str]
    env: Mapping[str, str]
    cwd: Path | None = None
    user: str | int | None = None  # name or id; drop privileges to this user; ignored unless we are root
    pass_fds: Sequence[int] = ()
    tied: bool = True  # SIGTERM when the *thread* that starts it ends (the kernel's rule), kill -9 included
    limits: Sequence[tuple[int, int]] = ()  # resource.RLIMIT_… and the most of it; only with `tied`


def launch(program: Program, stdin: int, stdout: int | None, stderr: int | None) -> int:
    """Start it as leader of a new session and return its pid; waiting for it is up to the caller.

    Its own session keeps a terminal's Ctrl-C away from it. Raises `CommandFailed` when it cannot start.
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
            # The only step between fork and exec: after the change of user, which would undo it. It is made of
            # single system calls through already resolved functions, so no lock of another thread matters.
            preexec_fn=partial(_tie, os.getpid(), program.limits) if program.tied else None,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise CommandFailed(f"{program.argv[0]} cannot be started: {error}") from error
    # Popen would wait for it at times of its own choice and take the status from the reaper.
    process.returncode = 0
    return process.pid


def _tie(parent: int, limits: Sequence[tuple[int, int]]) -> None:
    prctl.tie_to(parent)
    for kind, most in limits:
        resource.setrlimit(kind, (most, most))


def _resolve(program: Program) -> str:
    path = shutil.which(program.argv[0], path=program.env.get("PATH", os.defpath))
    if path is None:
        raise CommandFailed(
            f"{program.argv[0]} does not exist or is not executable; is RabbitMQ installed, and is it in PATH?"
        )
    return str(Path(path).absolute())


def _identity(user: str | int | None) -> tuple[int | None, int | None, list[int] | None]:
    if user is None or os.geteuid() != 0:
        return None, None, None
    if isinstance(user, int):
        return user, user, []
    try:
        entry = pwd.getpwnam(user)
    except KeyError:
        raise CommandFailed(f"there is no user {user} on this machine; create it") from None
    return entry.pw_uid, entry.pw_gid, os.getgrouplist(user, entry.pw_gid)
