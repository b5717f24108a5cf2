"""Recognises nodes that are no longer members, from their markers and announcements. Pure.

A node may have *retired* (it left on purpose), have been *forgotten* (its peers no longer list it), or be *foreign*
(its volume belongs to another cluster).
"""

from dataclasses import replace

from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Marker, Observation, Stage
from rmqcluster.cluster.core.remarks import HoldKind


def retiring(marker: Marker, node: str, members: frozenset[str]) -> Marker:
    """Return the marker that `node` writes before it retires, which lists only the other members."""
    return replace(marker, members=tuple(sorted(members - {node})))


def retired(o: Observation) -> bool:
    """Tell whether this member has begun to retire, so that its marker no longer lists it.

    If its membership is confirmed again after all, the marker is rewritten with its name.
    """
    marker = o.disk.marker
    return marker is not None and marker.stage is Stage.MEMBER and bool(marker.members) and o.me not in marker.members


def is_outside(announced: Announcement) -> bool:
    """Tell whether the node is held as retired, forgotten or foreign.

    Such a node is no member, so the members that its disk lists do not count.
    """
    return is_forgotten(announced) or is_foreign(announced)


def is_foreign(announced: Announcement) -> bool:
    """Tell whether the node's broker is kept down because its volume belongs to another cluster."""
    is_held = announced.held is not None and announced.held.kind is HoldKind.FOREIGN
    return is_held and announced.broker is BrokerPhase.DOWN


def is_forgotten(announced: Announcement) -> bool:
    """Tell whether the node is held because it has retired, or because its peers no longer list it."""
    return announced.held is not None and announced.held.kind is HoldKind.FORGOTTEN
