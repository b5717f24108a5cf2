"""Actions on names, the monitor's lease, membership and the master label. Refused (False) when the condition fails."""

from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.model import Lease
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.records import event_for
from rmqcluster.cluster.store.actor import (
    Actor,
    holds_claim,
    holds_lease,
    name_belongs_to_another,
    next_epoch,
    own_name,
)
from rmqcluster.cluster.store.contents import Contents
from rmqcluster.cluster.store.keys import WENT_BACK_SECONDS
from rmqcluster.cluster.store.operation_record import end_operation


def take_ownership(s: Contents, me: Actor, act: a.TakeOwnership) -> bool:
    owner = s.owner(me.node)
    if (owner.instance if owner is not None else None) != act.replaces:
        return False
    own_name(s, me, 0)
    return True


def take_lease(s: Contents, me: Actor, act: a.TakeLease) -> bool:
    if s.lease is not None or name_belongs_to_another(s, me):
        return False
    s.put(s.keys.lease, Lease(me.node, me.instance, next_epoch(s, me, act.floor)), me.policy.ttl_seconds)
    return True


def release_lease(s: Contents, me: Actor, _: a.ReleaseLease) -> bool:
    if not holds_lease(s, me):
        return False
    s.drop(s.keys.lease)
    return True


def remove_member(s: Contents, me: Actor, act: a.RemoveMember) -> bool:
    if not holds_lease(s, me, act.epoch) or act.node not in s.members or s.has_heartbeat(act.node):
        return False
    s.remove(s.keys.members, act.node)
    return True


def set_master(s: Contents, me: Actor, act: a.SetMaster) -> bool:
    if not holds_lease(s, me, act.epoch) or s.master != act.replaces:
        return False
    if act.node not in s.members or not s.has_heartbeat(act.node):
        return False
    if act.operation is not None and not end_operation(s, me, act):
        return False
    s.put(s.keys.master, act.node)
    return True


def forget_name(s: Contents, me: Actor, act: a.ForgetName) -> bool:
    if not holds_lease(s, me, act.epoch) or s.has_heartbeat(act.node):
        return False
    s.remove(s.keys.members, act.node)
    if s.master == act.node:
        s.drop(s.keys.master)
    _withdraw(s, act.node)
    return True


def leave(s: Contents, me: Actor, act: a.Leave) -> bool:
    if holds_lease(s, me):
        s.drop(s.keys.lease)
    if holds_claim(s, me):
        s.drop(s.keys.founding)
    if name_belongs_to_another(s, me):
        return True
    s.drop(s.keys.heartbeat(me.node))
    s.remove(s.keys.members, me.node)
    if s.master == me.node:
        s.drop(s.keys.master)
    if not act.final:
        return True
    _withdraw(s, me.node)
    operation = s.operation
    if operation is not None and (operation.kind, operation.subject) == (OperationKind.STOP, me.node):
        s.drop(s.keys.operation)
    return True


def start_over(s: Contents, me: Actor, act: a.StartOver) -> bool:
    if not s.went_back(act.missed, act.written_at):
        return False
    for name in sorted(s.members | s.known):
        of_node = (s.keys.announcement, s.keys.heartbeat, s.keys.owner, s.keys.written)
        s.drop(*(key(name) for key in of_node))
    epoch = max(s.epoch, act.epoch)
    s.drop(s.keys.members, s.keys.known, s.keys.founding, s.keys.lease, s.keys.operation, s.keys.roll_call)
    s.put(s.keys.epoch, epoch)
    s.put(s.keys.went_back, epoch, WENT_BACK_SECONDS)
    s.tell(event_for(act, me.node))
    return True


def clear(s: Contents) -> None:
    """Forget members, master, heartbeats and the lease; all else stays."""
    s.drop(*(s.keys.heartbeat(name) for name in sorted(s.members | s.known)))
    s.drop(s.keys.members, s.keys.master, s.keys.lease)


def _withdraw(s: Contents, node: str) -> None:
    s.drop(s.keys.announcement(node), s.keys.owner(node))
    s.remove(s.keys.known, node)
