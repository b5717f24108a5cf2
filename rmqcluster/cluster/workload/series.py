"""Holds what the rules for warnings remember of earlier samples.

A `Trend` follows a number, such as a queue's length, and a `Streak` follows an event that keeps happening. Both have a
fixed size, however long they last. Times are monotonic seconds.

A trend keeps only the lowest value of each interval. Peaks say nothing about growth, because buffers and batches cause
them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from rmqcluster.cluster.core.workload.report import Subject, WarningKind
from rmqcluster.cluster.core.workload.sample import QueueSample

SLICES = 5  # a window is divided into this many slices of time
GAP_SECONDS = 120.0  # whatever was not observed for this long starts from scratch

Key = tuple[WarningKind, Subject, str]  # the text tells apart several things that one rule follows for one subject


class Floor(NamedTuple):
    """The lowest value in a slice of time. Peaks say nothing about growth, because buffers and batches cause them."""

    slice: int  # counted from the start of the trend
    at: float
    value: float


@dataclass(frozen=True, slots=True)
class Window:
    """The recent history of a value: the floors of the current slice and of the SLICES before it, oldest first."""

    seconds: float
    floors: tuple[Floor, ...] = ()

    @property
    def slice_seconds(self) -> float:
        return self.seconds / SLICES

    def plus(self, age: float, now: float, value: float) -> "Window":
        """Return the window with a new value, which was measured `age` seconds after the trend began."""
        floor = Floor(int(age / self.slice_seconds), now, value)
        if not self.floors or self.floors[-1].slice != floor.slice:
            return Window(self.seconds, (*self.floors[-SLICES:], floor))
        return Window(self.seconds, (*self.floors[:-1], floor)) if value < self.floors[-1].value else self

    @property
    def growth(self) -> float:
        return self.floors[-1].value - self.floors[0].value

    def rises(self, least_share: float = 0.0) -> bool:
        """Tell whether the window is full, and each floor is above the one before it.

        Each of those steps has to be more than `least_share` of the window's whole growth.
        """
        least = max(0.0, least_share * self.growth)
        return len(self.floors) > SLICES and all(new.value - old.value > least for old, new in pairwise(self.floors))

    @property
    def rate(self) -> float:
        """The growth per second of a window that rises.

        If it rises unevenly, this is the median step, so that a single jump does not count.
        """
        if self.rises(0.1):
            return self.growth / max(self.seconds, self.floors[-1].at - self.floors[0].at)
        steps = sorted(new.value - old.value for old, new in pairwise(self.floors))
        return steps[len(steps) // 2] / self.slice_seconds


@dataclass(frozen=True, slots=True)
class Trend:
    """The latest value of a number, and its history in windows of several lengths, the shortest first."""

    started_at: float
    at: float  # of the latest sample
    value: float
    change: float  # since the previous sample
    fell_at: float  # when the value last fell, or else `started_at`
    rose_at: float  # likewise
    windows: tuple[Window, ...]

    @classmethod
    def begin(cls, now: float, value: float, seconds: Sequence[float]) -> "Trend":
        """Start a trend with its first value. `seconds` are the lengths of its windows."""
        return cls(now, now, value, 0.0, now, now, tuple(map(Window, seconds))).plus(now, value)

    def plus(self, now: float, value: float) -> "Trend":
        """Return the trend with a new value."""
        windows = tuple(window.plus(now - self.started_at, now, value) for window in self.windows)
        fell_at = now if value < self.value else self.fell_at
        rose_at = now if value > self.value else self.rose_at
        return Trend(self.started_at, now, value, value - self.value, fell_at, rose_at, windows)

    def recent_rate(self, scale: int = 0) -> float:
        """Return the growth per second over the last one to two slices of the window with the index `scale`."""
        floor = self.windows[scale].floors[-2:][0]
        return (self.value - floor.value) / (self.at - floor.at) if self.at > floor.at else 0.0


@dataclass(frozen=True, slots=True)
class Streak:
    """A run of samples in which something happened, with no pause between them longer than `pause_seconds`."""

    started_at: float
    at: float  # when it last happened
    pause_seconds: float
    samples: int = 0
    total: float = 0.0  # the sum of the samples' amounts, such as dropped messages

    @property
    def seconds(self) -> float:
        return self.at - self.started_at


@dataclass(frozen=True, slots=True)
class Series:
    """All that the rules remember from one sample to the next.

    It exists only in the lease holder's memory. What has to survive a change of lease holder is kept in the warnings.
    """

    at: float | None = None  # of the last sample; None if there was none
    trends: Mapping[Key, Trend] = field(default_factory=dict)
    streaks: Mapping[Key, Streak] = field(default_factory=dict)
    queues: Mapping[Subject, QueueSample] = field(default_factory=dict)  # of the last sample
    # By the id of a warning: how long its cause has been seen to be absent.
    quiet_seconds: Mapping[str, float] = field(default_factory=dict)
    weigh_queues: bool = False  # an alarm is in sight, so the next sample has to measure the queues' sizes
