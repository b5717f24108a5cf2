"""Identifies processes through /proc: an id alone is reused, an id with its start time is not."""

import os
from dataclasses import dataclass
from pathlib import Path

_PROC = Path("/proc")
_STATE, _THREADS, _START_TICKS = (
    0,
    17,
    19,
)  # fields 3, 20 and 22 of proc(5) stat, counted from after the command's name


@dataclass(frozen=True, slots=True)
class ProcessId:
    """One process, unique within one boot and pid namespace."""

    pid: int
    start_ticks: int

    def is_alive(self) -> bool:
        """A zombie is not alive once its last thread has ended: then it holds no file."""
        return identify(self.pid) == self


def identify(pid: int) -> ProcessId | None:
    """The process that has this id now; None if there is none, or only a zombie."""
    try:
        text = (_PROC / str(pid) / "stat").read_text("utf-8", "replace")
    except (FileNotFoundError, ProcessLookupError):
        return None
    # The command's name may contain spaces and brackets; only the last bracket is reliable.
    fields = text.rpartition(")")[2].split()
    ended = fields[_STATE] in "ZX" and int(fields[_THREADS]) <= 1
    return None if ended else ProcessId(pid, int(fields[_START_TICKS]))


def myself() -> ProcessId:
    found = identify(os.getpid())
    assert found is not None, "/proc is not mounted for this process"
    return found


def pid_namespace() -> str:
    """The id of the pid namespace; process ids of another one mean nothing here."""
    return str((_PROC / "self/ns/pid").readlink())


def boot_id() -> str:
    return (_PROC / "sys/kernel/random/boot_id").read_text().strip()


def marked(marker: str) -> list[ProcessId]:
    """All processes whose environment holds an entry that begins with `marker`, except this one; oldest first."""
    wanted = marker.encode()
    return [
        process
        for process in everyone()
        if any(entry.startswith(wanted) for entry in read_file(process.pid, "environ").split(b"\0"))
    ]


def everyone() -> list[ProcessId]:
    """All processes but this one; oldest first."""
    pids = sorted(int(entry.name) for entry in _PROC.iterdir() if entry.name.isdigit())
    found = [process for pid in pids if pid != os.getpid() and (process := identify(pid)) is not None]
    return sorted(found, key=lambda process: (process.start_ticks, process.pid))


def read_file(pid: int, name: str) -> bytes:
    """A file of a process in /proc; empty when it is gone, or of another user."""
    try:
        with open(f"{_PROC}/{pid}/{name}", "rb", buffering=0) as file:  # noqa: PTH123 - twice as fast in a scan
            return file.read()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return b""
