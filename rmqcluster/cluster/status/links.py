"""The status check for bad links, stalling hosts, and a member that is cut off or set aside.

A *check* takes a `Picture` of the cluster and yields `Note`s (both in `picture.py`). A note has a fact, what happens
next by itself, and what the operator should do. `summary.py` runs the checks.
"""

from collections.abc import Iterator

from rmqcluster.base.commands import UP, Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.links import REDIS, FaultKind, LinkFault
from rmqcluster.cluster.status.picture import Note, Picture

LINKS_LISTED_MAX = 3
_REMEDIES: dict[str, str] = {
    FaultKind.NO_NAME: "check the DNS of {hosts}",
    FaultKind.NO_ANSWER: "check the firewalls and the routes of {hosts}",
    FaultKind.LARGE_PACKETS_LOST: "check the MTU of {hosts}, and of any overlay or tunnel on the way",
    FaultKind.LOSSY: "check the cables, network cards and switch ports of {hosts}",
    FaultKind.STALLING: "check {hosts} for a CPU limit, stolen time, swapping or pauses of the VM",
}


def notes(picture: Picture) -> Iterator[Note]:
    """Report what the members have found out about their links, and what follows from it."""
    for isolated in picture.cut_off:
        location = f"{isolated}{picture.place(isolated)}"
        yield Note(
            f"{location} is CUT OFF: neither Redis nor any other member's host answers it",
            f"{isolated} rejoins by itself when it reaches the others",
            steps(
                f"check the network of {location}",
                "ask for the status on another host, since the others may serve. If they are down, power them on",
            ),
            essential=True,
        )
    faults = picture.links.faults
    explained = {fault.nodes for fault in picture.sources.overlay.faults}  # `overlay.py` names these
    for fault in faults:
        if fault.nodes in explained:
            continue
        yield Note(str(fault), do=_remedy(fault.kind, faults), essential=REDIS not in fault.nodes)
    if node := picture.links.aside:
        yield Note(
            f"{node} SET ASIDE{picture.place(node)}: its broker is stopped so that no client waits for it",
            f"{node} returns with its data once it has been sound for a while, or at once if another member is lost",
            "" if faults else Advice("if the fault is repaired, you can end the wait: ", Command(f"revive {node}")),
            essential=True,
        )
    elif picture.is_hampered:
        yield _outlook(picture)
        if picture.links.obstacle:
            yield Note("", "until the fault is over, no replica is added or rebuilt by itself", _acceptance(faults))


def _remedy(kind: str, faults: tuple[LinkFault, ...]) -> str:
    """Return the advice for all faults of one kind. It names the hosts that they have in common, if there are any."""
    ends = [set(fault.hosts) for fault in faults if fault.kind == kind]
    hosts = set.intersection(*ends) or set.union(*ends)
    return _REMEDIES.get(kind, "check the network of {hosts}").format(hosts=" and ".join(sorted(hosts)))


def _acceptance(faults: tuple[LinkFault, ...]) -> str:
    """Say how to accept the lossy links between members, or return "" if there are none."""
    links = ["/".join(fault.nodes) for fault in faults if fault.kind == FaultKind.LOSSY and REDIS not in fault.nodes]
    if not links:
        return ""
    addition = ",".join(links) if len(links) <= LINKS_LISTED_MAX else f"each lossy link, such as {links[0]},"
    return Advice(f"if clients work well, accept the loss: add {addition} to RMQCLUSTER_ACCEPTED_LINKS, and run: ", UP)


def _outlook(picture: Picture) -> Note:
    """Say whether a member will be set aside, and if not, how the operator can do that."""
    findings = picture.links
    outlook = f"{findings.limping} gets no new clients" if findings.limping else ""
    if outlook and not findings.obstacle:
        return Note("", f"{outlook}, and is set aside if this lasts")
    ends = [node for fault in findings.faults if REDIS not in fault.nodes for node in fault.nodes]
    node = findings.limping or max(ends, key=lambda end: (ends.count(end), end))
    advice: str = Advice("if clients wait, set one member aside yourself: ", Command(f"drain {node}"))
    if node not in findings.drainable:
        advice = f"if clients wait, you can stop the service or the host of {node}. A queue that needs it stops too"
    elif picture.sources.store is None:
        advice = f"if clients wait, stop the service or the host of {node}"
    reason = f"no member is set aside: {findings.obstacle}" if findings.obstacle else ""
    return Note(reason, outlook, advice if _others_are_majority(picture, node) else "", essential=True)


def _others_are_majority(picture: Picture, node: str) -> bool:
    others = (member for member in picture.members if member.node != node)
    return sum(member.serves and member.takes_clients for member in others) >= picture.needed
