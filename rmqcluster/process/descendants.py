"""All that a process has started, however deep: what it uses, and its end."""

import os
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from signal import SIGKILL, SIGSTOP, Signals

from rmqcluster.retry import Retry

_PROC = Path("/proc")
_STATE, _PARENT, _TICKS, _RESIDENT = 0, 1, slice(11, 15), 21  # fields of proc(5) stat after the command's name
_TICKS_PER_SECOND, _PAGE_BYTES = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE")
END_SECONDS = 10.0
POLL_SECONDS = 0.01


@dataclass(frozen=True, slots=True)
class Usage:
    """What some processes use together now."""

    processes: int
    memory_bytes: int
    cpu_seconds: float


def usage_below(pid: int) -> Usage:
    """Of all descendants of this process; the processor time also of those that they have waited for."""
    rows = _below(pid).values()
    living = [row for row in rows if row[_STATE] not in "ZX"]
    ticks = sum(int(one) for row in rows for one in row[_TICKS])
    memory = sum(int(row[_RESIDENT]) for row in living)
    return Usage(len(living), memory * _PAGE_BYTES, ticks / _TICKS_PER_SECOND)


def collect_orphans(but: int) -> None:
    """Those children of this process that have ended, except this one."""
    for pid, row in _below(os.getpid()).items():
        if row[_STATE] == "Z" and pid != but and int(row[_PARENT]) == os.getpid():
            with suppress(ChildProcessError):
                os.waitpid(pid, os.WNOHANG)


def end_below(pid: int) -> bool:
    """SIGKILL all descendants of this process, which must be the one that adopts their orphans.

    They are stopped first, so that none can start another while the rest is being killed. False if one of them is left,
    stuck in the kernel.
    """

    if pid == os.getpid() and not _has_children():
        return True

    def left() -> dict[int, list[str]]:
        for number in (SIGSTOP, SIGKILL):
            for one in _below(pid):
                _signal(one, number)
        if pid == os.getpid():
            _collect()
        return _below(pid)

    return not Retry(END_SECONDS, POLL_SECONDS).until_gone(left)


def _signal(pid: int, number: Signals) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def _has_children() -> bool:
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


def _below(top: int) -> dict[int, list[str]]:
    """Process id -> its fields in /proc."""
    rows: dict[int, list[str]] = {}
    children: defaultdict[int, list[int]] = defaultdict(list)
    for entry in _PROC.iterdir():
        if entry.name.isdigit():
            with suppress(OSError):  # it has ended
                fields = (entry / "stat").read_text("utf-8", "replace").rpartition(")")[2].split()
                rows[int(entry.name)] = fields
                children[int(fields[_PARENT])].append(int(entry.name))
    found, waiting = {}, list(children[top])
    while waiting:
        one = waiting.pop()
        found[one] = rows[one]
        waiting += children[one]
    return found
