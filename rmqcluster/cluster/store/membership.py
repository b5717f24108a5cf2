"""The actions on Redis that change who owns a node name, holds the lease, is registered or is the master.

`s` is the reading of Redis that a function reads and changes, and `me` is the supervisor or command that acts. An
action returns False if its condition does not hold. An action that only the lease holder may take carries the epoch of
its lease, and is refused under any other lease.
"""

from rmqcluster.cluster.core import actions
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


def take_ownership(s: Contents, me: Actor, act: actions.TakeOwnership) -> bool:
    """Take over the actor's node name, if its owner is still the instance `act.replaces` (None for no owner)."""
    owner = s.owner(me.node)
    if (owner.instance if owner is not None else None) != act.replaces:
        return False
    own_name(s, me, 0)
    return True


def take_lease(s: Contents, me: Actor, act: actions.TakeLease) -> bool:
    """Take the lease under a new epoch, if it is free and no other instance owns the actor's node name."""
    if s.lease is not None or name_belongs_to_another(s, me):
        return False
    s.put(s.keys.lease, Lease(me.node, me.instance, next_epoch(s, me, act.floor)), me.policy.ttl_seconds)
    return True


def release_lease(s: Contents, me: Actor, _: actions.ReleaseLease) -> bool:
    """Delete the lease, if this instance holds it."""
    if not holds_lease(s, me):
        return False
    s.drop(s.keys.lease)
    return True


def remove_member(s: Contents, me: Actor, act: actions.RemoveMember) -> bool:
    """Unregister a member that has no heartbeat. Only the lease holder may do this."""
    if not holds_lease(s, me, act.epoch) or act.node not in s.members or s.has_heartbeat(act.node):
        return False
    s.remove(s.keys.members, act.node)
    return True


def set_master(s: Contents, me: Actor, act: actions.SetMaster) -> bool:
    """Move the master label to a registered member with a heartbeat. Only the lease holder may do this.

    The label must still name `act.replaces`. If an operation requested the move, it ends in the same write.
    """
    if not holds_lease(s, me, act.epoch) or s.master != act.replaces:
        return False
    if act.node not in s.members or not s.has_heartbeat(act.node):
        return False
    if act.operation is not None and not end_operation(s, me, act):
        return False
    s.put(s.keys.master, act.node)
    return True


def forget_name(s: Contents, me: Actor, act: actions.ForgetName) -> bool:
    """Remove a node that was forgotten from the sets of names, and delete its announcement, owner and master label.

    Only the lease holder may do this, and only while the node has no heartbeat.
    """
    if not holds_lease(s, me, act.epoch) or s.has_heartbeat(act.node):
        return False
    s.remove(s.keys.members, act.node)
    if s.master == act.node:
        s.drop(s.keys.master)
    _withdraw(s, act.node)
    return True


def leave(s: Contents, me: Actor, act: actions.Leave) -> bool:
    """Give up the actor's lease, claim, heartbeat, registration and master label. This always succeeds.

    If another instance has taken over the node name, that name's keys are left alone. With `act.final`, the actor also
    withdraws its announcement, frees its name, and ends its own `stop` operation.
    """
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


def start_over(s: Contents, me: Actor, act: actions.StartOver) -> bool:
    """Discard the outdated state of a Redis that has gone back to an older copy, so that all members register again.

    This is refused unless the write of the node `act.missed` is still missing, so it happens only once however many
    members notice. The key `went_back` then holds up new operations other than `recover` and `accept`, until the epoch
    has risen or that key expires.
    """
    if not s.went_back(act.missed, act.written_at):
        return False
    for name in sorted(s.members | s.known):
        node_keys = (s.keys.announcement, s.keys.heartbeat, s.keys.owner, s.keys.written)
        s.drop(*(key(name) for key in node_keys))
    epoch = max(s.epoch, act.epoch)
    s.drop(s.keys.members, s.keys.known, s.keys.founding, s.keys.lease, s.keys.operation, s.keys.roll_call)
    s.put(s.keys.epoch, epoch)
    s.put(s.keys.went_back, epoch, WENT_BACK_SECONDS)
    s.tell(event_for(act, me.node))
    return True


def clear(s: Contents) -> None:
    """Delete the set of members, their heartbeats, the master label and the lease. Everything else stays."""
    s.drop(*(s.keys.heartbeat(name) for name in sorted(s.members | s.known)))
    s.drop(s.keys.members, s.keys.master, s.keys.lease)


def _withdraw(contents: Contents, node: str) -> None:
    """Delete a node's announcement and owner, and remove it from the known nodes."""
    contents.drop(contents.keys.announcement(node), contents.keys.owner(node))
    contents.remove(contents.keys.known, node)
