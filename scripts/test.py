"""Runs the tests in three processes, since the simulation only computes and the others mostly wait.

The first failure of a part ends the others. Tests marked `slow` are left to `make test-slow`.
"""

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from typing import IO

PYTEST = [sys.executable, "-m", "pytest", "-m", "not slow"]
IN_BACKGROUND = ("tests/sim", "tests/integration")  # their output is shown when they have ended
CLEAN_UP_SECONDS = 120.0


def main() -> int:
    with ExitStack() as stack:
        parts = [_start(stack, [f"--ignore={path}" for path in IN_BACKGROUND], None)]
        for path in IN_BACKGROUND:
            output = stack.enter_context(tempfile.TemporaryFile())
            stack.callback(_show, output)
            parts.append(_start(stack, [path], output))
        try:
            return _first_failure(parts)
        except KeyboardInterrupt:  # the terminal has interrupted them too; a second signal would end their clean-up
            for part in parts:
                _await_clean_up(part)
            return 128 + signal.SIGINT


def _first_failure(parts: "list[subprocess.Popen[bytes]]") -> int:
    """Its exit code, or 0 when all have passed."""
    running = {part.pid: part for part in parts}
    while running:
        ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)  # each test has a time limit
        assert ended is not None
        if code := running.pop(ended.si_pid).wait():
            return code
    return 0


def _start(stack: ExitStack, arguments: list[str], output: IO[bytes] | None) -> "subprocess.Popen[bytes]":
    part = subprocess.Popen(
        [*PYTEST, *arguments],
        stdout=output,
        stderr=subprocess.STDOUT,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a shell's `&` leaves it ignored
    )
    stack.callback(_end, part)
    return part


def _show(output: IO[bytes]) -> None:
    output.seek(0)
    sys.stdout.write(output.read().decode(errors="replace"))


def _end(part: "subprocess.Popen[bytes]") -> None:
    """As by Ctrl-C, so that its tests end what they began."""
    part.send_signal(signal.SIGINT)
    _await_clean_up(part)


def _await_clean_up(part: "subprocess.Popen[bytes]") -> None:
    try:
        part.wait(CLEAN_UP_SECONDS)
    except subprocess.TimeoutExpired:
        part.kill()
        part.wait()


if __name__ == "__main__":
    sys.exit(main())
