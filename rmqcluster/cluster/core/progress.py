"""How far a copy of replicas or a broker's boot has come, and the estimate of how long is left. Pure.

The lease holder, or a member that retires, follows the copies from one queue inspection to the next, and announces
them. Each member announces its own boot. Times are in monotonic seconds.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import pairwise

from rmqcluster.cluster.core.queues.facts import CopyProgress, QueueReport
from rmqcluster.cluster.core.queues.growth import LARGE_COPY_BYTES

COPY = "copy"
BOOT = "boot"
STALLED_SECONDS = 90  # several inspections, since a copy advances in bursts
WINDOW_SECONDS = 600.0  # an estimate uses the average rate over this long
STEP_SECONDS = 10  # times that keep changing are rounded to this, because each change of an announcement is a write
ESTIMATE_SECONDS_MAX = 30 * 86400
_ADVANCES_NEEDED = 2  # a single advance may be a burst
# Work starts slowly, so there is no estimate until it was followed for this long, or this share of it is done.
_EARLY_SECONDS = 30.0
_EARLY_SHARE = 0.02
_SETBACK_FACTOR = 1.2  # if the remaining work jumps by this factor, earlier samples are about other work


@dataclass(frozen=True, slots=True)
class WorkProgress:
    """The state of one copy or boot. Amounts are bytes for a copy, and queues for a boot."""

    node: str  # the member that receives the replicas, or boots
    kind: str  # COPY, BOOT, or a kind of a later release
    done: int
    total: int | None  # None if it is unknown
    seconds_left: int | None = None  # None if it is unknown
    worked_seconds: int = 0  # from when the work was first seen until it last advanced; 0 if it has not
    idle_seconds: int = 0  # since then

    @property
    def is_stalled(self) -> bool:
        return self.idle_seconds >= STALLED_SECONDS

    @property
    def takes_room(self) -> bool:
        """Whether it is a running copy that is large enough to explain a member's growing use of memory or disk."""
        has_begun = self.done > 0 or self.worked_seconds > 0
        return self.kind == COPY and has_begun and (self.total or 0) >= LARGE_COPY_BYTES and not self.is_stalled

    @property
    def ratio(self) -> float | None:
        """The share that is done, from 0 to 1, or None without a total."""
        return min(1.0, self.done / self.total) if self.total else None


@dataclass(frozen=True, slots=True)
class Estimator:
    """Estimates the time left from how fast the remaining work shrinks.

    The work that is done would mislead, because publishers add to a queue while it is copied.
    """

    samples: tuple[tuple[float, int], ...] = ()  # each a time and the work that remained then, oldest first

    def plus(self, at: float, remaining: int) -> "Estimator":
        """Return the estimator with a new sample."""
        if self.samples and remaining > _SETBACK_FACTOR * self.samples[-1][1]:
            return Estimator(((at, remaining),))
        recent = [sample for sample in self.samples if at - sample[0] <= WINDOW_SECONDS]
        # The time before the first advance says nothing about the rate.
        if all(earlier == remaining for _, earlier in recent):
            recent = []
        return Estimator((*recent, (at, remaining)))

    def seconds_left(self, now: float) -> int | None:
        """Return the time left as of the last sample, or None unless the work has been shrinking until lately."""
        advanced_at = [at for (_, before), (at, after) in pairwise(self.samples) if after < before]
        if len(advanced_at) < _ADVANCES_NEEDED or now - advanced_at[-1] >= STALLED_SECONDS:
            return None
        first_at, first_remaining = self.samples[0]
        last_at, remaining = self.samples[-1]
        if not 0 < remaining < first_remaining:
            return None
        if last_at - first_at < _EARLY_SECONDS and first_remaining - remaining < _EARLY_SHARE * first_remaining:
            return None
        seconds = remaining * (last_at - first_at) / (first_remaining - remaining)
        return STEP_SECONDS * math.ceil(seconds / STEP_SECONDS) if seconds <= ESTIMATE_SECONDS_MAX else None


def without_duplicates(progress: Iterable[WorkProgress]) -> tuple[WorkProgress, ...]:
    """Return one report on each copy and boot, sorted by member.

    Of two, the one that advances counts, and then the larger: only a retiring member knows the copies that are to come.
    """
    ranked = sorted(progress, key=lambda work: (not work.is_stalled, work.total or 0))
    by_work = {(work.node, work.kind): work for work in ranked}
    return tuple(by_work[key] for key in sorted(by_work))


def whole_steps(seconds: float) -> int:
    """Round a duration down to a multiple of STEP_SECONDS."""
    return STEP_SECONDS * int(max(0.0, seconds) // STEP_SECONDS)


@dataclass(frozen=True, slots=True)
class _Copy:
    """What is remembered of the copy to one member."""

    amounts: CopyProgress
    first_seen_at: float
    advanced_at: float
    estimator: Estimator


class CopyTracker:
    """Follows the copies to all members through successive inspections, ignoring those from before `since`."""

    def __init__(self, since: float = 0.0) -> None:
        self._since = since
        self._copies: Mapping[str, _Copy] = {}
        self._inspected_at: float | None = None
        self._copied_at = 0.0

    def follow(self, report: QueueReport, inspected_at: float) -> None:
        """Take in an inspection. The same one may be passed again."""
        if inspected_at == self._inspected_at or inspected_at < self._since:
            return
        any_has_advanced = report.copied_at > self._copied_at
        changed = {node for node, copy in self._copies.items() if report.copies.get(node) != copy.amounts}
        copies = {}
        for node, amounts in sorted(report.copies.items()):
            before = self._copies.get(node) or _Copy(amounts, inspected_at, inspected_at, Estimator())
            # While a snapshot arrives, a copy advances without any change of the amounts.
            has_advanced = any_has_advanced and (node in changed or not changed)
            advanced_at = inspected_at if has_advanced else before.advanced_at
            estimator = before.estimator.plus(inspected_at, max(0, amounts.total_bytes - amounts.copied_bytes))
            copies[node] = _Copy(amounts, before.first_seen_at, advanced_at, estimator)
        self._copies = copies
        self._inspected_at = inspected_at
        self._copied_at = report.copied_at

    def progress(self, now: float) -> tuple[WorkProgress, ...]:
        """Return the progress of each copy that the last inspection found."""
        return tuple(
            WorkProgress(
                node,
                COPY,
                done=max(0, min(copy.amounts.copied_bytes, copy.amounts.total_bytes)),
                total=copy.amounts.total_bytes or None,
                seconds_left=copy.estimator.seconds_left(now) if now - copy.advanced_at < STALLED_SECONDS else None,
                worked_seconds=math.ceil(max(0.0, copy.advanced_at - copy.first_seen_at)),
                idle_seconds=whole_steps(now - copy.advanced_at),
            )
            for node, copy in self._copies.items()
        )
