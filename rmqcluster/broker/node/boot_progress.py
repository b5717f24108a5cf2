"""Tells a slow boot or shutdown from a stuck one, and how far a boot has come.

A boot advances when the broker logs a new kind of line, recovers another vhost or queue, or works through its files,
which it does in silence while it rebuilds an index. Each kind of evidence is finite, so a broker that repeats itself
stops advancing.

A shutdown is judged by the broker's work. Its output would not do: a broker logs nothing while it closes thousands of
queues.
"""

import math
import os
import re
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmqcluster.cluster.core.progress import BOOT, Estimator, WorkProgress, whole_steps

# Each match in the data directory belongs to one classic queue, quorum queue or stream.
_QUEUE_PATTERNS = ("msg_stores/vhosts/*/queues/*", "quorum/*/*/config", "stream/*")
# `rchar` includes reads from the page cache. `wchar` would include the broker's log, which a stuck broker writes too.
_IO_COUNTERS = ("rchar", "write_bytes")
KINDS_MAX = 2000  # after this many kinds of lines, further ones no longer count as progress
QUICK_SECONDS = 20.0  # a shorter boot is neither measured nor shown
SAMPLE_SECONDS = 5.0
IO_RATE_MIN = 128 * 1024  # bytes per second; a broker that only waits stays far below this
# Reading and writing count up to this multiple of the data, plus an allowance for code and a joiner's metadata.
IO_PASSES_MAX = 4
IO_ALLOWANCE_BYTES = 1024**3
_WORD_WITH_DIGIT = re.compile(r"[0-9]")  # such as times, process ids and counts of attempts
_VHOST_BEGUN = re.compile(r"Making sure data directory '(.+?)' for vhost ")
_QUEUES_RECOVERED = re.compile(r"Recovering ([0-9]{1,9}) queues of type (\w+) took")
_QUEUE_REPAIRED = re.compile(r"Queue (.+) dropped \S+ persistent messages and \S+ transient messages after unclean")
_CLASSIC = "rabbit_classic_queue"

STOP_PERIOD_SECONDS = 2.0
# A broker that only waits stays below both of these, even with thousands of queues.
STOP_CORE_SHARE_MIN = 0.05
STOP_BYTES_PER_SECOND_MIN = 64 * 1024


@dataclass(frozen=True, slots=True)
class StoredData:
    """The size of a broker's data directory."""

    queues: int
    size_bytes: int


def stored_data(directory: Path) -> StoredData:
    """Count the queues and the bytes in a data directory."""
    queues = sum(1 for pattern in _QUEUE_PATTERNS for _ in directory.glob(pattern))
    size_bytes = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):  # the broker is at work
                size_bytes += Path(parent, name).lstat().st_size
    return StoredData(queues, size_bytes)


class BootEvidence:
    """Measures a booting broker from outside: the data that it has to recover, and its I/O. No method waits."""

    def __init__(self, pid: int, directory: Path) -> None:
        self._pid = pid
        self._directory = directory
        self._stored: StoredData | None = None
        self._is_counting = False

    def stored(self) -> StoredData | None:
        """Return the size of the data, or None while it is unknown. The first call starts counting on a thread."""
        if not self._is_counting:
            with suppress(RuntimeError):  # the process may start no more threads
                threading.Thread(target=self._count, name="boot-size", daemon=True).start()
                self._is_counting = True
        return self._stored

    def io_bytes(self) -> int | None:
        """Return how much the process has read and written, or None if the system does not say."""
        try:
            counters = dict(line.split(": ") for line in Path(f"/proc/{self._pid}/io").read_text().splitlines())
            return sum(int(counters[name]) for name in _IO_COUNTERS)
        except (OSError, KeyError, ValueError):
            return None

    def _count(self) -> None:
        with suppress(OSError):
            self._stored = stored_data(self._directory)


class BootProgress:
    """Tracks one boot, which began at `started_at`. `at` is the time at which it last advanced.

    Two lines are of the same kind if they differ only in words that contain a digit.
    """

    def __init__(self, started_at: float = 0.0, evidence: BootEvidence | None = None) -> None:
        self.at = 0.0
        self._started_at = started_at
        self._evidence = evidence
        self._kinds: set[int] = set()
        self._vhost = ""  # the directory of the vhost that is being recovered
        self._recovered: dict[str, dict[str, int]] = {}  # the number of queues, by vhost and type
        self._repaired: set[int] = set()  # the classic queues whose index was checked after an unclean stop
        self._sampled_at = started_at
        self._io_bytes: int | None = None
        self._estimator = Estimator()
        self._report: WorkProgress | None = None

    def hear(self, line: str, now: float) -> None:
        """Note a line that the broker wrote at the time `now`."""
        kind = hash(tuple(word for word in line.split() if not _WORD_WITH_DIGIT.search(word)))
        if kind not in self._kinds and len(self._kinds) < KINDS_MAX:
            self._kinds.add(kind)
            self.at = now
        if self._count_recovery(line):
            self.at = now

    def measure(self, node: str, now: float) -> WorkProgress | None:
        """Take a sample if one is due, and return the latest result. That is None until the boot has taken long."""
        is_due = now - self._started_at >= QUICK_SECONDS and now - self._sampled_at >= SAMPLE_SECONDS
        if self._evidence is None or not is_due:
            return self._report
        stored = self._evidence.stored()
        self._follow_io(self._evidence.io_bytes(), stored, now)
        self._sampled_at = now
        done = sum(sum(by_type.values()) for by_type in self._recovered.values())
        total = max(done, stored.queues) if stored is not None and stored.queues else None
        if total is not None:
            self._estimator = self._estimator.plus(now, total - done)
        advanced_at = max(self.at, self._started_at)
        self._report = WorkProgress(
            node,
            BOOT,
            done,
            total,
            self._estimator.seconds_left(now),
            worked_seconds=math.ceil(advanced_at - self._started_at),
            idle_seconds=whole_steps(now - advanced_at),
        )
        return self._report

    def _follow_io(self, io_bytes: int | None, stored: StoredData | None, now: float) -> None:
        """Note an advance if the broker has been busy with its files since the last sample."""
        if io_bytes is not None and self._io_bytes is not None:
            is_busy = io_bytes - self._io_bytes >= IO_RATE_MIN * (now - self._sampled_at)
            if is_busy and io_bytes <= IO_ALLOWANCE_BYTES + IO_PASSES_MAX * (stored.size_bytes if stored else 0):
                self.at = now
        self._io_bytes = io_bytes

    def _count_recovery(self, line: str) -> bool:
        """Count the vhost or the queues that a line reports, and tell whether they are new."""
        if match := _VHOST_BEGUN.search(line):
            self._vhost = match[1]
            is_new = self._vhost not in self._recovered
            self._recovered.setdefault(self._vhost, {})
            return is_new
        by_type = self._recovered.setdefault(self._vhost, {})
        if (match := _QUEUES_RECOVERED.search(line)) and int(match[1]) > by_type.get(match[2], 0):
            by_type[match[2]] = int(match[1])
            return True
        if (match := _QUEUE_REPAIRED.search(line)) and hash(match[1]) not in self._repaired:
            self._repaired.add(hash(match[1]))
            by_type[_CLASSIC] = by_type.get(_CLASSIC, 0) + 1
            return True
        return False


class StopProgress:
    """Tracks one shutdown. `at` is the start of the last period in which the broker computed or used its disk."""

    def __init__(self) -> None:
        self.at = 0.0
        self._period_start: tuple[float, float, int] | None = None

    def measure(self, now: float, cpu_seconds: float, disk_bytes: int) -> None:
        """Note the processor time that the broker has used until `now`, and the bytes that it has read and written."""
        if self._period_start is not None:
            began_at, cpu_seconds_before, disk_bytes_before = self._period_start
            seconds = now - began_at
            if seconds < STOP_PERIOD_SECONDS:
                return
            has_computed = cpu_seconds - cpu_seconds_before >= STOP_CORE_SHARE_MIN * seconds
            # A broker with few queues needs little work to reach its first wait. Only a frozen one does none.
            has_begun = not self.at and cpu_seconds > cpu_seconds_before
            if has_begun or has_computed or disk_bytes - disk_bytes_before >= STOP_BYTES_PER_SECOND_MIN * seconds:
                self.at = began_at
        self._period_start = (now, cpu_seconds, disk_bytes)
