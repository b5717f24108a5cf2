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
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.operations import KINDS, OperationKind, is_repair
from rmqcluster.cluster.rules.engine import Outcome
from rmqcluster.cluster.rules.shared import (
    lease_epoch,
    replicas_missing,
    replicas_to_change,
    under_way,
)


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


def replicas_for_joiner(o: Observation) -> object:
    """Return the replicas that the join under way has yet to change: the cause of its growth."""
    return join_under_way(o) and replicas_to_change(o)


def own_growth_is_over(o: Observation) -> bool:
    """Tell whether the record names this member as the grower, and no command of that growth can still be running."""
    operation = evidence.operation(o)
    return operation is not None and operation.grower == o.me and o.busy is None


def join_is_complete(o: Observation) -> bool:
    """Tell whether the subject of a join is a registered member, and all queues are fully replicated.

    A join also counts as complete if only a repair can bring the remaining replicas, because that repair cannot start
    while the join holds the operation record.
    """
    return upkeep.arrived_subject(o) is not None or (join_under_way(o) and repairs.is_awaited_by_join(o))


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
