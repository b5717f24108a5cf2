"""A task that is an executable: which files may be one, why a script does not start, and its process."""

import codecs
import os
import stat
from pathlib import Path

from rmqcluster.base.process.descendants import collect_orphans, end_below
from rmqcluster.base.process.memory import resident
from rmqcluster.base.text import printable
from rmqcluster.tasks.worker.refusals import NotAllowed, NotHere
from rmqcluster.tasks.worker.watch import Ending

HEAD_BYTES = 256  # the kernel reads no more of the first line
NOT_STARTED = (2, 126, 127)  # exit codes of an interpreter that was given a wrong option, and of `env`


def find(directory: Path, name: str) -> Path:
    """The executable of that name. Raises NotAllowed for whatever is not a plain file right in the directory."""
    path = directory / name
    if not name or Path(name).name != name or name.startswith("."):
        raise NotAllowed("its name is no file's name")
    try:
        found = path.lstat()
    except OSError as error:
        raise NotHere(f"this worker has no executable {name} ({error.strerror})") from None
    if not stat.S_ISREG(found.st_mode):
        raise NotAllowed(f"{name} is no plain file")
    if found.st_mode & (stat.S_ISUID | stat.S_ISGID):
        raise NotAllowed(f"{name} runs as another user")
    if not found.st_mode & 0o111:
        raise NotAllowed(f"{name} is not executable")
    return path


class Executable:
    """A child of this process, as `watch.Running`."""

    rollup: int | None = None
    spent_seconds = 0.0

    def __init__(self, pid: int, warm: int) -> None:
        self._pid, self.since, self.warm = pid, pid, warm

    def ending(self) -> Ending | None:
        collect_orphans(but=self._pid)
        pid, status, used = os.wait4(self._pid, os.WNOHANG)
        if not pid:
            return None
        end_below(os.getpid(), self.warm)
        # Until its exec it was a copy of this process, so a peak of that size says nothing about the program.
        copied, peak = resident(os.getpid()), used.ru_maxrss * 1024
        peak = peak if peak > copied.used_bytes + copied.file_bytes else 0
        faults = used.ru_minflt + used.ru_majflt
        return Ending(os.waitstatus_to_exitcode(status), used.ru_utime + used.ru_stime, peak, faults)


def wrong_line_endings(path: Path) -> str:
    """Words for a carriage return in the `#!` line, else "". Some interpreters run such a script all the same."""
    line = _first_line(path)
    if line.startswith(b"#!") and b"\r" in line:
        return f"{path.name} has Windows line endings (CRLF); save it with LF line endings"
    return ""


def why_not_started(path: Path) -> str:
    """What is wrong with its first line, or "". The kernel only says "No such file" or "Exec format error"."""
    line = _first_line(path)
    if line.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return f"{path.name} begins with a byte order mark (BOM); save it as UTF-8 without one, with LF line endings"
    if not line.startswith(b"#!"):
        return f"{path.name} does not begin with a line like #!/bin/sh; add one" if line and b"\0" not in line else ""
    if words := wrong_line_endings(path):
        return words
    interpreter = next(iter(line[2:].decode("utf-8", "replace").split()), "/")
    try:
        Path(interpreter).stat()
    except (OSError, ValueError):
        return f"{path.name} needs {printable(interpreter)}, which this worker lacks; add it to the workers' image"
    return ""


def _first_line(path: Path) -> bytes:
    try:
        with path.open("rb") as stream:
            return stream.readline(HEAD_BYTES)
    except OSError:
        return b""
