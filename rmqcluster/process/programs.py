"""Runs a program to its end. A supervisor reaps all its children, so it uses `Children.run` instead."""

import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL

MERGED, DISCARDED = subprocess.STDOUT, subprocess.DEVNULL  # for `stderr`


@dataclass(frozen=True, slots=True)
class Completed:
    """How a program ended. `code` is its exit code, or minus the signal that ended it."""

    code: int
    stdout: bytes = b""
    stderr: bytes = b""
    timed_out: bool = False

    @property
    def out(self) -> str:
        return self.stdout.decode("utf-8", "replace")

    @property
    def err(self) -> str:
        return self.stderr.decode("utf-8", "replace")


def run(
    argv: Sequence[str],
    seconds: float,
    *,
    env: Mapping[str, str] | None = None,
    cwd: Path | str | None = None,
    text: str = "",
    stderr: int = subprocess.PIPE,
    user: int | None = None,
    group: int | None = None,
    umask: int = -1,
) -> Completed:
    """`text` is its input. After `seconds` it is killed, and `err` says only that. Raises OSError."""
    try:
        done = subprocess.run(
            argv,
            env=env,
            cwd=cwd,
            input=text.encode("utf-8", "surrogateescape"),
            stdout=subprocess.PIPE,
            stderr=stderr,
            user=user,
            group=group,
            umask=umask,
            timeout=seconds,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Completed(-SIGKILL, stderr=f"it did not end within {seconds:g} s".encode(), timed_out=True)
    return Completed(done.returncode, done.stdout, done.stderr or b"")


def attach(argv: Sequence[str], env: Mapping[str, str]) -> int:
    """With this process's own input and output, for as long as the operator lets it run. Returns its exit code."""
    return subprocess.run(argv, env=env, check=False).returncode
