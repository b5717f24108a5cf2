"""Prepares some operations that need no input but node names, for the command line and the HTTP API. Pure.

Each function takes one reading of Redis (`view`) and returns a `Plan`. The parameters `node`, `to` and `lost` are names
as the operator typed them. WrongArgument is raised if one does not match exactly one known node.
"""

from dataclasses import dataclass

from rmqcluster.base.commands import Advice
from rmqcluster.cluster.control import guards, members
from rmqcluster.cluster.control.names import resolve
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.model import StoreView
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.restores import rollback
from rmqcluster.cluster.status.format import name, names, shown


@dataclass(frozen=True, slots=True)
class Plan:
    """A request for an operation, checked against one reading of Redis, with its consequences for the operator."""

    request: OperationRequest
    refusal: str | None  # why its guard refuses it; None if it may be requested
    follows: tuple[str, ...] = ()  # sentences that describe its consequences
    is_so: str = ""  # why there is nothing to do; "" if there is something


def failover(view: StoreView, to: str | None) -> Plan:
    """Plan to move the master label to the member `to`, or to any other serving member if that is None."""
    target = None if to is None else resolve(to, members.known(view))
    old_master, new_master = (name(node) if node else "nobody" for node in (view.master, target))
    follows = f"The master label moves from {old_master} to {new_master if target else 'another member'}."
    return Plan(OperationRequest(OperationKind.FAILOVER, target=target), guards.failover(view, target), (follows,))


def rebalance(view: StoreView) -> Plan:
    """Plan to spread the leaders of quorum queues evenly over the members."""
    follows = (
        "Leaders of quorum queues move; publishers to a queue whose leader moves pause for a moment. So do the clients "
        "of the queues that dead-letter into it at most once, for up to 8 s."
    )
    return Plan(OperationRequest(OperationKind.REBALANCE), guards.rebalance(view), (follows,))


def drain(view: StoreView, node: str) -> Plan:
    """Plan to put a member into maintenance."""
    node = resolve(node, members.known(view))
    follows = (
        f"{name(node)} goes into maintenance: no leader, no client; its replicas pause until you revive it.",
        "Until then one more loss may stop queues.",
    )
    is_so = f"{name(node)} is already in maintenance" if members.is_drained(view, node) else ""
    request = OperationRequest(OperationKind.DRAIN, node, consent=members.links(view).has_fault(node))
    if members.links(view).aside == node:
        is_so = f"{name(node)} is already set aside"
    elif request.consent:
        is_so = ""
        follows = (
            f"{name(node)} has a bad link or host, so it is set aside: its broker stops until the fault is over.",
            "Its clients are disconnected. Its classic queues are away meanwhile, and lose their transient messages.",
        )
    return Plan(request, guards.drain(view, node), follows, is_so)


def revive(view: StoreView, node: str) -> Plan:
    """Plan to end a member's maintenance."""
    node = resolve(node, members.known(view))
    return Plan(OperationRequest(OperationKind.REVIVE, node), guards.revive(view, node))


def accept(view: StoreView, node: str, lost: tuple[str, ...]) -> Plan:
    """Plan to boot a held member with its damaged files, or with an old copy of its disk.

    If old copies would outvote other disks, the whole cluster goes back to them and gives those disks up. `lost` must
    then name exactly those members. It may be left empty only if none of them is present with a newer disk.
    """
    node = resolve(node, members.known(view))
    named_lost = {resolve(text, members.known(view)) for text in lost}
    rewind = rollback(view, node)
    request = OperationRequest(OperationKind.ACCEPT, node, consent=True, lost=rewind.given_up if rewind else None)
    refusal = guards.accept(view, node)
    if (announcement := view.announcements.get(node)) is not None and announcement.damage:
        follows: tuple[str, ...] = (
            f"{name(node)} boots with DAMAGED FILES: {shown(announcement.damage)}. It votes as if it had lost nothing.",
            "Confirmed messages may then be lost on ALL members, unless all others are running and have caught up.",
            "Its replicas may never catch up: save what only it has, and then rebuild it as docs/disks.md says.",
        )
        advised = Advice(announcement.held.do).commands if announcement.held is not None else []
        follows += tuple(f"Safer: {command}" for command in advised if command.words.startswith(OperationKind.RECOVER))
        return Plan(request, refusal or ("--lost is only for old copies of disks" if named_lost else None), follows)
    if rewind is None:
        follows = (
            f"{name(node)} continues with an OLD COPY of its disk. Messages confirmed after the copy may be lost,",
            "even if another member that is down has them: if it can be started with its disk, do that instead.",
        )
        too_few = "the old copies that are heard cannot outvote the other disks: start all restored members first"
        return Plan(request, refusal or (too_few if named_lost else None), follows)
    given_up = sorted(rewind.given_up)
    if (named_lost or rewind.newer) and named_lost != rewind.given_up:
        refusal = refusal or f"these disks would be given up; name each of them: --lost {' --lost '.join(given_up)}"
    follows = (
        f"The cluster goes back to the OLD COPY on {names(sorted(rewind.old))}. What was confirmed after it is LOST.",
        f"Given up: the disk of {names(given_up)}. It never votes again, and its data is kept aside.",
    )
    return Plan(request, refusal, follows)
