"""Watches one run, of an executable or of a function, and ends it at a limit or an order."""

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
POLL_SECONDS, POLL_SECONDS_MIN = 0.25, 0.02  # between two looks at what a task uses
GRACE_SECONDS = 0.7  # between SIGTERM and SIGKILL: a cancelled task ends within a second
CLEANUP_SECONDS = 3.0  # between a function's TimeLimitExceeded and SIGTERM
LOST_SECONDS = 15.0  # after SIGKILL
GROWTH_BYTES = 2048 * MIB  # in a second: what a program may begin to allocate at any moment
WALK_SHARE, WALK_SHARE_MAX = 0.02, 0.2  # of the time, for counting pages; the latter if only sharing keeps the limit
CODE_BYTES, MAPPED_BYTES_MAX = 8 * MIB, 32 * MIB  # of mapped files: what any program has, and what hides its peak
ORDERED = "ended by an order"
TOO_LONG = f"wrote more than {PAYLOAD_BYTES_MAX} bytes of output"


@dataclass(frozen=True, slots=True)
class Ending:
    """What the kernel tells of a run's first process, with those that it has waited for."""

    code: int
    cpu_seconds: float
    peak_bytes: int  # of the largest one, with mapped files and without what it was forked from
    faults: int


class Running(Protocol):
    """A task that has been started. All below this process belongs to it, except for `warm`."""

    warm: int  # the slot's warm process, or 0
    since: int  # its processes have no lower ids, unless those wrap around
    rollup: int | None  # smaps_rollup of the process whose memory it shares

    @property
    def spent_seconds(self) -> float:
        """Of processor time, by earlier runs in the same process."""
        ...

    def ending(self) -> Ending | None:
        """Once it has ended and nothing of it runs any more. Does not wait for that."""
        ...


class FunctionRun(Protocol):
    """What only the run of a function has."""

    @property
    def has_returned(self) -> bool:
        """Or raised; its process is ending, with a deadline of its own."""
        ...

    def parked(self) -> Mapping[int, int | None]:
        """The processes of other definitions, which are not this run's, each with its smaps_rollup."""
        ...

    def interrupt(self) -> None:
        """Raise TimeLimitExceeded in the function."""
        ...


class RunLost(Exception):
    """How it has ended will not be known."""


class Meter:
    """What the processes of a run use together."""

    def __init__(
        self, running: Running, limits: Limits, user: int | None, now: float, forked: FunctionRun | None = None
    ) -> None:
        self.forked = forked
        self._running, self._limits, self._user, self._began = running, limits, user, now
        self.memory_bytes, self.cpu_seconds, self.look_at = 0, 0.0, now + POLL_SECONDS_MIN
        self._looked_at = self._scanned_at = self._count_at = now
        self._used = self._shared = self._mapped = 0

    def spared(self) -> Collection[int]:
        """The processes below this one that are not the run's."""
        return {self._running.warm, *self._parked()} - {0}

    def look(self, now: float) -> str:
        """The limit that it is over, or "". The nearer its memory is to the limit, the sooner is the next look."""
        running, limits, since = self._running, self._limits, self._running.since
        if now - self._scanned_at >= POLL_SECONDS:
            self._scanned_at, since = now, 0
            if running.warm:  # it has the task's user, so the task can stop it
                with suppress(ProcessLookupError):
                    os.kill(running.warm, SIGCONT)
        usage = usage_below(os.getpid(), self.spared(), since)
        used = self._memory(usage, now)
        if used > limits.memory_bytes:  # shares shift when a process starts or ends while they are added up
            used = min(used, self._memory(usage_below(os.getpid(), self.spared(), since), now))
        growth = max(GROWTH_BYTES, 2 * (used - self._used) / (now - self._looked_at))
        pause = min(POLL_SECONDS, now - self._began, (limits.memory_bytes - used) / growth)
        self._used, self._looked_at, self.look_at = used, now, time.monotonic() + max(POLL_SECONDS_MIN, pause)
        self.cpu_seconds = max(self.cpu_seconds, usage.cpu_seconds - running.spent_seconds)
        self.memory_bytes = max(self.memory_bytes, used)
        if used > limits.memory_bytes:
            return _too_big(limits)
        if self.cpu_seconds > limits.cpu_seconds:
            return f"used more than {limits.cpu_seconds:g} s of processor time"
        return f"had more than {limits.processes} processes" if usage.processes > limits.processes else ""

    def close(self, ending: Ending) -> str:
        """Words for a peak over the limit between two looks, or "".

        The kernel's peak includes mapped files, which do not count. It is trusted only as far as they can be told
        apart: a fault brings in one page of a program's own memory, but many of a file.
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
        """Counting shared pages takes long, so the last count serves again unless the result is a new peak."""
        sizes = {pid: resident(pid) for pid in usage.holders}
        self._mapped = max([self._mapped, *(one.file_bytes for one in sizes.values())])
        total = sum(one.used_bytes for one in sizes.values())
        if now >= self._count_at or total - self._shared > min(self._limits.memory_bytes, self.memory_bytes * 1.1):
            began, lent_before = time.process_time(), self._lent_bytes()
            with acting_as(self._user):
                shares = {pid: proportional_bytes(pid) for pid in sizes}
            used = sum(resident(pid).used_bytes if share is None else share for pid, share in shares.items())
            # A process that has ended since its count borrows nothing any more, but the count includes its loan.
            self._shared = total - used + max(lent_before, self._lent_bytes())
            part = WALK_SHARE_MAX if total > self._limits.memory_bytes else WALK_SHARE
            self._count_at = now + (time.process_time() - began) / part
        return max(0, total - self._shared)

    def _lent_bytes(self) -> int:
        """The part of the warm process's memory that the kernel counts towards this run."""
        if (rollup := self._running.rollup) is None:
            return 0
        to_others = sum(borrowed_bytes(other) for other in self._parked().values() if other is not None)
        return max(0, lent_bytes(rollup) - to_others)


def watch(
    running: Running, pipes: Pipes, meter: Meter, limits: Limits, orders: int, on_turn: Callable[[float], None]
) -> tuple[str, Ending]:
    """Until it has ended. Why it was ended, or "". `orders` becomes readable when it is to end."""
    ends_at, why, forked = time.monotonic() + limits.wall_seconds, "", meter.forked
    killed_at = lost_at = math.inf
    pipes.wake_on(orders)
    while True:
        woken = pipes.turn(max(0.0, min(meter.look_at, killed_at, ends_at) - time.monotonic()))
        if (ending := running.ending()) is not None:
            peak = meter.close(ending)
            return why or peak, ending
        now = time.monotonic()
        on_turn(now)
        reason = meter.look(now) if now >= meter.look_at else ""
        if meter.memory_bytes > limits.memory_bytes:  # no grace: it would go on growing
            killed_at = min(killed_at, now)
        if forked and forked.has_returned:
            ends_at = math.inf
        if now >= ends_at and forked and not why:
            why, ends_at = overdue(limits.wall_seconds), now + CLEANUP_SECONDS
            forked.interrupt()
        if now >= ends_at:
            reason = overdue(limits.wall_seconds)
        elif orders in woken or pipes.is_stdout_full:
            reason = ORDERED if orders in woken else TOO_LONG
        if reason and lost_at == math.inf:
            why, killed_at = why or reason, min(killed_at, now + GRACE_SECONDS)
            ends_at, lost_at = math.inf, now + LOST_SECONDS
            if killed_at > now:
                signal_below(os.getpid(), SIGTERM, meter.spared())
        if now >= killed_at:
            if now > lost_at:
                raise RunLost(f"{why}, and did not end within {LOST_SECONDS:g} s")
            signal_below(os.getpid(), SIGKILL, meter.spared())
            killed_at = time.monotonic() + POLL_SECONDS


def _too_big(limits: Limits) -> str:
    return f"used more than {limits.memory_bytes} bytes of memory"
