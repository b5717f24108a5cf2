"""Checks whether a process that has run a function is clean enough to be reused for the next task.

This runs in that process, a fork of the slot's warm process, after each successful task. The process is not reused if
its tasks have left behind threads, child processes or asyncio tasks, or too many descriptors or too much memory. Nor
is it if they have replaced its standard streams, or if its rlimit leaves too little processor time for another run.
"""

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

# What a reusable process tells its slot after a run: the processor microseconds since the fork, the run's peak
# memory in KiB, the page faults since the fork, and the number of pages that it may still hold.
FIGURES = struct.Struct("4I")
HELD_SHARE = 0.25  # the share of the memory limit that a process may keep between two tasks
KEPT_DESCRIPTORS = 100  # More open descriptors than this count as a leak, from which a later task would run out.
LINKS_OF_ONE_THREAD = 3  # the link count of /proc/self/task in a process with a single thread
POOLS = "concurrent.futures.thread"
SETTLE_SECONDS = 0.1  # how long to wait for the threads of a pool to become idle
SETTLE_POLL_SECONDS = 0.0002
_FLUSH = ctypes.CDLL(None).fflush


def flush() -> None:
    """Flush standard output and error, and C's buffers too, whose content would show up in the next run's log."""
    sys.stdout.flush()
    sys.stderr.flush()
    _FLUSH(None)


class Leftovers:
    """Tracks what tasks leave behind in this process. Create it after the fork, before the first task."""

    def __init__(self) -> None:
        self._streams = sys.stdout, sys.stderr
        self._descriptors_max = _next_descriptor() + KEPT_DESCRIPTORS
        self._before = resource.getrusage(resource.RUSAGE_SELF)
        self._held_bytes = 0  # an upper estimate of the memory that earlier runs still hold

    def settle(self, cpu_seconds: float, memory_bytes: int) -> bytes:
        """Clean up after a run, and return its packed `FIGURES`.

        Return no bytes if this process is unfit for another run with these limits.
        """
        with suppress(OSError, ValueError, AttributeError, struct.error):  # The task may have closed its streams.
            for timer in (signal.ITIMER_REAL, signal.ITIMER_VIRTUAL, signal.ITIMER_PROF):
                signal.setitimer(timer, 0)
            flush()
            usage = resource.getrusage(resource.RUSAGE_SELF)
            spent_seconds = usage.ru_utime + usage.ru_stime
            cpu_limit = resource.getrlimit(resource.RLIMIT_CPU)[0]
            has_time = spent_seconds + cpu_seconds + 1 < cpu_limit
            if (
                has_time
                and self._streams == (sys.stdout, sys.stderr)
                and _is_alone()
                and not ((loop := loop_in_use()) and loop.has_stray_tasks())
                and _next_descriptor() < self._descriptors_max
                and self._fits(usage, memory_bytes)
            ):
                figures = FIGURES.pack(
                    int(spent_seconds * 1e6), usage.ru_maxrss, _faults(usage), self._held_bytes // PAGE_BYTES
                )
                forget_peak()
                self._before = resource.getrusage(resource.RUSAGE_SELF)
                return figures
        return b""

    def _fits(self, usage: resource.struct_rusage, memory_bytes: int) -> bool:
        """Tell whether the memory that this process still holds is small enough for it to be reused.

        Counting pages is slow, so it is put off until all the memory that the runs have touched would be too much.
        """
        before = self._before
        allowed_bytes = memory_bytes * HELD_SHARE
        self._held_bytes += max(
            (_faults(usage) - _faults(before)) * PAGE_BYTES, (usage.ru_maxrss - before.ru_maxrss) * 1024
        )
        if self._held_bytes > allowed_bytes and (counted_bytes := private_bytes(os.getpid())) is not None:
            self._held_bytes = counted_bytes
        return self._held_bytes <= allowed_bytes


def _is_alone() -> bool:
    """Tell whether this process has no other threads than idle ones of a pool, and has never had a child process.

    A child that has ended counts too: it may have left orphans, and the kernel never forgets its peak memory.
    """
    other_threads = os.stat("/proc/self/task").st_nlink - LINKS_OF_ONE_THREAD  # noqa: PTH116 - pathlib is slow
    has_threads = other_threads != 0 and not _are_idle(other_threads)
    # If SIGCHLD is ignored, the kernel keeps no record of children that have ended.
    may_have_forked = signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN
    return not (
        has_threads or may_have_forked or has_children() or resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
    )


def _are_idle(thread_count: int) -> bool:
    """Tell whether all of this many threads belong to a ThreadPoolExecutor and are waiting for work.

    Such threads are common: asyncio resolves names in them, and Django runs queries in them. A thread that has just
    delivered a result needs a moment to become idle, so this waits up to `SETTLE_SECONDS`.
    """
    if (pools := sys.modules.get(POOLS)) is None:
        return False
    ends_at = time.monotonic() + SETTLE_SECONDS
    while time.monotonic() < ends_at:
        queues = {thread.ident: queue for thread, queue in list(pools._threads_queues.items()) if thread.is_alive()}
        if len(queues) != thread_count:
            break
        executing = {ident: frame.f_code for ident, frame in sys._current_frames().items()}
        if all(executing.get(ident) is pools._worker.__code__ and queue.empty() for ident, queue in queues.items()):
            return True
        select.select([], [], [], SETTLE_POLL_SECONDS)
    return False


def _next_descriptor() -> int:
    """Return the lowest free descriptor from 32 on, which is above those that each run opens and closes."""
    descriptor = fcntl.fcntl(2, fcntl.F_DUPFD, 32)
    os.close(descriptor)
    return descriptor


def _faults(usage: resource.struct_rusage) -> int:
    return usage.ru_minflt + usage.ru_majflt
