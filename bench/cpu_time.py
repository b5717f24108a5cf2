"""Reads from /proc how much processor time processes have used."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from rmqcluster.base.process import procfs


def cpu_seconds(pids: Iterable[int]) -> float:
    """Add up the user and system time of these processes and of the children that they have waited for."""
    return sum(int(ticks) for pid in pids for ticks in _stat_fields(pid)[11:15]) / os.sysconf("SC_CLK_TCK")


def with_descendants(roots: Iterable[int]) -> set[int]:
    parents = {process.pid: int(fields[1]) for process in procfs.everyone() if (fields := _stat_fields(process.pid))}
    family = set(roots)
    while children := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= children
    return family


def _stat_fields(pid: int) -> list[str]:
    """Return the fields of /proc/PID/stat that follow the command's name, or none if the process has ended."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return []
