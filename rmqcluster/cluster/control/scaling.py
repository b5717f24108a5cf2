"""Decides the next step in retiring members or spreading replicas, from one reading of Redis (`view`). Pure.

Both take several operations, so the caller asks repeatedly. Each answer is a `Turn`.
"""

from dataclasses import dataclass

from rmqcluster.base.commands import Command
from rmqcluster.cluster.control import guards, members
from rmqcluster.cluster.control.request import OperationRequest
from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import BrokerPhase, StoreView
from rmqcluster.cluster.core.operations import OperationKind, in_words
from rmqcluster.cluster.core.placement import NOBODY_STAYS
from rmqcluster.cluster.core.retirement import is_forgotten


@dataclass(frozen=True, slots=True)
class Turn:
    """The next step: a request to submit, a reason to wait, or a refusal. If all are empty, nothing is left to do."""

    request: OperationRequest | None = None
    waits: str = ""  # an obstacle that may pass by itself
    refusal: str | None = None


def retirement(view: StoreView, leaving: frozenset[str]) -> Turn:
    """Return the next step in retiring the members in `leaving`.

    They go one after the other: a drained member first, and otherwise the last by name. An alarm on a member that
    leaves is no reason to wait.
    """
    if wait_reason := _unsettled(view):
        return Turn(waits=wait_reason)
    listed = members.listed(view)
    if not (still_leaving := listed & leaving):
        return Turn()
    if refusal := _too_few(view, listed - still_leaving) or _down(view, still_leaving):
        return Turn(refusal=refusal)
    node = max(still_leaving, key=lambda member: (members.is_drained(view, member), member))
    absent = _absent(view, listed - {node} if _only_drained(view, node) else listed)
    alarms = [alarm for alarm in members.alarms(view) if alarm.rpartition(" ")[2] not in still_leaving]
    if absent or alarms:
        return Turn(waits=absent or f"there is an alarm ({', '.join(alarms)}): new replicas make it worse")
    return Turn(OperationRequest(OperationKind.RETIRE, node, lost=still_leaving))


def spreading(view: StoreView) -> Turn:
    """Return the next step in spreading the replicas evenly over the members.

    The `Turn` is never empty, because `view` does not show where the replicas are. Only the outcome of the operation
    tells whether they are spread.
    """
    if wait_reason := _unsettled(view):
        return Turn(waits=wait_reason)
    listed = members.listed(view)
    wait_reason = _absent(view, listed) or guards.grow(view) or ""
    return Turn(waits=wait_reason) if wait_reason else Turn(OperationRequest(OperationKind.SPREAD))


def _unsettled(view: StoreView) -> str:
    """Return a reason to wait if an operation runs or no confirmed member reports its view, and "" otherwise."""
    if view.operation is not None:
        return f"{in_words(view.operation)} is under way"
    is_any_confirmed = any(view.announcements[node].mutual for node in members.broker_views(view))
    return "" if is_any_confirmed else "no confirmed member reports whom its broker lists"


def _too_few(view: StoreView, staying: frozenset[str]) -> str | None:
    """Refuse unless the members that stay are a majority of the size that each of them is configured with.

    They would otherwise no longer count as a cluster.
    """
    if not staying:
        return NOBODY_STAYS
    sizes = {node: announcement.size for node, announcement in view.announcements.items() if node in staying}
    if with_larger_size := sorted(node for node, size in sizes.items() if len(staying) < majority_of(size)):
        return (
            f"{len(staying)} would be left, too few for RMQCLUSTER_SIZE={sizes[with_larger_size[0]]}: "
            f"first restart {', '.join(with_larger_size)} with the new size"
        )
    return None


def _down(view: StoreView, leaving: frozenset[str]) -> str | None:
    """Refuse if one of the leaving members is down, since it then cannot hand over its replicas.

    A member whose broker may still boot is waited for instead. So is one that has already left, while another member's
    outdated view still lists it.
    """
    for node in sorted(leaving):
        announcement = view.announcements.get(node)
        is_worth_waiting = announcement is not None and (
            is_forgotten(announcement) or (announcement.held is None and announcement.disk in members.DATA)
        )
        if not is_worth_waiting and not members.seen_running_by(view, node):
            return f"{node} is down: start it, or if it is gone for good: {Command('forget')} {node}"
    return None


def _absent(view: StoreView, nodes: frozenset[str]) -> str:
    """Say which of `nodes` do not serve and why, or return "" if all do."""
    problems = "; ".join(f"{node} {reason}" for node in sorted(nodes) if (reason := members.not_serving(view, node)))
    return f"all members have to serve, and {problems}" if problems else ""


def _only_drained(view: StoreView, node: str) -> bool:
    """Tell whether `node` is in maintenance, but otherwise a running and confirmed member."""
    announcement = view.announcements.get(node)
    return (
        announcement is not None
        and announcement.drained
        and announcement.broker is BrokerPhase.READY
        and announcement.mutual is True
    )
