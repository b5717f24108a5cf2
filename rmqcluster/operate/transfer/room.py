"""Keeps a transfer from driving a member to its memory or disk alarm, which would block every publisher.

A member's *room* is how far it is from those alarms, less a safety margin. Memory is measured live. Free disk space is
a statistic that lags, so what the transfer has written recently is subtracted from it.
"""

import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rmqcluster.base.amounts import mebibytes
from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues.room import MESSAGE_OVERHEAD_BYTES, RESERVE, WAL_BYTES
from rmqcluster.operate.transfer.link import TransferFailed

MIB = 1024 * 1024
# the memory for a message besides its body; an unacknowledged message of a classic queue takes 5.5 KiB
MESSAGE_MEMORY = 8 * 1024
COPIES = 3  # how many copies of a body the broker may have: in buffers, in a log, and in its segments
DISK_LAG_SECONDS = 20.0  # RabbitMQ checks its disk every 10 s, and publishes the result every 5 s.
READING_SECONDS = 1.0  # how long a reading of the members is relied on
WAIT_SECONDS = 30.0  # how long to wait for room
POLL_SECONDS = 1.0
STEPS = 4  # One step may use up a quarter of the room that was last read.
STEP_BYTES_MIN = MIB
UNKNOWN_BYTES = 128 * MIB  # how much may be held on a member whose room is unknown


@dataclass(frozen=True, slots=True)
class MemberRoom:
    """One member's memory and disk figures in bytes, with its alarms' limits. None if it does not report one."""

    node: str
    memory_used: float | None
    memory_limit: float | None
    disk_free: float | None
    disk_limit: float | None

    @property
    def spare_memory(self) -> float | None:
        """The memory that may still be used, keeping a margin from the alarm. None if it is unknown."""
        if self.memory_used is None or self.memory_limit is None:
            return None
        return self.memory_limit * (1 - RESERVE) - self.memory_used

    @property
    def spare_disk(self) -> float | None:
        """The disk space that may still be used, keeping a margin from the alarm. None if it is unknown."""
        if self.disk_free is None or self.disk_limit is None:
            return None
        return self.disk_free - self.disk_limit * (1 + RESERVE)


def memory_cost(messages: int, size: int) -> int:
    """Estimate the broker's memory, in bytes, for this many messages whose bodies have `size` bytes in total."""
    return messages * MESSAGE_MEMORY + size * COPIES


def shortage(members: Sequence[MemberRoom], memory: float, disk: float | None) -> str | None:
    """Return why this many more bytes of memory or disk do not fit on some member, or None if they do. Pure.

    A figure that a member does not report is not checked. Nor is the disk if `disk` is None.
    """
    for member in members:
        node = printable(member.node)
        if member.spare_memory is not None and member.spare_memory < memory:
            used = mebibytes(member.memory_used or 0)
            limit = mebibytes(member.memory_limit or 0)
            return f"{node} uses {used} of memory, too close to its alarm at {limit}"
        if disk is not None and member.spare_disk is not None and member.spare_disk < disk:
            free = mebibytes(member.disk_free or 0)
            limit = mebibytes(member.disk_limit or 0)
            return f"{node} has {free} of disk free, too close to its alarm at {limit}"
    return None


class RoomWatch:
    """Checks the members' room during a transfer. `read` returns the figures of the running members.

    Methods raise TransferFailed with the code `no_room` if there is too little.
    """

    def __init__(self, read: Callable[[], Sequence[MemberRoom]]) -> None:
        self._read = read
        self._recent: deque[tuple[float, int]] = deque()  # the time and the estimated disk bytes of each recent batch
        self._written = 0  # the bytes of all bodies so far
        self._budget = 0.0  # how many bytes may be spent without another reading
        self._read_at = -math.inf

    def may_hold(self, messages: int, size: int) -> float:
        """Return how many bytes of memory a reader may use for its next step.

        It already holds this many `messages` unacknowledged, whose bodies have `size` bytes in total.
        """
        members = self._read()
        assumed_spare = UNKNOWN_BYTES - memory_cost(messages, size)
        spare = min(
            (assumed_spare if member.spare_memory is None else member.spare_memory for member in members),
            default=assumed_spare,
        )
        if spare < STEPS * STEP_BYTES_MIN:
            reason = (
                shortage(members, STEPS * STEP_BYTES_MIN, None) or "a member does not say how much memory it has left"
            )
            raise TransferFailed(reason, "no_room")
        return spare / STEPS

    def before_batch(self, messages: int = 0, size: int = 0) -> None:
        """Check that there is room for another batch like the last one, which had this many messages and bytes.

        If there is none, wait for it for up to `WAIT_SECONDS`; but before the first batch, fail at once.
        """
        memory = memory_cost(messages, size)
        disk = messages * MESSAGE_OVERHEAD_BYTES + size * COPIES
        self._recent.append((time.monotonic(), disk))
        self._written += size
        self._budget -= memory
        if self._budget >= memory and time.monotonic() < self._read_at + READING_SECONDS:
            return
        # Our own writes may still be on their way to the disk, to the statistics or to consumers.
        retry = Retry(WAIT_SECONDS if messages else 0.0, POLL_SECONDS)
        if reason := retry.until(lambda: self._shortage(memory, disk), lambda reason: reason is None):
            raise TransferFailed(f"{reason}; let consumers catch up, or give it more room", "no_room")

    def _shortage(self, memory: int, disk: int) -> str | None:
        """Read the members and renew the budget. Return why this much memory and disk does not fit, or None."""
        members = self._read()
        self._read_at = time.monotonic()
        while self._recent and self._recent[0][0] < self._read_at - DISK_LAG_SECONDS:
            self._recent.popleft()
        # Recent writes are not in the statistic yet. Also, the write-ahead log of quorum queues is copied to
        # their segments long after it was written.
        unreported_disk = sum(size for _, size in self._recent) + min(self._written, WAL_BYTES)
        spares = [member.spare_memory for member in members if member.spare_memory is not None]
        spares += [member.spare_disk - unreported_disk for member in members if member.spare_disk is not None]
        self._budget = min(spares, default=math.inf) / STEPS
        reason = shortage(members, memory, disk + unreported_disk)
        self._budget = -math.inf if reason else self._budget
        return reason
