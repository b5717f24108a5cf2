"""A command on a terminal of its own."""

import fcntl
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from pathlib import Path
from types import TracebackType

from tests.support.common import PATIENCE_SECONDS

ROOT = Path(__file__).parents[2]
CODES = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Terminal:
    """Runs `python …`; what it wrote is in `text`. Ended with the block."""

    def __init__(
        self, *arguments: str, columns: int = 160, sigint: signal.Handlers = signal.SIG_DFL, **variables: str
    ) -> None:
        self.text = ""
        self._ours, self._theirs = pty.openpty()
        self.size(columns)
        self.before = termios.tcgetattr(self._theirs)
        environment = {**os.environ, "TERM": "xterm-256color", "PYTHONPATH": str(ROOT), **variables}
        self.process = subprocess.Popen(
            [sys.executable, *arguments],
            env={name: value for name, value in environment.items() if value},
            stdin=self._theirs,
            stdout=self._theirs,
            stderr=self._theirs,
            start_new_session=True,
            preexec_fn=lambda: (signal.signal(signal.SIGINT, sigint), fcntl.ioctl(0, termios.TIOCSCTTY, 0)),
        )

    def __enter__(self) -> "Terminal":
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.process.kill()
        self.process.wait(PATIENCE_SECONDS)
        os.close(self._ours)
        os.close(self._theirs)

    @property
    def plain(self) -> str:
        """Without the codes that colour it."""
        return CODES.sub("", self.text).replace("\r\n", "\n")

    @property
    def is_restored(self) -> bool:
        """The shell's own screen with its cursor, and keys that do what they did."""
        pairs = (("\x1b[?1049h", "\x1b[?1049l"), ("\x1b[?25l", "\x1b[?25h"))
        is_shown = all(self.text.rfind(begin) <= self.text.rfind(end) for begin, end in pairs)
        return is_shown and termios.tcgetattr(self._theirs) == self.before

    def size(self, columns: int, rows: int = 50) -> None:
        fcntl.ioctl(self._ours, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def type(self, keys: str) -> None:
        os.write(self._ours, keys.encode())

    def until(self, words: str) -> None:
        """Read on until it has written these."""
        ends_at, seen = time.monotonic() + PATIENCE_SECONDS, len(self.text)
        while words not in CODES.sub("", self.text[seen:]):
            assert time.monotonic() < ends_at, f"{words!r} is not in {self.text!r}"
            self._read()

    def end(self) -> int:
        """Read the rest; its exit code, or minus the signal."""
        ends_at = time.monotonic() + PATIENCE_SECONDS
        while self.process.poll() is None:
            assert time.monotonic() < ends_at, f"it did not end: {self.text!r}"
            self._read()
        self._read()
        return self.process.returncode

    def _read(self) -> None:
        while select.select([self._ours], [], [], 0.05)[0]:
            self.text += os.read(self._ours, 65536).decode("utf-8", "replace")
