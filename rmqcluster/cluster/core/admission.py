"""What a supervisor tells a proxy: should this member get new clients, and was another one dropped? Pure."""

from collections.abc import Collection
from enum import StrEnum

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Observation

AGENT_REQUEST = "haproxy-agent"  # the one line that HAProxy's agent check sends to a supervisor's HTTP port
WITNESS_PATH = "/dropped"
DROPPED_STATUS = 410


class ProxyAdmission(StrEnum):
    """In the words of HAProxy's agent check. Its rules can read a server's weight, but not whether it is drained."""

    OPEN = "up ready 100%"
    NO_NEW_CLIENTS = "up drain 0%"
    DISCONNECT = "down"  # as soon as another member confirms that this one was dropped


def admission(o: Observation, *, is_ready: bool) -> ProxyAdmission:
    """Send clients away only where others are known to serve them, so never for a cause that all members share."""
    others_serve = any(map(_serves, e.others(o).values()))
    if others_serve and o.view is not None and not o.view.sees_majority():
        return ProxyAdmission.DISCONNECT
    if o.drained or (others_serve and (o.is_full or not is_ready)):
        return ProxyAdmission.NO_NEW_CLIENTS
    return ProxyAdmission.OPEN


def other_member(o: Observation, name: str) -> str | None:
    """Find the one other member that a proxy knows by this name: its node name, or either half of that."""
    nodes = [node for node in _members(o) if name in (node, *node.split("@"))]
    return nodes[0] if len(nodes) == 1 and nodes != [o.me] else None


def is_majority(o: Observation, nodes: Collection[str]) -> bool:
    members = _members(o)
    return len(members.intersection(nodes)) >= e.majority_of(len(members))


def _members(o: Observation) -> frozenset[str]:
    if o.view is not None:
        return o.view.members
    return frozenset(o.disk.marker.members if o.disk.marker is not None else ())


def _serves(said: Announcement) -> bool:
    is_open = said.broker is BrokerPhase.READY and said.mutual is True and not said.drained
    return is_open and said.view is not None and said.view.sees_majority()
