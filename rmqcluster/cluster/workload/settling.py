"""Remembers which members have lately booted or received replicas, since that fills memory without any application."""

from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, Purpose

SETTLING_SECONDS = 300.0


def receiving(o: Observation) -> frozenset[str]:
    """Return the members to which a large copy is under way, and has not stalled."""
    announcements = o.store.announcements.values() if o.store else ()
    progress = (work for announcement in announcements for work in announcement.progress)
    return frozenset(work.node for work in progress if work.takes_room)


class Settling:
    """Follows the boots and copies. Every member does that, because any may take the next sample."""

    def __init__(self, patience: float = 1.0) -> None:
        self._seconds = SETTLING_SECONDS * patience
        self._busy_at: dict[str, float] = {}

    def follow(self, o: Observation) -> frozenset[str]:
        """Take in an observation, and return the members whose use of memory has yet to settle."""
        peers = evidence.others(o)
        busy = set(receiving(o))
        busy.update(
            node for node, peer in peers.items() if peer.broker is BrokerPhase.STARTING and peer.disk is DiskKind.DATA
        )
        if o.broker.phase is BrokerPhase.STARTING and o.broker.purpose is Purpose.DATA:
            busy.update((o.me, *peers))  # in a rolling restart, the others have booted just before, unseen from here
        busy_at = self._busy_at | dict.fromkeys(busy, o.now)
        self._busy_at = {node: at for node, at in busy_at.items() if o.now - at < self._seconds}
        return frozenset(self._busy_at)
