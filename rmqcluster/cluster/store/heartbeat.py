"""The write that a supervisor makes to Redis at every heartbeat.

It stores the node's announcement and renews its name. As far as the `Heartbeat` asks for it, it also renews the node's
registration, lease, claim and operation. And it tidies the two sets of node names: `members` has the registered nodes,
and `known` all that have announced themselves. `s` is the reading of Redis that is changed, and `me` is the supervisor.
"""

from rmqcluster.cluster.core.actions import RenewOperation
from rmqcluster.cluster.core.model import Announcement
from rmqcluster.cluster.core.operations import renewal_seconds
from rmqcluster.cluster.core.records import Heartbeat
from rmqcluster.cluster.store.actor import (
    Actor,
    holds_claim,
    holds_lease,
    name_belongs_to_another,
    note_write,
    own_name,
)
from rmqcluster.cluster.store.contents import Contents
from rmqcluster.cluster.store.keys import EMPTIED_TTLS
from rmqcluster.cluster.store.operation_record import renew_operation


def write_heartbeat(s: Contents, me: Actor, heartbeat: Heartbeat) -> bool:
    """Store the node's announcement, and renew the keys that `heartbeat` asks to keep alive.

    Returns False without writing anything if another instance owns the node name, or if Redis has gone back to an older
    copy.
    """
    if s.went_back(me.node, heartbeat.written_at) or name_belongs_to_another(s, me):
        return False
    ttl_seconds = me.policy.ttl_seconds
    announcement = heartbeat.announcement
    if heartbeat.keep_lease and holds_lease(s, me):
        s.put(s.keys.lease, s.lease, ttl_seconds)
    _call_the_roll(s, me, announcement)
    s.put(s.keys.announcement(me.node), announcement, ttl_seconds)
    note_write(s, me, heartbeat.written_at)
    own_name(s, me, announcement.beat_sequence)
    if heartbeat.registered:
        s.add(s.keys.members, me.node)
        s.put(s.keys.heartbeat(me.node), int(s.clock()), ttl_seconds)
        generation_key = s.keys.generation(me.node)
        if (announcement.generation or 0) > (s.get(generation_key) or 0):
            s.put(generation_key, announcement.generation)
    if heartbeat.keep_claim and holds_claim(s, me):
        s.put(s.keys.founding, s.claim, me.policy.claim_seconds)
    elif s.claim is not None and s.claim.node == me.node and not holds_claim(s, me):
        s.drop(s.keys.founding)  # the claim is that of an earlier instance, whose node name we have taken over
    _write_operation_again(s, me, heartbeat)
    _renew_operation(s, me, heartbeat.renews)
    return True


def _call_the_roll(contents: Contents, me: Actor, announcement: Announcement) -> None:
    """Add this node to the known ones, and remove the names that no supervisor uses from both sets.

    This also starts the roll call if no node has an announcement, as after Redis was emptied, or if the roll call's
    time is missing or in the future.
    """
    announced = {name for name in contents.known if contents.has(contents.keys.announcement(name))}
    for name in sorted(contents.known - announced - contents.members):
        if not contents.has(contents.keys.owner(name)):  # the owner key outlives the heartbeat and the announcement
            contents.remove(contents.keys.known, name)
    # While an existing cluster is being adopted, some members have no supervisor yet. Their own scripts may have
    # registered them, so their names stay.
    without_supervisor = (announcement.listed or contents.members) if announcement.adopting else frozenset()
    for name in sorted(contents.members - announced - without_supervisor - {me.node}):
        node_keys = (contents.keys.written, contents.keys.owner, contents.keys.announcement)
        if not any(contents.has(key(name)) for key in node_keys):
            contents.remove(contents.keys.members, name)  # no supervisor has ever written under this name
    # `strange` has the removals of entries that are no valid node names.
    contents.changes += [] if announcement.adopting else contents.strange
    contents.add(contents.keys.known, me.node)
    roll_call_age = contents.roll_call_seconds
    if not announced or roll_call_age is None or roll_call_age < 0:
        contents.put(contents.keys.roll_call, round(contents.clock(), 6))


def _write_operation_again(contents: Contents, me: Actor, heartbeat: Heartbeat) -> None:
    """Restore the record of the operation that this node is carrying out, if it was lost when Redis was emptied.

    A recent roll call that began after the operation shows that Redis was emptied. Without one, a missing record means
    that the operation has ended.
    """
    roll_call_age = contents.roll_call_seconds
    operation = heartbeat.operation
    if operation is None or roll_call_age is None or contents.has(contents.keys.operation):
        return
    if roll_call_age < EMPTIED_TTLS * me.policy.ttl_seconds and contents.clock() - roll_call_age > operation.since:
        contents.put(contents.keys.operation, operation, heartbeat.operation_left_seconds)


def _renew_operation(contents: Contents, me: Actor, operation_id: str) -> None:
    """Renew the record if it has this id. That never brings its deadline closer."""
    operation = contents.operation if operation_id else None
    if operation is not None and operation.id == operation_id:
        seconds = max(renewal_seconds(operation.kind, me.policy), contents.seconds_left(contents.keys.operation) or 0.0)
        renew_operation(contents, me, RenewOperation(operation, seconds))
