"""What a supervisor tells HAProxy: whether its member should get clients, and whether another was dropped. Pure.

HAProxy's agent check asks each supervisor about its own member (`admission`). Before the proxy disconnects a member's
clients, it also asks another supervisor, the *witness*, whether the brokers have dropped their links to that member.
`supervisor/api/witness.py` answers that with the help of `other_member` and `is_majority`.
"""

from collections.abc import Collection
from enum import StrEnum

from rmqcluster.cluster.core import evidence, limping
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, Observation

AGENT_REQUEST = "haproxy-agent"  # the one line that HAProxy's agent check sends to a supervisor's HTTP port
WITNESS_PATH = "/dropped"  # where the proxy asks a witness
DROPPED_STATUS = 410  # the HTTP status with which a witness confirms that the member was dropped


class ProxyAdmission(StrEnum):
    """The replies to HAProxy's agent check.

    They also set a weight, because HAProxy's rules can read a server's weight, but not whether it is drained.
    """

    OPEN = "up ready 100%"
    NO_NEW_CLIENTS = "up drain 0%"
    DISCONNECT = "down"  # takes effect once a witness confirms that this member was dropped


def admission(o: Observation, *, is_ready: bool) -> ProxyAdmission:
    """Decide whether the proxy should send clients to this member.

    Unless the member is drained, clients are sent away only if another member is known to serve them. So a cause that
    all members share never closes the whole cluster. A *full* broker has reached its `connection_max`.

    A stranded member cannot know that, and leaves it to the proxy, which uses all members while none is open.
    """
    others_serve = any(map(serves_clients, evidence.others(o).values()))
    limps = limping.limping(o) == o.me or limping.is_stranded(o)
    if is_in_minority(o) and (others_serve or (limps and _has_no_only_copy(o))):
        return ProxyAdmission.DISCONNECT
    if o.drained or limps or (others_serve and (o.is_full or not is_ready)):
        return ProxyAdmission.NO_NEW_CLIENTS
    return ProxyAdmission.OPEN


def _has_no_only_copy(o: Observation) -> bool:
    """Tell whether this member's clients are known to use no durable queue that the other members lack."""
    needs = o.links.reports[o.me].needs
    return needs is not None and not needs.only_copy


def is_in_minority(o: Observation) -> bool:
    """Tell whether this member's broker is known to be apart from a majority of the members.

    On Mnesia, a broker that is cut off reports no new view while it tries to reach its peers, so their views in Redis
    count too. Those of peers that are heard directly do not, because they also miss a broker that has just booted.
    """
    if o.view is not None and not o.view.sees_majority():
        return True
    missed_by = [
        node
        for node, peer in evidence.others(o).items()
        if node not in limping.heard(o) and peer.view is not None and o.me not in peer.view.running
    ]
    return is_majority(o, missed_by)


def other_member(o: Observation, name: str) -> str | None:
    """Return the other member that the proxy knows by `name`: a node name, or either half of one.

    Returns None if the name matches no member, several members, or this one.
    """
    nodes = [node for node in _members(o) if name in (node, *node.split("@"))]
    return nodes[0] if len(nodes) == 1 and nodes != [o.me] else None


def is_majority(o: Observation, nodes: Collection[str]) -> bool:
    """Tell whether `nodes` include a majority of the cluster's members."""
    members = _members(o)
    return len(members.intersection(nodes)) >= evidence.majority_of(len(members))


def _members(o: Observation) -> frozenset[str]:
    """Return the members that the broker lists, or those in the marker while the broker is not heard."""
    if o.view is not None:
        return o.view.members
    return frozenset(o.disk.marker.members if o.disk.marker is not None else ())


def serves_clients(peer: Announcement) -> bool:
    """Tell whether the peer is confirmed, takes clients, and sees a majority."""
    is_open = peer.broker is BrokerPhase.READY and peer.mutual is True and not peer.drained
    return is_open and peer.view is not None and peer.view.sees_majority()
