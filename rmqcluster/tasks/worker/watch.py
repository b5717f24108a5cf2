"""Watch one run of an executable or a function, and end it when it exceeds a limit or the worker orders that.

This runs in a slot's process, and measures that process's descendants through /proc. Functions run in forks of the
slot's *warm process*, which has imported the application, and whose memory does not count against a task. Nor do
*parked* forks, which are stopped until their kind of task comes again. A *rollup* is an open descriptor of a process's
/proc/PID/smaps_rollup.
"""

import math
import os
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from signal import SIGCONT, SIGKILL, SIGTERM
from typing import Protocol

from rmqcluster.base.process.descendants import Usage, signal_below, usage_below
from rmqcluster.base.process.memory import (
    PAGE_BYTES,
    borrowed_bytes,
    has_huge_pages,
    lent_bytes,
    proportional_bytes,
    resident,
)
from rmqcluster.base.process.pipes import Pipes
from rmqcluster.tasks.protocol.lifecycle import overdue
from rmqcluster.tasks.protocol.messages import PAYLOAD_BYTES_MAX, Limits
from rmqcluster.tasks.worker.users import acting_as

MIB = 1024 * 1024
POLL_SECONDS, POLL_SECONDS_MIN = 0.25, 0.02  # the longest and the shortest pause between two measurements
GRACE_SECONDS = 0.7  # between SIGTERM and SIGKILL, so that a cancelled task ends within a second
CLEANUP_SECONDS = 3.0  # between a function's TimeLimitExceeded and SIGTERM
LOST_SECONDS = 15.0  # how long to wait for a run that is being killed
GROWTH_BYTES = 2048 * MIB  # per second: how fast a program is assumed to be able to allocate at any moment
WALK_SHARE = 0.02  # the share of the time that may be spent on counting shared pages
WALK_SHARE_MAX = 0.2  # the same for a run that is within its limit only because pages are shared
CODE_BYTES = 8 * MIB  # the mapped files that any program has, which are allowed on top of the limit
MAPPED_BYTES_MAX = 32 * MIB  # With more mapped files than this, the kernel's figure for the peak is ignored.
ORDERED = "ended by an order"
TOO_LONG = f"wrote more than {PAYLOAD_BYTES_MAX} bytes of output"


@dataclass(frozen=True, slots=True)
class Ending:
    """The exit code and resource usage of a run's first process, including the children that it has waited for."""

    code: int
    cpu_seconds: float
    peak_bytes: int  # of the largest process; includes mapped files, but not the memory inherited by a fork
    faults: int  # page faults


class Running(Protocol):
    """A task that has been started. All descendants of this process belong to it, except `warm` and parked forks."""

    warm: int  # the pid of the slot's warm process, or 0
    since: int  # the lowest pid that its processes can have, unless pids wrap around
    rollup: int | None  # the rollup of the process whose memory it shares

    @property
    def spent_seconds(self) -> float:
        """The processor time that earlier runs have used in the same process."""
        ...

    def ending(self) -> Ending | None:
        """Return how the run has ended, or None while any of its processes runs. Does not wait."""
        ...


class FunctionRun(Protocol):
    """What the run of a function offers in addition to `Running`."""

    @property
    def has_returned(self) -> bool:
        """Whether the function has returned or raised, and its process is exiting, with a deadline of its own."""
        ...

    def parked(self) -> Mapping[int, int | None]:
        """Return the pid and rollup of each parked process. They belong to other definitions, not to this run."""
        ...

    def interrupt(self) -> None:
        """Raise TimeLimitExceeded in the function."""
        ...


class RunLost(Exception):
    """The run's processes are stuck or out of reach, so how it has ended will never be known."""


class Meter:
    """Measures what the processes of a run use together, and compares that with the limits.

    `memory_bytes` is the peak so far, `cpu_seconds` the total so far, and `look_at` the time at which `look` is due.
    """

    def __init__(
        self, running: Running, limits: Limits, user: int | None, now: float, forked: FunctionRun | None = None
    ) -> None:
        self.forked = forked
        self._running = running
        self._limits = limits
        self._user = user
        self._began = now
        self.memory_bytes = 0
        self.cpu_seconds = 0.0
        self.look_at = now + POLL_SECONDS_MIN
        # When it last measured, when it last scanned all pids, and when it may count shared pages again.
        self._looked_at = self._scanned_at = self._count_at = now
        # In bytes: the last measurement, what is deducted for shared pages, and the most that a process has mapped.
        self._used = self._shared = self._mapped = 0

    def spared(self) -> Collection[int]:
        """Return the pids of the descendants that do not belong to the run."""
        return {self._running.warm, *self._parked()} - {0}

    def look(self, now: float) -> str:
        """Measure the run, and return a message about the limit that it exceeds, or "".

        The closer its memory is to the limit, the sooner the next measurement is due.
        """
        running = self._running
        limits = self._limits
        lowest_pid = self._running.since
        if now - self._scanned_at >= POLL_SECONDS:
            self._scanned_at = now
            lowest_pid = 0
            if running.warm:  # The warm process has the task's user, so the task may have stopped it.
                with suppress(ProcessLookupError):
                    os.kill(running.warm, SIGCONT)
        usage = usage_below(os.getpid(), self.spared(), lowest_pid)
        used = self._memory(usage, now)
        if used > limits.memory_bytes:
            # Measure again: the shares of pages shift if a process starts or ends while they are being added up.
            used = min(used, self._memory(usage_below(os.getpid(), self.spared(), lowest_pid), now))
        growth = max(GROWTH_BYTES, 2 * (used - self._used) / (now - self._looked_at))
        pause = min(POLL_SECONDS, now - self._began, (limits.memory_bytes - used) / growth)
        self._used = used
        self._looked_at = now
        self.look_at = time.monotonic() + max(POLL_SECONDS_MIN, pause)
        self.cpu_seconds = max(self.cpu_seconds, usage.cpu_seconds - running.spent_seconds)
        self.memory_bytes = max(self.memory_bytes, used)
        if used > limits.memory_bytes:
            return _too_big(limits)
        if self.cpu_seconds > limits.cpu_seconds:
            return f"used more than {limits.cpu_seconds:g} s of processor time"
        return f"had more than {limits.processes} processes" if usage.processes > limits.processes else ""

    def close(self, ending: Ending) -> str:
        """Add the kernel's final figures, and return a message if memory exceeded the limit unnoticed, or "".

        The kernel's peak includes mapped files, which do not count. So it is trusted only as far as they can be told
        apart: a page fault brings in one page of a program's own memory, but many pages of a file.
        """
        self.cpu_seconds = max(self.cpu_seconds, ending.cpu_seconds)
        peak = 0 if self._mapped > MAPPED_BYTES_MAX else ending.peak_bytes - self._mapped
        if not has_huge_pages():
            peak = min(peak, ending.faults * PAGE_BYTES)
        self.memory_bytes = max(self.memory_bytes, peak)
        return _too_big(self._limits) if peak > self._limits.memory_bytes + CODE_BYTES else ""

    def _parked(self) -> Mapping[int, int | None]:
        return self.forked.parked() if self.forked else {}

    def _memory(self, usage: Usage, now: float) -> int:
        """Return the bytes that the run uses now, with shared pages counted once.

        Counting shared pages is slow, so the last count is reused until a new one is due, or until the result would be
        over the limit or well above the peak so far.
        """
        sizes = {pid: resident(pid) for pid in usage.holders}
        self._mapped = max([self._mapped, *(size.file_bytes for size in sizes.values())])
        total = sum(size.used_bytes for size in sizes.values())
        if now >= self._count_at or total - self._shared > min(self._limits.memory_bytes, self.memory_bytes * 1.1):
            began = time.process_time()
            lent_before = self._lent_bytes()
            with acting_as(self._user):
                shares = {pid: proportional_bytes(pid) for pid in sizes}
            used = sum(resident(pid).used_bytes if share is None else share for pid, share in shares.items())
            # A process may end after it was counted. It then shares nothing with the warm process any more,
            # although its count includes that share. So deduct the larger of the figures from before and after.
            self._shared = total - used + max(lent_before, self._lent_bytes())
            time_share = WALK_SHARE_MAX if total > self._limits.memory_bytes else WALK_SHARE
            self._count_at = now + (time.process_time() - began) / time_share
        return max(0, total - self._shared)

    def _lent_bytes(self) -> int:
        """Return the part of the warm process's memory that the kernel counts towards this run."""
        if (rollup := self._running.rollup) is None:
            return 0
        lent_to_parked = sum(borrowed_bytes(other) for other in self._parked().values() if other is not None)
        return max(0, lent_bytes(rollup) - lent_to_parked)


def watch(
    running: Running, pipes: Pipes, meter: Meter, limits: Limits, orders: int, on_turn: Callable[[float], None]
) -> tuple[str, Ending]:
    """Watch a run until it has ended. Return why it was cut short, or "", and how it has ended.

    `orders` is a descriptor that becomes readable when the worker wants the run ended. `on_turn` is called with the
    time in each round. To end a run, its processes get SIGTERM and then SIGKILL. A function that reaches its time limit
    first gets TimeLimitExceeded, and time to clean up. A run that exceeds its memory limit gets SIGKILL at once.

    Raises RunLost if the run does not end even then.
    """
    ends_at = time.monotonic() + limits.wall_seconds
    first_reason = ""
    forked = meter.forked
    killed_at = lost_at = math.inf
    pipes.wake_on(orders)
    while True:
        woken = pipes.turn(max(0.0, min(meter.look_at, killed_at, ends_at) - time.monotonic()))
        if (ending := running.ending()) is not None:
            peak_error = meter.close(ending)
            return first_reason or peak_error, ending
        now = time.monotonic()
        on_turn(now)
        reason = meter.look(now) if now >= meter.look_at else ""
        if meter.memory_bytes > limits.memory_bytes:  # Kill it at once, or it would go on growing.
            killed_at = min(killed_at, now)
        if forked and forked.has_returned:
            ends_at = math.inf
        if now >= ends_at and forked and not first_reason:
            first_reason = overdue(limits.wall_seconds)
            ends_at = now + CLEANUP_SECONDS
            forked.interrupt()
        if now >= ends_at:
            reason = overdue(limits.wall_seconds)
        elif orders in woken or pipes.is_stdout_full:
            reason = ORDERED if orders in woken else TOO_LONG
        if reason and lost_at == math.inf:  # It is not being ended yet.
            first_reason = first_reason or reason
            killed_at = min(killed_at, now + GRACE_SECONDS)
            ends_at = math.inf
            lost_at = now + LOST_SECONDS
            if killed_at > now:
                signal_below(os.getpid(), SIGTERM, meter.spared())
        if now >= killed_at:
            if now > lost_at:
                raise RunLost(f"{first_reason}, and did not end within {LOST_SECONDS:g} s")
            signal_below(os.getpid(), SIGKILL, meter.spared())
            killed_at = time.monotonic() + POLL_SECONDS


def _too_big(limits: Limits) -> str:
    return f"used more than {limits.memory_bytes} bytes of memory"
