"""The last checks before a step of an operation, above all before a member is removed or admitted.

They are pure. `OperationRunner` gives them a fresh inspection of the queues (`report`), a fresh reading of Redis
(`view`), and the observation `o` on which the operation was begun. Each raises OperationRefused, or NotYet if the
obstacle may go away by itself while the operation still has time.
"""

from rmqcluster.base.text import listed
from rmqcluster.cluster.core import evidence, renewal, upkeep
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Observation, StoreView
from rmqcluster.cluster.core.operations import CATCH_UP_SECONDS, Operation, OperationKind, patience_seconds
from rmqcluster.cluster.core.queues.facts import QueueReport, critical_without
from rmqcluster.cluster.core.records import REPLACING
from rmqcluster.cluster.core.versions import join_refusal
from rmqcluster.errors import OperationRefused, RmqclusterError


class NotYet(RmqclusterError):
    """A prerequisite is still pending, so nothing was begun."""


class Stalled(RmqclusterError):
    """The operation has made no progress for too long, so no further step is begun."""


def check_progress(operation: Operation, o: Observation) -> None:
    """Raise Stalled if the operation has stalled. A stop has a time budget of its own."""
    if operation.kind is not OperationKind.STOP and renewal.has_stalled(o):
        seconds = patience_seconds(operation.kind, o.policy)
        raise Stalled(f"it has made no progress for {seconds:.0f} s: unfinished work is evaluated again")


def is_young(operation: Operation, o: Observation) -> bool:
    """Tell whether the operation is younger than CATCH_UP_SECONDS, and so may still wait for a prerequisite."""
    seconds_left = o.store.operation_left_seconds if o.store is not None else 0.0
    return operation.seconds - seconds_left < CATCH_UP_SECONDS


def check_spared(node: str, report: QueueReport, operation: Operation, o: Observation) -> None:
    """Check that no queue loses its majority if `node` is removed.

    A queue whose only replica is on `node` is not considered here. If other replicas only have to catch up, a young
    operation waits for them. That can take a while: a member that dies while it becomes a queue's leader leaves the
    queue without one for half a minute (measured on 3.10.8).
    """
    critical = critical_without(report, node)
    if not critical:
        return
    queues = listed(critical)
    if is_young(operation, o) and not critical_without(report, node, in_the_end=True):
        raise NotYet(f"it waits for other replicas of {queues} to catch up")
    raise OperationRefused(f"without {node} no majority is left for {queues}: bring replicas back")


def check_gone(node: str, report: QueueReport, operation: Operation, o: Observation, view: StoreView) -> None:
    """Check that the broker of `node` is really down. RabbitMQ itself would also remove a node that is only paused.

    Every other running member has to announce whom it sees, and none may see `node`. Missing announcements prove
    nothing, because Redis may just have been emptied. For a `replace`, this also checks that the node may be replaced.
    """
    announcement = view.announcements.get(node)
    broker_views = {name: other.view for name, other in view.announcements.items() if other.view is not None}
    witnesses = sorted(
        name for name, broker_view in broker_views.items() if name != node and node in broker_view.running
    )
    is_running = node == o.me or node in report.running or node in view.heartbeats or bool(witnesses)
    if announcement is not None and _gives_up_data(operation, announcement):
        if is_running or announcement.state != REPLACING:
            reason = f"the broker of {node} is still trying to boot"
            raise NotYet(reason) if is_young(operation, o) else OperationRefused(f"{reason}: try again if that fails")
    elif is_running:
        source = f", as reported by {', '.join(witnesses)}" if witnesses else ""
        raise OperationRefused(f"{node} runs{source}: only a member that is down can be removed")
    if announcement is not None and announcement.broker is not BrokerPhase.DOWN:
        raise OperationRefused(f"the broker of {node} is {announcement.broker}: stop it first")
    if silent_members := sorted(report.running - broker_views.keys() - {o.me}):
        reason = f"{', '.join(silent_members)} runs and does not report whether it sees {node}"
        raise NotYet(reason) if is_young(operation, o) else OperationRefused(f"{reason}: check its supervisor")
    if operation.kind is OperationKind.REPLACE:
        _check_replaceable(node, view, operation, o)


def check_unlisted(subject: str, o: Observation) -> None:
    """Check that the node that asks to join is not a wiped member, which has to be replaced instead."""
    if evidence.store_is_steady(o) and subject in upkeep.wiped(o):
        raise OperationRefused(
            f"{subject} has no data on its disk and is still listed: its old membership is removed first"
        )


def check_place(subject: str, report: QueueReport, o: Observation) -> None:
    """Check that `subject` is listed as a member already, or that the cluster has fewer members than its size.

    If the subject was configured with a larger RMQCLUSTER_SIZE than this member, its size counts.
    """
    announcement = o.store.announcements.get(subject) if o.store is not None else None
    size = max(o.policy.size, announcement.size if announcement is not None else 0)
    if subject not in report.members and len(report.members) >= size:
        raise OperationRefused(
            f"{subject} would be one more than the {size} members of RMQCLUSTER_SIZE: start it with a larger one, "
            "or forget the member that it replaces"
        )


def _check_replaceable(node: str, view: StoreView, operation: Operation, observation: Observation) -> None:
    """Check that `node` has no data that counts, that it may join again, and that nobody waits for its old disk."""
    announcement = view.announcements.get(node)
    refusal = f"{node} cannot be replaced"
    if announcement is None:
        raise OperationRefused(f"{refusal}: it is not heard; start it with an empty volume first")
    if announcement.disk not in (DiskKind.BLANK, DiskKind.AMNESIC) and not _gives_up_data(operation, announcement):
        reason = f"it announces a disk that is not blank ({announcement.disk})"
        raise OperationRefused(f"{refusal}: {reason}; start it with an empty volume first")
    if version_obstacle := join_refusal(node, view.announcements.values()):
        raise OperationRefused(f"{refusal}: {version_obstacle}")
    if not operation.consent and (reason_to_wait := upkeep.disk_may_return(observation, node, announcement)):
        raise OperationRefused(f"{node} is not replaced by itself any more: {reason_to_wait}")


def _gives_up_data(operation: Operation, subject: Announcement) -> bool:
    """Tell whether the operator has agreed to replace a member whose broker cannot boot with its data."""
    return operation.kind is OperationKind.REPLACE and operation.consent and subject.cannot_boot
