"""Tasks that are executables: finds the file, tells how its process ended, and explains why a script cannot start."""

import codecs
import os
import stat
from pathlib import Path

from rmqcluster.base.process.descendants import collect_orphans, end_below
from rmqcluster.base.process.memory import resident
from rmqcluster.base.text import printable
from rmqcluster.tasks.worker.refusals import NotAllowed, NotHere
from rmqcluster.tasks.worker.watch import Ending

HEAD_BYTES = 256  # as much of a script's first line as the kernel reads
NOT_STARTED = (2, 126, 127)  # exit codes of an interpreter that was given a wrong option, and of `env`


def find(directory: Path, name: str) -> Path:
    """Return the path of the executable with this name.

    Raises NotHere if it is missing, and NotAllowed unless it is a plain executable file, without setuid or setgid,
    directly in the directory.
    """
    path = directory / name
    if not name or Path(name).name != name or name.startswith("."):
        raise NotAllowed("its name is no file's name")
    try:
        status = path.lstat()
    except OSError as error:
        raise NotHere(f"this worker has no executable {name} ({error.strerror})") from None
    if not stat.S_ISREG(status.st_mode):
        raise NotAllowed(f"{name} is no plain file")
    if status.st_mode & (stat.S_ISUID | stat.S_ISGID):
        raise NotAllowed(f"{name} runs as another user")
    if not status.st_mode & 0o111:
        raise NotAllowed(f"{name} is not executable")
    return path


class Executable:
    """A running executable, which is a child of this process. Implements `watch.Running`.

    `warm` is the pid of the slot's warm process, or 0. That process is no part of the task, and is not killed with it.
    """

    rollup: int | None = None
    spent_seconds = 0.0

    def __init__(self, pid: int, warm: int) -> None:
        self._pid = pid
        self.since = pid
        self.warm = warm

    def ending(self) -> Ending | None:
        """Return how the executable has ended, after killing what it left behind. Return None while it runs."""
        collect_orphans(but=self._pid)
        pid, status, usage = os.wait4(self._pid, os.WNOHANG)
        if not pid:
            return None
        end_below(os.getpid(), self.warm)
        # Until its exec, the child was a copy of this process. So a peak of that size says nothing about the
        # program.
        own_size = resident(os.getpid())
        peak = usage.ru_maxrss * 1024
        peak = peak if peak > own_size.used_bytes + own_size.file_bytes else 0
        faults = usage.ru_minflt + usage.ru_majflt
        return Ending(os.waitstatus_to_exitcode(status), usage.ru_utime + usage.ru_stime, peak, faults)


def wrong_line_endings(path: Path) -> str:
    """Return a message if the `#!` line has a carriage return, or else "".

    Some interpreters run such a script all the same.
    """
    line = _first_line(path)
    if line.startswith(b"#!") and b"\r" in line:
        return f"{path.name} has Windows line endings (CRLF); save it with LF line endings"
    return ""


def why_not_started(path: Path) -> str:
    """Return what is wrong with the first line of a script that did not start, or "".

    The kernel itself says only "No such file" or "Exec format error".
    """
    line = _first_line(path)
    if line.startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return f"{path.name} begins with a byte order mark (BOM); save it as UTF-8 without one, with LF line endings"
    if not line.startswith(b"#!"):
        return f"{path.name} does not begin with a line like #!/bin/sh; add one" if line and b"\0" not in line else ""
    if problem := wrong_line_endings(path):
        return problem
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
