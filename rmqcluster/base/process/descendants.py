"""All that a process has started, however deep: what it uses, and its end.

`but` names descendants that are left out, while those that they have started are not.
"""

import os
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from signal import SIGKILL, SIGSTOP, Signals

from rmqcluster.base.process.procfs import read_file

_STATE, _PARENT, _FLAGS, _TICKS, _SIZES = 0, 1, 6, slice(11, 15), slice(20, 22)  # of proc(5) stat, after the name
_FORKED_ONLY = 0x40  # PF_FORKNOEXEC
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
END_SECONDS = 10.0
POLL_SECONDS = 0.01


@dataclass(frozen=True, slots=True)
class Usage:
    """What some processes use together now."""

    processes: int
    holders: tuple[int, ...]  # one process for each address space
    cpu_seconds: float


def usage_below(pid: int, but: int | Collection[int] = 0, since: int = 0) -> Usage:
    """Of all descendants of this process; the processor time also of those that they have waited for.

    Ids below `since` are skipped. That is much faster, and misses processes only after the ids have wrapped around.
    """
    rows = _below(pid, but, since)
    living = {one: row for one, row in rows.items() if row[_STATE] not in b"ZX"}
    holders = tuple(one for one, row in living.items() if not _borrows_memory(row, living.get(int(row[_PARENT]))))
    ticks = sum(int(one) for row in rows.values() for one in row[_TICKS])
    return Usage(len(living), holders, ticks / _TICKS_PER_SECOND)


def collect_orphans(but: int) -> None:
    """Those children of this process that have ended, until this one has."""
    while (found := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and found.si_pid != but:
        os.waitpid(found.si_pid, 0)


def signal_below(pid: int, number: Signals, but: int | Collection[int] = 0) -> None:
    """For SIGKILL they are stopped first, so that none can start another while the rest is being killed."""
    for step in (SIGSTOP, SIGKILL) if number == SIGKILL else (number,):
        for one in _below(pid, but):
            with suppress(ProcessLookupError):
                os.kill(one, step)


def end_below(pid: int, but: int | Collection[int] = 0) -> bool:
    """SIGKILL all descendants of this process, which must be the one that adopts their orphans.

    False if one of them is left, stuck in the kernel.
    """
    if pid == os.getpid() and not (has_children() and _below(pid, but)):
        return True
    from rmqcluster.base.retry import (
        Retry,
    )  # it loads `threading`, `logging` and `random`, which make every fork slower

    def left() -> dict[int, list[bytes]]:
        signal_below(pid, SIGKILL, but)
        if pid == os.getpid():
            _collect()
        return _below(pid, but)

    return not Retry(END_SECONDS, POLL_SECONDS).until_gone(left)


def _borrows_memory(row: list[bytes], parent: list[bytes] | None) -> bool:
    """Between vfork and exec a child shows all the memory of its parent as its own."""
    return parent is not None and bool(int(row[_FLAGS]) & _FORKED_ONLY) and row[_SIZES] == parent[_SIZES]


def has_children() -> bool:
    """Much faster than a scan of all processes."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _collect() -> None:
    """The children of this process that have ended."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _below(top: int, but: int | Collection[int] = 0, since: int = 0) -> dict[int, list[bytes]]:
    """Process id -> its fields in /proc."""
    spared = {but} - {0} if isinstance(but, int) else but
    rows: dict[int, list[bytes]] = {}
    children: defaultdict[int, list[int]] = defaultdict(list)
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):  # noqa: PTH208 - paths are slow
        if pid >= since and pid not in spared and (fields := read_file(pid, "stat").rpartition(b")")[2].split()):
            rows[pid] = fields
            children[int(fields[_PARENT])].append(pid)
    found, waiting = {}, [child for parent in (top, *spared) for child in children[parent]]
    while waiting:
        one = waiting.pop()
        found[one] = rows[one]
        waiting += children[one]
    return found
