"""What the rules remember of earlier samples. Each record has a fixed size. Times are monotonic seconds."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from rmqcluster.cluster.core.workload.report import Subject, WarningKind
from rmqcluster.cluster.core.workload.sample import QueueSample

SLICES = 5  # of a window
GAP_SECONDS = 120.0  # what was not observed for so long starts from scratch

Key = tuple[WarningKind, Subject, str]  # the last part distinguishes what one rule follows of one subject


class Floor(NamedTuple):
    """The lowest value in a slice of time. Peaks say nothing about growth: buffers and batches make them."""

    slice: int
    at: float
    value: float


@dataclass(frozen=True, slots=True)
class Window:
    seconds: float
    floors: tuple[Floor, ...] = ()

    @property
    def slice_seconds(self) -> float:
        return self.seconds / SLICES

    def plus(self, age: float, now: float, value: float) -> "Window":
        floor = Floor(int(age / self.slice_seconds), now, value)
        if not self.floors or self.floors[-1].slice != floor.slice:
            return Window(self.seconds, (*self.floors[-SLICES:], floor))
        return Window(self.seconds, (*self.floors[:-1], floor)) if value < self.floors[-1].value else self

    @property
    def growth(self) -> float:
        return self.floors[-1].value - self.floors[0].value

    def rises(self, least_share: float = 0.0) -> bool:
        """Has it grown in each slice of the whole window, by more than this share of its growth?"""
        least = max(0.0, least_share * self.growth)
        return len(self.floors) > SLICES and all(new.value - old.value > least for old, new in pairwise(self.floors))

    @property
    def rate(self) -> float:
        """Of one that rises. A single jump does not count."""
        if self.rises(0.1):
            return self.growth / max(self.seconds, self.floors[-1].at - self.floors[0].at)
        steps = sorted(new.value - old.value for old, new in pairwise(self.floors))
        return steps[len(steps) // 2] / self.slice_seconds


@dataclass(frozen=True, slots=True)
class Trend:
    """One value over windows of several lengths, the shortest first."""

    started_at: float
    at: float
    value: float
    change: float  # since the previous sample
    fell_at: float
    rose_at: float
    windows: tuple[Window, ...]

    @classmethod
    def begin(cls, now: float, value: float, seconds: Sequence[float]) -> "Trend":
        return cls(now, now, value, 0.0, now, now, tuple(map(Window, seconds))).plus(now, value)

    def plus(self, now: float, value: float) -> "Trend":
        windows = tuple(window.plus(now - self.started_at, now, value) for window in self.windows)
        fell_at = now if value < self.value else self.fell_at
        rose_at = now if value > self.value else self.rose_at
        return Trend(self.started_at, now, value, value - self.value, fell_at, rose_at, windows)

    def recent_rate(self, scale: int = 0) -> float:
        """Over the last one to two slices of that window."""
        floor = self.windows[scale].floors[-2:][0]
        return (self.value - floor.value) / (self.at - floor.at) if self.at > floor.at else 0.0


@dataclass(frozen=True, slots=True)
class Streak:
    """Samples in which something happened, with no longer pause between them than `pause_seconds`."""

    started_at: float
    at: float
    pause_seconds: float
    samples: int = 0
    total: float = 0.0

    @property
    def seconds(self) -> float:
        return self.at - self.started_at


@dataclass(frozen=True, slots=True)
class Series:
    """It lives in the lease holder's memory. What must outlast that is in the warnings themselves."""

    at: float | None = None
    trends: Mapping[Key, Trend] = field(default_factory=dict)
    streaks: Mapping[Key, Streak] = field(default_factory=dict)
    queues: Mapping[Subject, QueueSample] = field(default_factory=dict)  # of the last sample
    quiet_seconds: Mapping[str, float] = field(default_factory=dict)  # by warning: how long its cause was seen absent
    weigh_queues: bool = False  # an alarm is in sight, so the next sample has to find its cause
