"""The first program that runs on a host: it receives this release if the host lacks it, and becomes its agent.

Its source is passed to `python3 -c`, with the release's directory as the argument. It uses only the standard library.
"""

import importlib.util
import io
import os
import runpy
import sys
import tempfile
import zipfile
from pathlib import Path
from typing import NoReturn

SEND_RELEASE = b"rmqcluster: send the release"
READY = b"rmqcluster: ready"
UNFIT = 78  # the exit code after a line that says what the host lacks
PYTHON_MIN = (3, 11)
PYTHON_WITH_TIMEOUTS = (3, 11, 3)  # before this version, redis-py imports async_timeout


def announce(line: bytes) -> None:
    """Write a line for the operator's side. The login shell may have left an unfinished line before it."""
    os.write(1, b"\n" + line + b"\n")


def receive(release: Path) -> None:
    """Unpack the archive on standard input. The directory `release` appears only once it is complete."""
    announce(SEND_RELEASE)
    size = int(sys.stdin.buffer.readline())
    with zipfile.ZipFile(io.BytesIO(sys.stdin.buffer.read(size))) as archive:
        release.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".", dir=release.parent) as scratch:
            unpacked = Path(scratch, "release")
            archive.extractall(unpacked)
            for path in unpacked.rglob("*"):
                descriptor = os.open(path, os.O_RDONLY)
                os.fsync(descriptor)
                os.close(descriptor)
            if not release.exists():  # another command may have been faster
                unpacked.rename(release)


def refuse(reason: str) -> NoReturn:
    os.write(2, f"\n{reason}\n".encode())
    sys.exit(UNFIT)


def main(release: Path) -> None:
    if sys.version_info < PYTHON_WITH_TIMEOUTS and importlib.util.find_spec("async_timeout") is None:
        refuse("its Python needs the module async_timeout. Install the package python3-async-timeout")
    os.umask(0o022)
    if not release.exists():
        try:
            receive(release)
        except OSError as error:
            refuse(f"rmqcluster cannot be copied to {release.parent}: {error.strerror}. It needs 50 MB there")
    sys.path.insert(0, str(release))
    runpy.run_module("rmqcluster.cli.hosts.agent", run_name="__main__")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
