"""The records that describe a stack's overlay network, and what follows from its probes. Pure.

Across a broken overlay, a supervisor cannot tell a bad link from a member that is down. A Swarm manager can, because
Swarm's own traffic does not use the overlay. An *end* is a member, or Redis, that Swarm shows as running.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from rmqcluster.cluster.core.links import FaultKind, LinkFault, in_order

DATA_PORT = 4789  # Docker's default for the containers' packets
GOSSIP_PORT = 7946  # over which the hosts learn of each other's containers
# What Docker subtracts from a network's MTU to get that of the containers.
VXLAN_BYTES = 50
IPV6_BYTES = 20
ENCRYPTION_BYTES = 26
KINDS = (FaultKind.NO_NAME, FaultKind.NO_ANSWER, FaultKind.LARGE_PACKETS_LOST)  # each one hides those after it


@dataclass(frozen=True, slots=True)
class OverlayEnd:
    service: str
    node: str  # the member's node name, or `REDIS`
    host_id: str
    host: str
    task_id: str


@dataclass(frozen=True, slots=True)
class FailedProbe:
    """The symptom that every round of probes to one service has shown."""

    service: str
    kind: str  # one of `KINDS`
    largest_bytes: int = 0  # the largest packet that passed, if large ones are lost


@dataclass(frozen=True, slots=True)
class Underlay:
    """How the overlay's packets travel between the hosts."""

    data_port: int = DATA_PORT
    is_encrypted: bool = False
    is_ipv6: bool = False


@dataclass(frozen=True, slots=True)
class Overlay:
    """What a manager has found out about the overlay."""

    running: frozenset[str] = frozenset()  # the members that Swarm shows as running
    faults: tuple[LinkFault, ...] = ()  # one for each pair of hosts
    largest_bytes: int = 0  # the largest packet that passed all links on which large ones are lost
    underlay: Underlay = Underlay()

    @property
    def fitting_mtu(self) -> int:
        """The network's MTU with which the containers send no packet above `largest_bytes`."""
        encryption_bytes = ENCRYPTION_BYTES if self.underlay.is_encrypted else 0
        return self.largest_bytes + VXLAN_BYTES + encryption_bytes + (IPV6_BYTES if self.underlay.is_ipv6 else 0)


def concluded(
    running: frozenset[str],
    ends: Sequence[OverlayEnd],
    failures: Mapping[str, Sequence[FailedProbe]],
    underlay: Underlay,
) -> Overlay:
    """Combine the hosts' failed probes, which are given by host id. `ends` has one end for each host."""
    faults = []
    sizes = []
    for index, first in enumerate(ends):
        for second in ends[index + 1 :]:
            between = [
                failure
                for source, target in ((first, second), (second, first))
                for failure in failures.get(source.host_id, ())
                if failure.service == target.service
            ]
            sizes += [failure.largest_bytes for failure in between if failure.largest_bytes]
            seen_kinds = {failure.kind for failure in between}
            if kind := next((kind for kind in KINDS if kind in seen_kinds), None):
                port = GOSSIP_PORT if kind is FaultKind.NO_NAME else underlay.data_port
                percent = 0 if kind is FaultKind.LARGE_PACKETS_LOST else 100
                faults.append(LinkFault((first.node, second.node), (first.host, second.host), kind, port, percent))
    return Overlay(running, in_order(faults), min(sizes, default=0), underlay)
