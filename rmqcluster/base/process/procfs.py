"""Identifies processes through /proc. A pid alone may be reused, but a pid together with its start time is unique."""

import os
import time
from dataclasses import dataclass
from pathlib import Path

_PROC = Path("/proc")
# Positions in /proc/PID/stat, counted from the field after the command's name. proc(5) calls them 3, 20 and 22.
_STATE = 0
_THREADS = 17
_START_TICKS = 19


@dataclass(frozen=True, slots=True)
class ProcessId:
    """The identity of a process, which is unique within one boot and one pid namespace."""

    pid: int
    start_ticks: int

    def is_alive(self) -> bool:
        """Tell whether the process still runs.

        A zombie counts as running until its last thread ends and releases its files.
        """
        return identify(self.pid) == self


def identify(pid: int) -> ProcessId | None:
    """Return the process that has this pid now, or None if there is none, or all its threads have ended."""
    try:
        text = (_PROC / str(pid) / "stat").read_text("utf-8", "replace")
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The command's name may contain spaces and brackets, so only the last bracket is a reliable delimiter.
    fields = text.rpartition(")")[2].split()
    ended = fields[_STATE] in "ZX" and int(fields[_THREADS]) <= 1
    return None if ended else ProcessId(pid, int(fields[_START_TICKS]))


def cpu_seconds(pid: int) -> float:
    """Return the processor time that all threads of a process have used, or 0 if that cannot be read."""
    try:
        return time.clock_gettime((~pid << 3) | 2)  # the clock's id, as clock_getcpuclockid(3) makes it
    except OSError:
        return 0.0


def disk_bytes(pid: int) -> int:
    """Return how many bytes a process has read from and written to storage, or 0 if that cannot be read."""
    counters = (line.partition(b":") for line in read_file(pid, "io").splitlines())
    return sum(int(count) for name, _, count in counters if name in (b"read_bytes", b"write_bytes"))


def myself() -> ProcessId:
    process = identify(os.getpid())
    assert process is not None, "/proc is not mounted for this process"
    return process


def pid_namespace() -> str:
    """Return the id of this process's pid namespace. Pids from another namespace mean nothing here."""
    return str((_PROC / "self/ns/pid").readlink())


def boot_id() -> str:
    return (_PROC / "sys/kernel/random/boot_id").read_text().strip()


def marked(marker: str) -> list[ProcessId]:
    """Return the other processes whose environment has an entry that begins with `marker`, oldest first.

    Those whose environment we may not read are not found.
    """
    prefix = marker.encode()
    return [
        process
        for process in everyone()
        if any(entry.startswith(prefix) for entry in read_file(process.pid, "environ").split(b"\0"))
    ]


def everyone() -> list[ProcessId]:
    """Return all processes that still have a thread, except this one, oldest first."""
    pids = sorted(int(entry.name) for entry in _PROC.iterdir() if entry.name.isdigit())
    processes = [process for pid in pids if pid != os.getpid() and (process := identify(pid)) is not None]
    return sorted(processes, key=lambda process: (process.start_ticks, process.pid))


def read_file(pid: int, name: str) -> bytes:
    """Return the content of /proc/PID/NAME. It is empty if the process is gone, or if we may not read the file."""
    try:
        with open(f"{_PROC}/{pid}/{name}", "rb", buffering=0) as file:  # noqa: PTH123 - twice as fast in a scan
            return file.read()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return b""
