"""Whether members may retire, or replicas be spread, by one reading of Redis. Pure.

Both take several operations, so each answer is one of three: refused, not yet, or the request that comes next.
"""

from dataclasses import dataclass

from rmqcluster.base.commands import Command
from rmqcluster.cluster.control import guards
from rmqcluster.cluster.control import members as m
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.operations import OperationKind, in_words
from rmqcluster.cluster.core.placement import NOBODY_STAYS
from rmqcluster.cluster.core.retirement import is_forgotten


@dataclass(frozen=True, slots=True)
class Turn:
    """What comes next; all is empty when nothing is left to do."""

    request: OperationRequest | None = None
    waits: str = ""  # what may pass by itself
    refusal: str | None = None


def retirement(view: StoreView, leaving: frozenset[str]) -> Turn:
    """The members among `leaving` go one after the other, the last by name first."""
    if waits := _unsettled(view):
        return Turn(waits=waits)
    members = m.listed(view)
    if not (left := members & leaving):
        return Turn()
    refusal = _too_few(view, members - left) or _down(view, left) or _older(view, members, OperationKind.RETIRE)
    if refusal:
        return Turn(refusal=refusal)
    node = max(left, key=lambda one: (m.is_drained(view, one), one))
    absent = _absent(view, members - {node} if _only_drained(view, node) else members)
    alarms = [alarm for alarm in m.alarms(view) if alarm.rpartition(" ")[2] not in left]
    if absent or alarms:
        return Turn(waits=absent or f"there is an alarm ({', '.join(alarms)}): new replicas make it worse")
    return Turn(OperationRequest(OperationKind.RETIRE, node, lost=left))


def spreading(view: StoreView) -> Turn:
    if waits := _unsettled(view):
        return Turn(waits=waits)
    members = m.listed(view)
    if refusal := _older(view, members, OperationKind.SPREAD):
        return Turn(refusal=refusal)
    waits = _absent(view, members) or guards.grow(view) or ""
    return Turn(waits=waits) if waits else Turn(OperationRequest(OperationKind.SPREAD))


def _unsettled(view: StoreView) -> str:
    if view.operation is not None:
        return f"{in_words(view.operation)} is under way"
    proven = any(view.announcements[node].mutual for node in m.broker_views(view))
    return "" if proven else "no confirmed member reports whom its broker lists"


def _too_few(view: StoreView, staying: frozenset[str]) -> str | None:
    """Those that stay have to be a majority of their own size, or they would no longer count as a cluster."""
    if not staying:
        return NOBODY_STAYS
    sizes = {node: said.size for node, said in view.announcements.items() if node in staying}
    if larger := sorted(node for node, size in sizes.items() if len(staying) < majority_of(size)):
        return (
            f"{len(staying)} would be left, too few for RMQCLUSTER_SIZE={sizes[larger[0]]}: "
            f"first restart {', '.join(larger)} with the new size"
        )
    return None


def _down(view: StoreView, leaving: frozenset[str]) -> str | None:
    """One whose broker boots is waited for, and so is one that has left while a member's report is still old."""
    for node in sorted(leaving):
        said = view.announcements.get(node)
        is_busy = said is not None and (is_forgotten(said) or (said.held is None and said.disk in m.DATA))
        if not is_busy and not m.seen_running_by(view, node):
            return f"{node} is down: start it, or if it is gone for good: {Command('forget')} {node}"
    return None


def _older(view: StoreView, members: frozenset[str], kind: OperationKind) -> str | None:
    older = ", ".join(node for node in m.unaware_of(view, kind) if node in members)
    return f"an older rmqcluster runs on {older}, which does not know this command: update it first" if older else None


def _absent(view: StoreView, members: frozenset[str]) -> str:
    found = "; ".join(f"{node} {words}" for node in sorted(members) if (words := m.not_serving(view, node)))
    return f"all members have to serve, and {found}" if found else ""


def _only_drained(view: StoreView, node: str) -> bool:
    said = view.announcements.get(node)
    return said is not None and said.drained and said.broker is BrokerPhase.READY and said.mutual is True
