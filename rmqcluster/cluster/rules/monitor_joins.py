"""The conditions and outcomes by which the monitor admits a joiner, adds its replicas, and ends the join.

They apply to a rejoin and a replacement too, and their rules are in the table of `monitor_operations.py`. The record is
`ready` once its subject is admitted and may boot. Its `grower` is the member whose command may be adding replicas.
"""

from rmqcluster.cluster.core import evidence, repairs, upkeep
from rmqcluster.cluster.core.actions import (
    EndOperation,
    Perform,
    ReleaseGrowth,
)
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.operations import KINDS, OperationKind, is_repair
from rmqcluster.cluster.rules.engine import Outcome
from rmqcluster.cluster.rules.shared import (
    lease_epoch,
    replicas_missing,
    store,
    under_way,
)


def joiner_is_listed(o: Observation) -> bool:
    """Tell whether the node that asks to join is wiped, so that the cluster or its queues still list it.

    It would vote for replicas that it no longer has. A joiner that was admitted is booting by now, whatever its last
    announcement says. It counts as wiped only if this broker has missed it for longer than an announcement lasts, which
    means that it has joined and lost its disk again.
    """
    operation = evidence.operation(o)
    if (
        operation is None
        or operation.kind not in (OperationKind.JOIN, OperationKind.REJOIN)
        or not evidence.store_is_steady(o)
    ):
        return False
    missed_at = o.missed_since.get(operation.subject, o.now)
    patience_seconds = o.policy.ttl_seconds + o.policy.heartbeat_seconds
    return operation.subject in upkeep.wiped(o) and (not operation.ready or o.waited(missed_at, patience_seconds))


def joiner_lost_its_data(o: Observation) -> bool:
    """Tell whether the subject of a join or a replacement has become a member, and is now wiped or damaged.

    A member that is being replaced looks the same at first. So its absence must have begun after the operation did, and
    have lasted longer than an announcement.
    """
    if not join_under_way(o) or not under_way(o).ready or o.busy is not None or not evidence.store_is_steady(o):
        return False
    subject = under_way(o).subject
    announced = evidence.others(o).get(subject)
    is_damaged = announced is not None and bool(announced.damage) and announced.broker is BrokerPhase.DOWN
    missed_seconds = o.now - o.missed_since.get(subject, o.now)
    is_new_absence = (
        o.policy.ttl_seconds + o.policy.heartbeat_seconds <= missed_seconds < store(o).operation_age_seconds
    )
    return is_new_absence and (is_damaged or subject in upkeep.wiped(o))


def joiner_to_admit(o: Observation) -> bool:
    """Tell whether a node asks to join, and the lease holder has yet to check that no queue still lists its name."""
    operation = evidence.operation(o)
    asks_to_join = (
        operation is not None and operation.kind in (OperationKind.JOIN, OperationKind.REJOIN) and not operation.ready
    )
    is_idle = o.busy is None and not upkeep.failed_just_now(o)
    return operation is not None and asks_to_join and operation.id not in o.handled and is_idle


def join_under_way(o: Observation) -> bool:
    """Tell whether the current operation is a join, a rejoin or a replacement."""
    operation = evidence.operation(o)
    return operation is not None and KINDS[operation.kind].joins


def joiner_lacks_replicas(o: Observation) -> bool:
    """Tell whether the subject of a join is now a running member, and the last inspection found missing replicas."""
    operation = evidence.operation(o)
    subject = operation.subject if operation is not None and join_under_way(o) else None
    has_arrived = o.view is not None and subject in upkeep.live_members(o) & o.view.running
    return has_arrived and under_way(o).grower in ("", o.me) and o.busy is None and replicas_missing(o)


def own_growth_is_over(o: Observation) -> bool:
    """Tell whether the record names this member as the grower, and no command of that growth can still be running."""
    operation = evidence.operation(o)
    return operation is not None and operation.grower == o.me and o.busy is None and not upkeep.growth_may_go_on(o)


def join_is_complete(o: Observation) -> bool:
    """Tell whether the subject of a join is a registered member, and all queues are fully replicated.

    A join also counts as complete if only a repair can bring the remaining replicas, because that repair cannot start
    while the join holds the operation record.
    """
    return upkeep.arrived_subject(o) is not None or (join_under_way(o) and repairs.is_awaited_by_join(o))


def refuse_join(o: Observation) -> Outcome:
    """Refuse the join of a wiped member, which has to be replaced instead."""
    operation = under_way(o)
    text = f"{operation.subject} has no data on its disk and is still listed: its old membership is removed first"
    return Outcome((EndOperation(operation, "refused", text),), text)


def end_for_lost_data(o: Observation) -> Outcome:
    """End the join as failed, so that its subject can be replaced."""
    operation = under_way(o)
    text = f"{operation.subject} had joined, and its new data is lost or damaged"
    return Outcome((EndOperation(operation, "failed", text),), text)


def admit(o: Observation) -> Outcome:
    """Run the first part of a join: check that no queue lists the joiner, and then allow it to boot."""
    operation = under_way(o)
    text = f"{operation.subject} may join: no queue lists a replica on it"
    return Outcome((Perform(operation, lease_epoch(o)),), text)


def grow_for_join(o: Observation) -> Outcome:
    """Run the second part of a join: add the missing replicas."""
    operation = under_way(o)
    text = f"{operation.subject} has joined: {upkeep.missing_replicas(o)} replicas are grown"
    return Outcome((Perform(operation, lease_epoch(o), part=2),), text)


def release_growth(o: Observation) -> Outcome:
    """Clear the grower, so that the join can end, or another member can add the remaining replicas."""
    return Outcome((ReleaseGrowth(under_way(o)),))


def complete_join(o: Observation) -> Outcome:
    """End the join as done, and say whether any replicas are still missing."""
    operation = under_way(o)
    replicas = (
        "some replicas are withheld: see status" if upkeep.withholds_replicas(o) else "every queue has its replicas"
    )
    if not upkeep.is_fully_replicated(o):
        replicas = "some replicas wait for a repair: see status"
    text = f"{operation.subject} is a member and {replicas}"
    if is_repair(operation):
        return Outcome((EndOperation(operation, "done", f"{operation.why}. Now {text}"),), text)
    return Outcome((EndOperation(operation, "done", text),), text)
