"""The memory that a process really uses: pages that it has touched and that the kernel cannot drop."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from rmqcluster.base.process.procfs import read_file

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
_SIZE = re.compile(rb"\n(\w+):\s+(\d+) kB")


@dataclass(frozen=True, slots=True)
class Resident:
    """Pages that other processes share count in full. Cheap to read, and never hidden."""

    used_bytes: int
    file_bytes: int  # of mapped files, such as its code


def resident(pid: int) -> Resident:
    """Zero for a process that has ended."""
    found = _sizes(read_file(pid, "status"))
    files = found.get(b"RssFile", 0)
    return Resident(found.get(b"VmRSS", 0) - files, files)


def proportional_bytes(pid: int) -> int | None:
    """A page that n processes share counts as 1/n. The kernel walks all pages for this.

    None if it is hidden: without CAP_SYS_PTRACE, for a process of another user and for one that is not dumpable.
    """
    found = _sizes(read_file(pid, "smaps_rollup"))
    return found[b"Pss"] - found.get(b"Pss_File", 0) if b"Pss" in found else None


def private_bytes(pid: int) -> int | None:
    """What it has written since its fork, and still holds. As slow as `proportional_bytes`, and as often hidden."""
    found = _sizes(read_file(pid, "smaps_rollup"))
    return found[b"Private_Dirty"] + found.get(b"Swap", 0) if b"Private_Dirty" in found else None


def forget_peak() -> None:
    """The kernel's peak for this process starts again at its present size. Raises OSError."""
    descriptor = os.open("/proc/self/clear_refs", os.O_WRONLY)
    try:
        os.write(descriptor, b"5")
    finally:
        os.close(descriptor)


@contextmanager
def own_rollup() -> Iterator[list[int]]:
    """This process's open smaps_rollup if it has one, to send to a process that may not open it."""
    rollups = []
    with suppress(OSError):
        rollups.append(os.open("/proc/self/smaps_rollup", os.O_RDONLY))
    try:
        yield rollups
    finally:
        for rollup in rollups:
            os.close(rollup)


def borrowed_bytes(rollup: int) -> int:
    """A fork's part of the `lent_bytes` of its parent, by its open smaps_rollup."""
    with suppress(OSError, KeyError):
        sizes = _sizes(os.pread(rollup, 4096, 0))
        return max(0, sizes[b"Pss_Anon"] - sizes[b"Private_Dirty"])
    return 0


def lent_bytes(rollup: int) -> int:
    """How much of a process's memory counts towards its forks in `proportional_bytes`, by its open smaps_rollup."""
    with suppress(OSError, KeyError):
        found = _sizes(os.pread(rollup, 4096, 0))
        return found[b"Anonymous"] - found[b"Pss_Anon"]
    return 0


@cache
def has_huge_pages() -> bool:
    """May one page fault bring in megabytes, although the program has not asked for that?"""
    with suppress(OSError):
        return "[always]" in Path("/sys/kernel/mm/transparent_hugepage/enabled").read_text()
    return False


def _sizes(text: bytes) -> dict[bytes, int]:
    return {name: int(size) * 1024 for name, size in _SIZE.findall(text)}
