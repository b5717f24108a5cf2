"""Lets a waiting command show the progress of copies and boots, and tell whether they advance."""

import time
from collections.abc import Callable, Iterable

from rmqcluster.base.text import Say
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.progress import BOOT, WorkProgress, without_duplicates
from rmqcluster.cluster.status.progress_text import progress_line

REPORT_SECONDS = 20.0  # between two lines about the same work


def announced_progress(view: StoreView) -> tuple[WorkProgress, ...]:
    """Return the copies and boots that the members announce in Redis."""
    return without_duplicates(work for announcement in view.announcements.values() for work in announcement.progress)


class ProgressWatch:
    """Follows the announced progress during one wait. `say` gets an occasional line about each copy and boot."""

    def __init__(self, say: Say, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._say = say
        self._monotonic = monotonic
        self._worked_seconds: dict[tuple[str, str], int] = {}  # by node and kind
        self._reported_at: dict[tuple[str, str], float] = {}
        self._has_advanced = False

    def follow(self, progress: Iterable[WorkProgress]) -> None:
        """Take in what is announced now."""
        now = self._monotonic()
        for work in progress:
            key = (work.node, work.kind)
            before = self._worked_seconds.get(key, 0)
            # A boot has to get further than the previous one, or a broker that keeps crashing would be awaited
            # forever. A copy's count starts again with each new lease holder.
            is_further = work.worked_seconds > before if work.kind == BOOT else work.worked_seconds not in (0, before)
            if is_further and not work.is_stalled:
                self._worked_seconds[key] = work.worked_seconds
                self._has_advanced = True
            if key not in self._reported_at or now - self._reported_at[key] >= REPORT_SECONDS:
                self._reported_at[key] = now
                self._say(progress_line(work))

    def take_advance(self) -> bool:
        """Tell whether any work has advanced since the last call."""
        has_advanced = self._has_advanced
        self._has_advanced = False
        return has_advanced
