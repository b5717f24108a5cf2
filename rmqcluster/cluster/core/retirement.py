"""Members that have left the cluster, as their disks and announcements show it. Pure."""

from dataclasses import replace

from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Marker, Observation, Stage
from rmqcluster.cluster.core.remarks import HoldKind


def retiring(marker: Marker, node: str, members: frozenset[str]) -> Marker:
    """The marker of `node` before it leaves: it lists the other members only. Every release can read that."""
    return replace(marker, members=tuple(sorted(members - {node})))


def retired(o: Observation) -> bool:
    """Did this member begin to leave for good? If it is confirmed after all, its marker lists it again."""
    marker = o.disk.marker
    return marker is not None and marker.stage is Stage.MEMBER and bool(marker.members) and o.me not in marker.members


def is_outside(announced: Announcement) -> bool:
    """Is it held as retired, forgotten or foreign? It is no member then, and what its disk lists does not count."""
    return is_forgotten(announced) or is_foreign(announced)


def is_foreign(announced: Announcement) -> bool:
    """Is its broker kept down because the volume belongs to another cluster?"""
    is_held = announced.held is not None and announced.held.kind is HoldKind.FOREIGN
    return is_held and announced.broker is BrokerPhase.DOWN


def is_forgotten(announced: Announcement) -> bool:
    return announced.held is not None and announced.held.kind is HoldKind.FORGOTTEN
