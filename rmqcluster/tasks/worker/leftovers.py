"""What the runs so far have left in a child of the warm process, and whether it can take another one."""

import ctypes
import fcntl
import os
import resource
import select
import signal
import struct
import sys
import time
from contextlib import suppress

from rmqcluster.base.process.descendants import has_children
from rmqcluster.base.process.memory import PAGE_BYTES, forget_peak, private_bytes
from rmqcluster.tasks.protocol.lifecycle import loop_in_use

# Processor microseconds since the fork, the run's peak in KiB, faults since the fork, pages that it may still hold.
FIGURES = struct.Struct("4I")
HELD_SHARE = 0.25  # of the memory limit
KEPT_DESCRIPTORS = 100  # beyond that they are leaked, and a later task would run out of them
LINKS_OF_ONE_THREAD = 3  # of /proc/self/task
POOLS = "concurrent.futures.thread"
SETTLE_SECONDS, SETTLE_POLL_SECONDS = 0.1, 0.0002
_FLUSH = ctypes.CDLL(None).fflush


def flush() -> None:
    """Also what C code has printed, which would show in the next run's log."""
    sys.stdout.flush()
    sys.stderr.flush()
    _FLUSH(None)


class Leftovers:
    def __init__(self) -> None:
        self._streams = sys.stdout, sys.stderr
        self._descriptors_max = _next_descriptor() + KEPT_DESCRIPTORS
        self._before, self._held_bytes = resource.getrusage(resource.RUSAGE_SELF), 0

    def settle(self, cpu_seconds: float, memory_bytes: int) -> bytes:
        """After a run: its FIGURES, or nothing if this process is unfit for another one with these limits."""
        with suppress(OSError, ValueError, AttributeError, struct.error):  # the task may have closed its streams
            for timer in (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF):
                signal.setitimer(timer, 0)
            flush()
            used = resource.getrusage(resource.RUSAGE_SELF)
            seconds, most = used.ru_utime + used.ru_stime, resource.getrlimit(resource.RLIMIT_CPU)[0]
            has_time = seconds + cpu_seconds + 1 < most
            if (
                has_time
                and self._streams == (sys.stdout, sys.stderr)
                and _is_alone()
                and not ((loop := loop_in_use()) and loop.has_stray_tasks())
                and _next_descriptor() < self._descriptors_max
                and self._fits(used, memory_bytes)
            ):
                figures = FIGURES.pack(
                    int(seconds * 1e6), used.ru_maxrss, _faults(used), self._held_bytes // PAGE_BYTES
                )
                forget_peak()
                self._before = resource.getrusage(resource.RUSAGE_SELF)
                return figures
        return b""

    def _fits(self, used: resource.struct_rusage, memory_bytes: int) -> bool:
        """Counting pages takes long, so it waits until all that the runs have touched would be too much."""
        before, most = self._before, memory_bytes * HELD_SHARE
        self._held_bytes += max(
            (_faults(used) - _faults(before)) * PAGE_BYTES, (used.ru_maxrss - before.ru_maxrss) * 1024
        )
        if self._held_bytes > most and (counted := private_bytes(os.getpid())) is not None:
            self._held_bytes = counted
        return self._held_bytes <= most


def _is_alone() -> bool:
    """A process that has ended counts, too: it may have left orphans, and the kernel never forgets its peak."""
    threads = os.stat("/proc/self/task").st_nlink - LINKS_OF_ONE_THREAD  # noqa: PTH116 - paths are slow
    has_threads = threads != 0 and not _are_idle(threads)
    may_have_forked = signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN  # then no account is kept
    return not (
        has_threads or may_have_forked or has_children() or resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
    )


def _are_idle(threads: int) -> bool:
    """Do all belong to a ThreadPoolExecutor, and wait for work? asyncio resolves names in one, and Django queries.

    One that has just delivered a result needs a moment to get there.
    """
    if (pools := sys.modules.get(POOLS)) is None:
        return False
    ends_at = time.monotonic() + SETTLE_SECONDS
    while time.monotonic() < ends_at:
        queues = {thread.ident: queue for thread, queue in list(pools._threads_queues.items()) if thread.is_alive()}
        if len(queues) != threads:
            break
        places = {ident: frame.f_code for ident, frame in sys._current_frames().items()}
        if all(places.get(ident) is pools._worker.__code__ and queue.empty() for ident, queue in queues.items()):
            return True
        select.select([], [], [], SETTLE_POLL_SECONDS)
    return False


def _next_descriptor() -> int:
    """The lowest free one above those that each run opens and closes."""
    found = fcntl.fcntl(2, fcntl.F_DUPFD, 32)
    os.close(found)
    return found


def _faults(used: resource.struct_rusage) -> int:
    return used.ru_minflt + used.ru_majflt
