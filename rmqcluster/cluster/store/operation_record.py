"""The actions on the operation record: the one Redis key that requests an operation and locks out all others.

`start_operation` and `end_operation` each add an event to the history in the same write. The record also expires at the
operation's deadline, which writes no event.

`s` is the reading of Redis that a function reads and changes, and `me` is the supervisor or command that acts. An
action returns False if its condition does not hold. To start or claim an operation with an epoch above 0, the actor has
to hold the lease of that epoch.
"""

from dataclasses import replace
from typing import Any

from rmqcluster.base.text import printable
from rmqcluster.cluster.core import actions
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.records import event_for
from rmqcluster.cluster.store.actor import Actor, holds_lease, note_write
from rmqcluster.cluster.store.contents import Contents

ID_DIGITS = 12  # short enough to read out; there is one operation at a time
ASKER_LIMIT = 200  # the most characters in the description of who requested an operation
WITHOUT_A_MAJORITY = (OperationKind.RECOVER, OperationKind.ACCEPT)  # no lease holder may be left to raise the epoch


def start_operation(s: Contents, me: Actor, act: actions.StartOperation) -> bool:
    """Write the record of a new operation, unless another one is under way.

    If the record already has this id, an earlier attempt succeeded and only its reply was lost, so that counts as
    success.

    No operation begins during a roll call, while members may still restore a record that Redis has lost. If no roll
    call has ever begun, there is no member to wait for. After Redis went back to an older copy, only `recover` and
    `accept` may begin until the epoch has risen, or the key `went_back` has expired.
    """
    current = s.operation
    went_back_epoch = s.get(s.keys.went_back)
    roll_call_age = s.roll_call_seconds
    if act.epoch > 0 and not holds_lease(s, me, act.epoch):
        return False
    if current is not None:
        return current.id == act.id
    if roll_call_age is not None and roll_call_age <= me.policy.roll_call_seconds:
        return False
    if went_back_epoch is not None and s.epoch <= went_back_epoch and act.kind not in WITHOUT_A_MAJORITY:
        return False
    operation = Operation(
        id=act.id or me.draw(ID_DIGITS),
        kind=act.kind,
        subject=act.subject,
        executor=act.executor,
        by=printable(act.by, ASKER_LIMIT),
        epoch=act.epoch or s.epoch,
        since=s.clock(),
        seconds=act.seconds,
        consent=act.consent,
        target=act.target,
        why=printable(act.why),
        lost=act.lost,
    )
    s.put(s.keys.operation, operation, act.seconds)
    s.tell(event_for(replace(act, id=operation.id), me.node))
    return True


def claim_operation(s: Contents, me: Actor, act: actions.ClaimOperation) -> bool:
    """Make the actor the operation's executor, unless another node is. The deadline then counts from now."""
    current = s.operation
    if current is None or current.id != act.operation.id or current.executor not in ("", me.node):
        return False
    if act.epoch > 0 and not holds_lease(s, me, act.epoch):
        return False
    s.put(s.keys.operation, replace(current, executor=me.node), current.seconds)
    note_write(s, me)
    return True


def ready_operation(s: Contents, _: Actor, act: actions.ReadyOperation) -> bool:
    """Mark the operation as ready, which lets its subject boot and join. The deadline stays the same."""
    return _amend(s, act.operation, ready=True)


def claim_growth(s: Contents, me: Actor, act: actions.ClaimGrowth) -> bool:
    """Make the lease holder the grower of a join, unless another node is."""
    is_free = s.operation is not None and s.operation.grower in ("", me.node)
    return is_free and holds_lease(s, me, act.epoch) and _amend(s, act.operation, grower=me.node)


def release_growth(s: Contents, _: Actor, act: actions.ReleaseGrowth) -> bool:
    """Clear the grower of a join, unless it has changed since the actor read the record."""
    is_unchanged = s.operation is not None and s.operation.grower == act.operation.grower
    return is_unchanged and _amend(s, act.operation, grower="")


def _amend(s: Contents, operation: Operation, **changes: Any) -> bool:
    """Change fields of the record, if it is still that of `operation`. The deadline stays the same."""
    current = s.operation
    seconds_left = s.seconds_left(s.keys.operation)
    if current is None or current.id != operation.id or seconds_left is None:
        return False
    s.put(s.keys.operation, replace(current, **changes), seconds_left)
    return True


def renew_operation(s: Contents, _: Actor, act: actions.RenewOperation) -> bool:
    """Move the operation's deadline to `act.seconds` from now."""
    current = s.operation
    if current is None or current.id != act.operation.id:
        return False
    seconds = max(0.0, s.clock() - current.since) + act.seconds
    s.put(s.keys.operation, replace(current, seconds=seconds, renewals=current.renewals + 1), act.seconds)
    return True


def end_operation(s: Contents, me: Actor, act: actions.EndOperation | actions.SetMaster) -> bool:
    """Delete the record and add its outcome to the history, if it is still the record of this operation.

    It stays if another node has claimed it since the actor read it, because that node's command may be running.
    """
    current = s.operation
    if current is None or act.operation is None or current.id != act.operation.id:
        return False
    if current.executor not in (act.operation.executor, me.node, ""):
        return False
    if isinstance(act, actions.EndOperation) and act.if_unchanged and current != act.operation:
        return False
    s.drop(s.keys.operation)
    note_write(s, me)
    s.tell(event_for(act, me.node))
    return True
