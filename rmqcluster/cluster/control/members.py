"""Answers questions about the members from one reading of Redis (`view`), for the operator's commands. Pure.

A broker *lists* the nodes that it regards as members, whether they run or not. What is unknown counts as no evidence.
"""

from rmqcluster.cluster.core.disk import CLUSTER_DATA
from rmqcluster.cluster.core.links import LinkFindings, merged
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, StoreView, View
from rmqcluster.cluster.core.operations import OperationKind

BLANKS = (DiskKind.BLANK, DiskKind.AMNESIC)  # the kinds of disk that have no usable data
DATA = CLUSTER_DATA


def broker_views(view: StoreView) -> dict[str, View]:
    """Return the view that each ready broker announces, by node name."""
    announcements = view.announcements.items()
    return {
        node: member.view
        for node, member in announcements
        if member.view is not None and member.broker is BrokerPhase.READY
    }


def listed(view: StoreView) -> frozenset[str]:
    """Return the nodes that any broker lists. If there are confirmed members, only their brokers count."""
    views = broker_views(view)
    confirmed_views = {node: broker_view for node, broker_view in views.items() if view.announcements[node].mutual}
    return frozenset().union(*(broker_view.members for broker_view in (confirmed_views or views).values()))


def known(view: StoreView) -> frozenset[str]:
    """Return every node that Redis, a broker or a disk names."""
    announcements = view.announcements.values()
    member_lists = (
        member.listed | (member.view.members if member.view is not None else frozenset()) for member in announcements
    )
    return frozenset(view.announcements) | view.members | frozenset(view.heartbeats) | frozenset().union(*member_lists)


def seen_running_by(view: StoreView, node: str) -> list[str]:
    """Return the other members whose brokers see the broker of `node` running."""
    return sorted(
        other for other, broker_view in broker_views(view).items() if other != node and node in broker_view.running
    )


def links(view: StoreView) -> LinkFindings:
    """Return what the members have found wrong with their links."""
    return merged(member.links for _, member in sorted(view.announcements.items()))


def not_serving(view: StoreView, node: str) -> str:
    """Return why `node` does not count as a serving member, as words to follow its name, or "" if it does."""
    announcement = view.announcements.get(node)
    if announcement is None:
        return "does not report to Redis"
    if announcement.held is not None:
        return "is held"
    if is_stopping(view, node):
        return "is stopping"
    if announcement.broker is not BrokerPhase.READY:
        return f"has a broker that is {announcement.broker}"
    if announcement.drained:
        return "is in maintenance"
    if announcement.mutual is not True:
        return "is not a confirmed member"
    if node not in view.members:
        return "is not registered"
    return "" if node in view.heartbeats else "has no heartbeat"


def serving(view: StoreView) -> frozenset[str]:
    """Return the listed members that serve, as `not_serving` judges it. A drained member does not count."""
    return frozenset(node for node in listed(view) if not not_serving(view, node))


def is_stopping(view: StoreView, node: str) -> bool:
    """Tell whether `node` announces that it was asked to stop, or that its broker is shutting down."""
    announcement = view.announcements.get(node)
    return announcement is not None and (
        announcement.broker is BrokerPhase.STOPPING or announcement.state == "stopping"
    )


def is_drained(view: StoreView, node: str) -> bool:
    """Tell whether `node` announces that it is in maintenance."""
    announcement = view.announcements.get(node)
    return announcement is not None and announcement.drained


def on_the_way(view: StoreView) -> list[str]:
    """Return the nodes whose broker is booting or running, but which are neither confirmed yet nor held."""
    active_phases = (BrokerPhase.STARTING, BrokerPhase.READY)
    announcements = view.announcements.items()
    return sorted(
        node
        for node, member in announcements
        if member.broker in active_phases and member.mutual is not True and member.held is None
    )


def unaware_of(view: StoreView, kind: OperationKind) -> list[str]:
    """Return the nodes whose release of rmqcluster does not know this kind of operation.

    They would ignore its record, and might begin another operation beside it.
    """
    return sorted(
        node for node, announcement in view.announcements.items() if kind.value not in announcement.operations
    )


def alarms(view: StoreView) -> list[str]:
    """Return the resource alarms that any broker reports, each once, as in "disk rabbit@a"."""
    return sorted({alarm for broker_view in broker_views(view).values() for alarm in broker_view.alarms})
