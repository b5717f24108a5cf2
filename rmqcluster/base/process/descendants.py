"""Measures, signals and kills all descendants of a process, which it finds by scanning /proc.

Workers use this for the processes that a task starts. The argument `but` names descendants to leave out. Their own
descendants are still included.
"""

import os
from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from signal import SIGKILL, SIGSTOP, Signals

from rmqcluster.base.process.procfs import read_file

# Positions in /proc/PID/stat, counted from the field after the command's name; see proc(5).
_STATE = 0
_PARENT = 1
_FLAGS = 6
_TICKS = slice(11, 15)  # user and system time, of the process and of the children that it has waited for
_SIZES = slice(20, 22)  # virtual size and resident size

_FORKED_ONLY = 0x40  # PF_FORKNOEXEC: the process has forked, but has not called exec
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
END_SECONDS = 10.0
POLL_SECONDS = 0.01


@dataclass(frozen=True, slots=True)
class Usage:
    """What a group of processes uses at the moment."""

    processes: int
    holders: tuple[int, ...]  # the pids whose memory counts: one for each address space
    cpu_seconds: float


def usage_below(pid: int, but: int | Collection[int] = 0, since: int = 0) -> Usage:
    """Return the usage of all descendants of `pid`. Their CPU time includes the children that they have waited for.

    Pids below `since` are skipped. That is much faster, and misses processes only after pids have wrapped around.
    """
    rows = _descendant_stats(pid, but, since)
    living = {child: row for child, row in rows.items() if row[_STATE] not in b"ZX"}  # neither zombie nor dead
    holders = tuple(child for child, row in living.items() if not _borrows_memory(row, living.get(int(row[_PARENT]))))
    ticks = sum(int(field) for row in rows.values() for field in row[_TICKS])
    return Usage(len(living), holders, ticks / _TICKS_PER_SECOND)


def collect_orphans(but: int) -> None:
    """Collect this process's children that have ended, but leave the child `but` for the caller to collect.

    It stops when it meets that child, so others may be left too.
    """
    while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid != but:
        os.waitpid(ended.si_pid, 0)


def signal_below(pid: int, number: Signals, but: int | Collection[int] = 0) -> None:
    """Send a signal to all descendants of `pid`.

    Before a SIGKILL they are all stopped, so that none can start a new process while the others are being killed.
    """
    for next_signal in (SIGSTOP, SIGKILL) if number == SIGKILL else (number,):
        for descendant in _descendant_stats(pid, but):
            with suppress(ProcessLookupError):
                os.kill(descendant, next_signal)


def end_below(pid: int, but: int | Collection[int] = 0) -> bool:
    """Kill all descendants of `pid`, which must be the process that adopts their orphans.

    Returns False if one is still left after `END_SECONDS`, because it is stuck in the kernel.
    """
    if pid == os.getpid() and not (has_children() and _descendant_stats(pid, but)):
        return True
    # This is imported late because it loads `threading`, `logging` and `random`, which make every fork slower.
    from rmqcluster.base.retry import Retry

    def kill_and_list_survivors() -> dict[int, list[bytes]]:
        signal_below(pid, SIGKILL, but)
        if pid == os.getpid():
            _collect()
        return _descendant_stats(pid, but)

    return not Retry(END_SECONDS, POLL_SECONDS).until_gone(kill_and_list_survivors)


def _borrows_memory(row: list[bytes], parent: list[bytes] | None) -> bool:
    """Tell whether a process seems to be between vfork and exec, when it shows its parent's memory as its own."""
    return parent is not None and bool(int(row[_FLAGS]) & _FORKED_ONLY) and row[_SIZES] == parent[_SIZES]


def has_children() -> bool:
    """Tell whether this process has any child. This is much faster than a scan of all processes."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _collect() -> None:
    """Collect all children of this process that have ended."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _descendant_stats(top: int, but: int | Collection[int] = 0, since: int = 0) -> dict[int, list[bytes]]:
    """Return the fields of /proc/PID/stat for each descendant of `top`, by pid."""
    spared = {but} - {0} if isinstance(but, int) else but
    rows: dict[int, list[bytes]] = {}
    children: defaultdict[int, list[int]] = defaultdict(list)
    for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):  # noqa: PTH208 - paths are slow
        if pid >= since and pid not in spared and (fields := read_file(pid, "stat").rpartition(b")")[2].split()):
            rows[pid] = fields
            children[int(fields[_PARENT])].append(pid)
    descendants = {}
    waiting = [child for parent in (top, *spared) for child in children[parent]]
    while waiting:
        descendant = waiting.pop()
        descendants[descendant] = rows[descendant]
        waiting += children[descendant]
    return descendants
