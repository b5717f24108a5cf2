"""Members that have left the cluster, as their disks and announcements show it. Pure."""

from dataclasses import replace

from rmqcluster.cluster.core.model import Announcement, Marker, Observation, Stage
from rmqcluster.cluster.core.remarks import HoldKind


def retiring(marker: Marker, node: str, members: frozenset[str]) -> Marker:
    """The marker of `node` before it leaves: it lists the other members only. Every release can read that."""
    return replace(marker, members=tuple(sorted(members - {node})))


def retired(o: Observation) -> bool:
    """Did this member begin to leave for good? If it is confirmed after all, its marker lists it again."""
    marker = o.disk.marker
    return marker is not None and marker.stage is Stage.MEMBER and bool(marker.members) and o.me not in marker.members


def is_outside(announced: Announcement) -> bool:
    """Is it held because it retired or was forgotten? It is no member then, and what its disk lists is out of date."""
    return announced.held is not None and announced.held.kind is HoldKind.FORGOTTEN
