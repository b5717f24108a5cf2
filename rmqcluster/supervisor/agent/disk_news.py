"""Creates history events for the two disk problems that lead to no action: damaged files, and a slow disk.

Actions record themselves, so these problems would otherwise be missing from the history.
"""

from collections.abc import Iterator

from rmqcluster.cluster.core.disk import DiskState
from rmqcluster.cluster.core.hosts import host_name
from rmqcluster.cluster.core.model import Decision, Observation
from rmqcluster.cluster.core.records import Event
from rmqcluster.cluster.core.remarks import Code, HoldKind

# A slow disk is reported again only after this long without slowness, because a disk near the threshold is slow
# on and off.
CALM_SECONDS = 3600.0


class DiskNews:
    """Remembers which disk problems it has reported, so that each is reported once."""

    def __init__(self) -> None:
        self._hold = ""  # the last reported reason for holding this member with damaged files
        self._slow_at: float | None = None  # when the disk was last seen to be slow

    def events(self, o: Observation, decision: Decision) -> Iterator[Event]:
        """Yield an event if this member is newly held for damaged files, and one if its disk has become slow."""
        hold = decision.held
        if o.disk.damage is None:
            self._hold = ""
        elif hold is not None and hold.kind is HoldKind.DAMAGED and hold.what != self._hold:
            self._hold = hold.what
            yield Event(o.me, "held", hold.what, decision.rule)
        if o.disk_health is not None and o.disk_health.state == DiskState.SLOW:
            is_news = self._slow_at is None or o.waited(self._slow_at, CALM_SECONDS)
            self._slow_at = o.now
            if is_news:
                place = f"{o.me} on {host_name(o.host)}" if o.host else o.me
                topic = f"{o.instance}-slow-{o.now:.0f}"
                yield Event(o.me, "disk", f"{place}: {o.disk_health}", operation=topic, code=Code.SLOW_DISK)
