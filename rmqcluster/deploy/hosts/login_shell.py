"""Makes a command over ssh independent of the user's login shell, which parses the command and may print before it.

As a program, this file runs its arguments, and passes on what they print after `MARK`. It imports only the standard
library, so that it starts quickly.
"""

import base64
import os
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import IO

MARK = "rmqcluster: the login is over"
NOISE_BYTES_MAX = 65536
CHUNK_BYTES = 1024 * 1024
_STDOUT = 1
_STDERR = 2


def remote_command(command: Sequence[str], *, is_marked: bool) -> str:
    """Return a line that makes any login shell run `command`. If `is_marked`, both outputs begin with `MARK`."""
    marks = f"echo {MARK}; echo {MARK} >&2; " if is_marked else ""
    # fish and csh treat backslashes, newlines and exclamation marks specially, even between single quotes.
    encoded = base64.b64encode(os.fsencode(f"{marks}exec {shlex.join(command)}")).decode()
    return f"""exec /bin/sh -c 'eval "$(echo {encoded} | command -p base64 -d)"'"""


def without_noise(ssh: Sequence[str]) -> list[str]:
    """Return a command line that runs `ssh` with a marked command, and prints only what that command prints."""
    return [sys.executable, "-I", "-S", __file__, *ssh]


def _pass_on(source: IO[bytes], target: int) -> None:
    """Copy what follows the mark. Without a mark the command has not run, so the end of the output is the reason."""
    noise = b""
    while chunk := os.read(source.fileno(), CHUNK_BYTES):
        noise, mark, output = (noise[-NOISE_BYTES_MAX:] + chunk).partition(f"{MARK}\n".encode())
        if mark:
            _write(target, output)
            while chunk := os.read(source.fileno(), CHUNK_BYTES):
                _write(target, chunk)
            return
    _write(_STDERR, noise)


def _write(target: int, content: bytes) -> None:
    while content:
        content = content[os.write(target, content) :]


def main(ssh: Sequence[str]) -> int:
    for number in (signal.SIGINT, signal.SIGPIPE):  # end silently, as ssh does
        signal.signal(number, signal.SIG_DFL)
    with subprocess.Popen(ssh, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        os.close(0)  # whoever feeds the command has to notice when ssh stops reading
        errors = threading.Thread(target=_pass_on, args=(process.stderr, _STDERR))
        errors.start()
        _pass_on(process.stdout, _STDOUT)
        errors.join()
    return process.returncode if process.returncode >= 0 else 255


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
