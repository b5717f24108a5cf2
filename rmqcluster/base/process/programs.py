"""Runs a program to its end. A supervisor reaps all its children, so it uses `Children.run` instead."""

import os
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from select import select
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


def follow(
    argv: Sequence[str],
    silence_seconds: float,
    say: Callable[[str], object],
    *,
    env: Mapping[str, str],
    cwd: Path | None = None,
    content: bytes = b"",
) -> Completed:
    """As `run`, with `content` as its input. `say` gets each line of its error output at once.

    It is killed when it has written none for so long. Raises OSError.
    """
    with tempfile.TemporaryFile() as given, tempfile.TemporaryFile() as out:
        given.write(content)
        given.seek(0)
        with subprocess.Popen(argv, env=env, cwd=cwd, stdin=given, stdout=out, stderr=subprocess.PIPE) as program:
            assert program.stderr is not None
            err, told = b"", 0
            try:
                while (is_heard := bool(select([program.stderr], [], [], silence_seconds)[0])) and (
                    part := os.read(program.stderr.fileno(), 65536)
                ):
                    err += part
                    lines, told = err[told : err.rfind(b"\n") + 1], err.rfind(b"\n") + 1
                    for line in lines.decode("utf-8", "replace").splitlines():
                        say(line)
                with suppress(subprocess.TimeoutExpired):
                    program.wait(silence_seconds if is_heard else 0)
            finally:
                if timed_out := program.poll() is None:
                    program.kill()
        out.seek(0)
        silent = f"it was silent for {silence_seconds:g} s".encode()
        return Completed(program.returncode, out.read(), silent if timed_out else err, timed_out)


def attach(argv: Sequence[str], env: Mapping[str, str]) -> int:
    """With this process's own input and output, for as long as the operator lets it run. Returns its exit code."""
    return subprocess.run(argv, env=env, check=False).returncode
