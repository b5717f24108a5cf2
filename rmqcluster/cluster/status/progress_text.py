"""Puts the progress of a copy or a boot into words."""

from rmqcluster.base.amounts import size_in_words
from rmqcluster.cluster.core.progress import BOOT, COPY, WorkProgress
from rmqcluster.cluster.status.format import duration, name, shown

_ACTIVITIES = {COPY: "RECEIVING replicas", BOOT: "BOOTING"}


def progress_line(work: WorkProgress) -> str:
    """Return a line such as `rabbit@c RECEIVING replicas: 1.0 GiB of 4.0 GiB (25%), about 6 minutes left`."""
    return f"{name(work.node)} {progress_words(work)}"


def progress_words(work: WorkProgress) -> str:
    """Return that line without the member's name."""
    details = ", ".join(filter(None, (_amount(work), _outlook(work))))
    return f"{_ACTIVITIES.get(work.kind) or shown(work.kind)}: {details}"


def _amount(work: WorkProgress) -> str:
    """Say how much is done, or return "" if that is unknown."""
    if not work.total:
        return ""
    if work.kind == BOOT:
        return f"{work.done:,} of {work.total:,} queues recovered"
    percent = f"{min(99, 100 * work.done // work.total)}%"  # the sizes are estimates, and the work has not ended
    return f"{size_in_words(work.done)} of {size_in_words(work.total)} ({percent})" if work.kind == COPY else percent


def _outlook(work: WorkProgress) -> str:
    """Say how long is left, no more precisely than that is known."""
    if work.is_stalled:
        return f"NO PROGRESS seen for {duration(work.idle_seconds)}"
    if work.seconds_left is None:
        return "time left not known yet"
    if work.seconds_left < 60:
        return "less than a minute left"
    if work.seconds_left < 90:
        return "about a minute left"
    if work.seconds_left < 7200:
        return f"about {work.seconds_left / 60:.0f} minutes left"
    return f"about {work.seconds_left / 3600:,.0f} hours left"
