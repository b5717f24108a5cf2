"""Runs a program to its end, and returns its result.

A supervisor must use `Children.run` instead, because it collects the exit status of all its children in one place.
"""

import os
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from select import select
from signal import SIGKILL

# Values for the argument `stderr` of `run`.
MERGED = subprocess.STDOUT
DISCARDED = subprocess.DEVNULL


@dataclass(frozen=True, slots=True)
class Completed:
    """The result of a program. `code` is its exit code, or minus the number of the signal that ended it."""

    code: int
    stdout: bytes = b""
    stderr: bytes = b""
    timed_out: bool = False
    dropped_bytes: int = 0  # how much of the end of `stdout` is missing, because it was past a limit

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
    """Run a program with `text` as its input, and return its result. Raises OSError if it cannot be started.

    After `seconds` it is killed. Its output is then dropped, and `err` only says that it timed out.
    """
    try:
        process = subprocess.run(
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
    return Completed(process.returncode, process.stdout, process.stderr or b"")


def follow(
    argv: Sequence[str],
    silence_seconds: float,
    say: Callable[[str], object],
    *,
    env: Mapping[str, str],
    cwd: Path | None = None,
    content: bytes = b"",
) -> Completed:
    """Run a program with `content` as its input, and pass each line of its stderr to `say` as it arrives.

    Returns its result. The program is killed if it writes nothing to stderr for `silence_seconds`. Its stdout is then
    kept, and `err` only says that it was silent. Raises OSError if it cannot be started.
    """
    with tempfile.TemporaryFile() as input_file, tempfile.TemporaryFile() as output_file:
        input_file.write(content)
        input_file.seek(0)
        with subprocess.Popen(
            argv, env=env, cwd=cwd, stdin=input_file, stdout=output_file, stderr=subprocess.PIPE
        ) as program:
            assert program.stderr is not None
            error_output = b""
            reported_bytes = 0
            try:
                while is_readable := bool(select([program.stderr], [], [], silence_seconds)[0]):
                    chunk = os.read(program.stderr.fileno(), 65536)
                    if not chunk:
                        break
                    error_output += chunk
                    end_of_lines = error_output.rfind(b"\n") + 1
                    lines = error_output[reported_bytes:end_of_lines]
                    reported_bytes = end_of_lines
                    for line in lines.decode("utf-8", "replace").splitlines():
                        say(line)
                with suppress(subprocess.TimeoutExpired):
                    program.wait(silence_seconds if is_readable else 0)
            finally:
                if timed_out := program.poll() is None:
                    program.kill()
        output_file.seek(0)
        timeout_message = f"it was silent for {silence_seconds:g} s".encode()
        return Completed(
            program.returncode, output_file.read(), timeout_message if timed_out else error_output, timed_out
        )


def attach(argv: Sequence[str], env: Mapping[str, str]) -> int:
    """Run a program on this process's own input and output, without a time limit, and return its exit code."""
    return subprocess.run(argv, env=env, check=False).returncode
