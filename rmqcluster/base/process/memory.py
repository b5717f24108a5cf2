"""Measures the memory that a process really uses: the pages that it has touched, and that the kernel cannot drop.

Workers use this to enforce a task's memory limit. A *rollup* is an open descriptor of /proc/PID/smaps_rollup.

`share_heap` keeps the heap of a long-lived process with many threads small.
"""

import ctypes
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

_M_ARENA_MAX = -8  # the option of mallopt(3) that limits the number of arenas
_M_MMAP_THRESHOLD = -3
_LARGE_BYTES = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Resident:
    """A process's resident memory, in which pages that it shares with others count in full.

    This is cheap to read, and needs no permission.
    """

    used_bytes: int  # without mapped files
    file_bytes: int  # the pages of mapped files, such as its code


def resident(pid: int) -> Resident:
    """Return a process's resident memory. It is zero for a process that has ended."""
    sizes = _sizes(read_file(pid, "status"))
    file_bytes = sizes.get(b"RssFile", 0)
    return Resident(sizes.get(b"VmRSS", 0) - file_bytes, file_bytes)


def proportional_bytes(pid: int) -> int | None:
    """Return a process's memory without mapped files, counting a page that n processes share as 1/n.

    This is slow, because the kernel walks all pages. Returns None if we may not read it: without CAP_SYS_PTRACE, that
    applies to another user's process, and to one that is not dumpable.
    """
    sizes = _sizes(read_file(pid, "smaps_rollup"))
    return sizes[b"Pss"] - sizes.get(b"Pss_File", 0) if b"Pss" in sizes else None


def private_bytes(pid: int) -> int | None:
    """Return how much memory a process has written since its fork and still holds, including swap.

    This is as slow as `proportional_bytes`, and returns None in the same cases.
    """
    sizes = _sizes(read_file(pid, "smaps_rollup"))
    return sizes[b"Private_Dirty"] + sizes.get(b"Swap", 0) if b"Private_Dirty" in sizes else None


def forget_peak() -> None:
    """Reset the peak memory that the kernel records for this process to its present size. Raises OSError."""
    descriptor = os.open("/proc/self/clear_refs", os.O_WRONLY)
    try:
        os.write(descriptor, b"5")
    finally:
        os.close(descriptor)


@contextmanager
def own_rollup() -> Iterator[list[int]]:
    """Open this process's smaps_rollup, so that it can be sent to a process that may not open it itself.

    Yields a list with the descriptor, which is empty if the file cannot be opened.
    """
    rollups = []
    with suppress(OSError):
        rollups.append(os.open("/proc/self/smaps_rollup", os.O_RDONLY))
    try:
        yield rollups
    finally:
        for rollup in rollups:
            os.close(rollup)


def borrowed_bytes(rollup: int) -> int:
    """Return a fork's share of the memory that it still shares with its parent, which is part of `lent_bytes`."""
    with suppress(OSError, KeyError):
        sizes = _sizes(os.pread(rollup, 4096, 0))
        return max(0, sizes[b"Pss_Anon"] - sizes[b"Private_Dirty"])
    return 0


def lent_bytes(rollup: int) -> int:
    """Return how much of a process's own memory `proportional_bytes` counts towards its forks instead."""
    with suppress(OSError, KeyError):
        sizes = _sizes(os.pread(rollup, 4096, 0))
        return sizes[b"Anonymous"] - sizes[b"Pss_Anon"]
    return 0


@cache
def has_huge_pages() -> bool:
    """Tell whether transparent huge pages are always on, so that one page fault may bring in megabytes."""
    with suppress(OSError):
        return "[always]" in Path("/sys/kernel/mm/transparent_hugepage/enabled").read_text()
    return False


def _sizes(text: bytes) -> dict[bytes, int]:
    """Parse the lines `Name: N kB` of a file in /proc into bytes by name."""
    return {name: int(size) * 1024 for name, size in _SIZE.findall(text)}


def share_heap() -> None:
    """Make all threads that start later share one malloc arena of glibc, instead of each getting its own.

    The GIL lets only one of them run at a time anyway. With musl, which has no arenas, this does nothing.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)
        # By default this threshold rises, and the heap then keeps the memory of a large cluster's answers.
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BYTES)
