"""A task that is an executable: which files may be one, and its process."""

import os
import stat
from pathlib import Path

from rmqcluster.process.descendants import collect_orphans, end_below
from rmqcluster.process.memory import resident
from rmqcluster.worker.refusals import NotAllowed, NotHere
from rmqcluster.worker.watch import Ending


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
