"""What can be requested by names alone: each with its guard and what follows from it. Pure.

`node` and `to` are what an operator typed; WrongArgument if that is no known node.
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
    """One request, checked against one reading of Redis."""

    request: OperationRequest
    refusal: str | None  # of its guard
    follows: tuple[str, ...] = ()
    is_so: str = ""  # why there is nothing to do


def failover(view: StoreView, to: str | None) -> Plan:
    target = None if to is None else resolve(to, members.known(view))
    was, now = (name(node) if node else "nobody" for node in (view.master, target))
    follows = f"The master label moves from {was} to {now if target else 'another member'}."
    return Plan(OperationRequest(OperationKind.FAILOVER, target=target), guards.failover(view, target), (follows,))


def rebalance(view: StoreView) -> Plan:
    follows = "Leaders of quorum queues move; publishers to a queue whose leader moves pause for a moment."
    return Plan(OperationRequest(OperationKind.REBALANCE), guards.rebalance(view), (follows,))


def drain(view: StoreView, node: str) -> Plan:
    node = resolve(node, members.known(view))
    follows = (
        f"{name(node)} goes into maintenance: no leader, no client; its replicas pause until you revive it.",
        "Until then one more loss may stop queues.",
    )
    is_so = f"{name(node)} is already in maintenance" if members.is_drained(view, node) else ""
    return Plan(OperationRequest(OperationKind.DRAIN, node), guards.drain(view, node), follows, is_so)


def revive(view: StoreView, node: str) -> Plan:
    node = resolve(node, members.known(view))
    return Plan(OperationRequest(OperationKind.REVIVE, node), guards.revive(view, node))


def accept(view: StoreView, node: str, lost: tuple[str, ...]) -> Plan:
    node = resolve(node, members.known(view))
    named, back = {resolve(one, members.known(view)) for one in lost}, rollback(view, node)
    request = OperationRequest(OperationKind.ACCEPT, node, consent=True, lost=back.given_up if back else None)
    refusal = guards.accept(view, node)
    if (said := view.announcements.get(node)) is not None and said.damage:
        follows: tuple[str, ...] = (
            f"{name(node)} boots with DAMAGED FILES: {shown(said.damage)}. It votes as if it had lost nothing.",
            "Confirmed messages may then be lost on ALL members, unless all others are running and have caught up.",
            "Its replicas may never catch up: save what only it has, and then rebuild it as docs/disks.md says.",
        )
        advised = Advice(said.held.do).commands if said.held is not None else []
        follows += tuple(f"Safer: {command}" for command in advised if command.words.startswith(OperationKind.RECOVER))
        return Plan(request, refusal or ("--lost is only for old copies of disks" if named else None), follows)
    if back is None:
        follows = (
            f"{name(node)} continues with an OLD COPY of its disk. Messages confirmed after the copy may be lost,",
            "even if another member that is down has them: if it can be started with its disk, do that instead.",
        )
        too_few = "the old copies that are heard cannot outvote the other disks: start all restored members first"
        return Plan(request, refusal or (too_few if named else None), follows)
    given_up = sorted(back.given_up)
    if (named or back.newer) and named != back.given_up:
        refusal = refusal or f"these disks would be given up; name each of them: --lost {' --lost '.join(given_up)}"
    follows = (
        f"The cluster goes back to the OLD COPY on {names(sorted(back.old))}. What was confirmed after it is LOST.",
        f"Given up: the disk of {names(given_up)}. It never votes again, and its data is kept aside.",
    )
    return Plan(request, refusal, follows)
