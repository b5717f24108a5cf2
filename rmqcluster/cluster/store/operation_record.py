"""Actions on the operation record. Its begin and end are written together with their event, so neither exists alone."""

from dataclasses import replace

from rmqcluster.base.text import printable
from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.operations import Operation, OperationKind
from rmqcluster.cluster.core.records import event_for
from rmqcluster.cluster.store.actor import Actor, holds_lease, note_write
from rmqcluster.cluster.store.contents import Contents

ID_DIGITS = 12  # short enough to read out; there is one operation at a time
ASKER_LIMIT = 200  # characters


def start_operation(s: Contents, me: Actor, act: a.StartOperation) -> bool:
    """If the id exists already, it was written before and the reply was lost.

    During a roll call nothing begins: members write down again what Redis has lost. Without one nobody is there.
    """
    present, passed, age = s.operation, s.get(s.keys.went_back), s.roll_call_seconds
    if act.epoch > 0 and not holds_lease(s, me, act.epoch):
        return False
    if present is not None:
        return present.id == act.id
    if age is not None and age <= me.policy.roll_call_seconds:
        return False
    if passed is not None and s.epoch <= passed and act.kind is not OperationKind.RECOVER:
        return False
    begun = Operation(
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
    s.put(s.keys.operation, begun, act.seconds)
    s.tell(event_for(replace(act, id=begun.id), me.node))
    return True


def claim_operation(s: Contents, me: Actor, act: a.ClaimOperation) -> bool:
    found = s.operation
    if found is None or found.id != act.operation.id or found.executor not in ("", me.node):
        return False
    if act.epoch > 0 and not holds_lease(s, me, act.epoch):
        return False
    s.put(s.keys.operation, replace(found, executor=me.node), found.seconds)
    note_write(s, me)
    return True


def ready_operation(s: Contents, _: Actor, act: a.ReadyOperation) -> bool:
    found, left = s.operation, s.seconds_left(s.keys.operation)
    if found is None or found.id != act.operation.id or left is None:
        return False
    s.put(s.keys.operation, replace(found, ready=True), left)
    return True


def renew_operation(s: Contents, _: Actor, act: a.RenewOperation) -> bool:
    present = s.operation
    if present is None or present.id != act.operation.id:
        return False
    s.put(s.keys.operation, replace(present, seconds=s.clock() - present.since + act.seconds), act.seconds)
    return True


def end_operation(s: Contents, me: Actor, act: a.EndOperation | a.SetMaster) -> bool:
    found = s.operation
    if found is None or act.operation is None or found.id != act.operation.id:
        return False
    s.drop(s.keys.operation)
    note_write(s, me)
    s.tell(event_for(act, me.node))
    return True
