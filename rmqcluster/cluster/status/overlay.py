"""The status check for a stack's broken overlay network. `up` and `doctor` print the same notes."""

from collections.abc import Iterator, Sequence

from rmqcluster.base.commands import DOWN, UP, Advice, Command, LiteralCommand, Shell
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core.links import FaultKind, LinkFault
from rmqcluster.cluster.core.overlay import GOSSIP_PORT, KINDS, Overlay
from rmqcluster.cluster.status.format import advice_for, names, shown
from rmqcluster.cluster.status.picture import Note, Picture


def notes(picture: Picture) -> Iterator[Note]:
    """Report the faults that a Swarm manager has found."""
    return described(picture.sources.overlay, picture.sources.operator_shell)


def instead_of_starting(picture: Picture) -> str:
    """Return the advice for members that are missing although Swarm runs all of them, or "" if there are none."""
    running = picture.sources.overlay.running
    seen = {member.node for member in picture.members if member.running or picture.said(member.node)}
    if len(running) < picture.total or running <= seen:
        return ""
    missing = sorted(running - seen)
    return Advice(
        f"Swarm runs {names(missing)}. Find what keeps a member out in its log: ", Command(f"logs {missing[0]}")
    )


def described(overlay: Overlay, shell: Shell) -> Iterator[Note]:
    """Yield a note for each kind of fault: the hosts, what was seen, and the likely cure."""
    for kind in KINDS:
        if faults := [fault for fault in overlay.faults if fault.kind == kind]:
            pairs = ", ".join(" and ".join(map(shown, fault.hosts)) for fault in faults)
            symptom, cure = _symptom_and_cure(kind, overlay, _suspects(faults))
            yield Note(f"BROKEN OVERLAY between {pairs}: {symptom}", do=advice_for(shell, cure), essential=True)


def _suspects(faults: Sequence[LinkFault]) -> str:
    """Name the hosts that all these faults have in common, or else all their hosts."""
    pairs = [set(fault.hosts) for fault in faults]
    return ", ".join(map(shown, sorted(set.intersection(*pairs) or set.union(*pairs))))


def _symptom_and_cure(kind: FaultKind, overlay: Overlay, hosts: str) -> tuple[str, Advice]:
    where = f"on {hosts}, only for the Swarm's other hosts, and also in your provider's firewall"
    if kind is FaultKind.NO_NAME:
        return "the containers run, but cannot resolve each other's names", steps(
            f"open {GOSSIP_PORT}/tcp and {GOSSIP_PORT}/udp {where}",
            "wait two minutes. If the names are still missing, restart Docker there, one host at a time",
        )
    if kind is FaultKind.NO_ANSWER:
        encryption = " and IP protocol 50 (ESP)" if overlay.underlay.is_encrypted else ""
        return "the containers run and their names resolve, but no packet is answered", steps(
            f"open {overlay.underlay.data_port}/udp{encryption} {where}",
            Advice(
                "if it is open and the hosts run on VMware, turn off the checksum offload of each one's network card: ",
                LiteralCommand("ethtool -K INTERFACE tx-checksum-ip-generic off"),
            ),
        )
    return f"packets of up to {overlay.largest_bytes:,} bytes pass, and larger ones are lost", steps(
        f"set NETWORK_MTU={overlay.fitting_mtu} in .env",
        "detach any application from the stack's network, or Docker keeps that network as it is",
        Advice("stop the stack, since Docker cannot change a network in place. Its data stays: ", DOWN),
        Advice("start it again: ", UP),
    )
