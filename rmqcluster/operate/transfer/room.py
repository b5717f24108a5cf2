"""How much a transfer may hold or write before a member raises an alarm, which would block every publisher.

Memory is read live. Free disk space is a statistic, so what was written lately is taken off it.
"""

import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rmqcluster.base.retry import Retry
from rmqcluster.base.text import printable
from rmqcluster.cluster.core.queues.room import MESSAGE_OVERHEAD_BYTES, RESERVE, WAL_BYTES
from rmqcluster.operate.transfer.link import TransferFailed

MIB = 1024 * 1024
MESSAGE_MEMORY = 8 * 1024  # besides the body. One held from a classic queue takes 5.5 KiB
COPIES = 3  # of a body: in buffers, a log and its segments
DISK_LAG_SECONDS = 20.0  # RabbitMQ looks at its disk every 10 s, and publishes that every 5 s
READING_SECONDS, WAIT_SECONDS, POLL_SECONDS = 1.0, 30.0, 1.0
STEPS = 4  # one step may take this part of the room that was last read
STEP_BYTES_MIN = MIB
UNKNOWN_BYTES = 128 * MIB  # what may be held on a member whose room is unknown


@dataclass(frozen=True, slots=True)
class MemberRoom:
    """In bytes. None: the member does not say."""

    node: str
    memory_used: float | None
    memory_limit: float | None
    disk_free: float | None
    disk_limit: float | None

    @property
    def spare_memory(self) -> float | None:
        if self.memory_used is None or self.memory_limit is None:
            return None
        return self.memory_limit * (1 - RESERVE) - self.memory_used

    @property
    def spare_disk(self) -> float | None:
        if self.disk_free is None or self.disk_limit is None:
            return None
        return self.disk_free - self.disk_limit * (1 + RESERVE)


def memory_cost(messages: int, size: int) -> int:
    return messages * MESSAGE_MEMORY + size * COPIES


def shortage(members: Sequence[MemberRoom], memory: float, disk: float | None) -> str | None:
    """Why so many more bytes do not fit. Pure."""
    for member in members:
        node = printable(member.node)
        if member.spare_memory is not None and member.spare_memory < memory:
            used, limit = _mib(member.memory_used), _mib(member.memory_limit)
            return f"{node} uses {used} of memory, too close to its alarm at {limit}"
        if disk is not None and member.spare_disk is not None and member.spare_disk < disk:
            free, limit = _mib(member.disk_free), _mib(member.disk_limit)
            return f"{node} has {free} of disk free, too close to its alarm at {limit}"
    return None


class RoomWatch:
    """Methods raise TransferFailed with the code `no_room`. `read` gives the members that run."""

    def __init__(self, read: Callable[[], Sequence[MemberRoom]]) -> None:
        self._read = read
        self._recent: deque[tuple[float, int]] = deque()  # when, and how many bytes of disk
        self._written = 0
        self._budget, self._read_at = 0.0, -math.inf  # bytes that may be spent without another reading

    def may_hold(self, messages: int, size: int) -> float:
        """The bytes of memory for the next step of a reader that holds so many messages, of `size` bytes in all."""
        members = self._read()
        unknown = UNKNOWN_BYTES - memory_cost(messages, size)
        spare = min((unknown if row.spare_memory is None else row.spare_memory for row in members), default=unknown)
        if spare < STEPS * STEP_BYTES_MIN:
            why = shortage(members, STEPS * STEP_BYTES_MIN, None) or "a member does not say how much memory it has left"
            raise TransferFailed(why, "no_room")
        return spare / STEPS

    def before_batch(self, messages: int = 0, size: int = 0) -> None:
        """The last batch had so many messages and bytes, and the next is taken to be alike. It may wait for room."""
        memory, disk = memory_cost(messages, size), messages * MESSAGE_OVERHEAD_BYTES + size * COPIES
        self._recent.append((time.monotonic(), disk))
        self._written += size
        self._budget -= memory
        if self._budget >= memory and time.monotonic() < self._read_at + READING_SECONDS:
            return
        # Our own writes may still be on their way to the disk, to the statistics or to consumers.
        patience = Retry(WAIT_SECONDS if messages else 0.0, POLL_SECONDS)
        if why := patience.until(lambda: self._shortage(memory, disk), lambda why: why is None):
            raise TransferFailed(f"{why}; let consumers catch up, or give it more room", "no_room")

    def _shortage(self, memory: int, disk: int) -> str | None:
        members, self._read_at = self._read(), time.monotonic()
        while self._recent and self._recent[0][0] < self._read_at - DISK_LAG_SECONDS:
            self._recent.popleft()
        # The log of quorum queues is copied to their segments long after it was written.
        unseen = sum(size for _, size in self._recent) + min(self._written, WAL_BYTES)
        spares = [row.spare_memory for row in members if row.spare_memory is not None]
        spares += [row.spare_disk - unseen for row in members if row.spare_disk is not None]
        self._budget = min(spares, default=math.inf) / STEPS
        why = shortage(members, memory, disk + unseen)
        self._budget = -math.inf if why else self._budget
        return why


def _mib(size: float | None) -> str:
    return f"{(size or 0) / MIB:,.0f} MiB"
