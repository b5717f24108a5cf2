"""The heartbeat: what one member writes about itself, and what it keeps alive."""

from rmqcluster.cluster.core.model import Announcement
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


def write_heartbeat(s: Contents, me: Actor, heartbeat: Heartbeat) -> bool:
    """False, and nothing is written, if the name belongs to another instance or Redis went back to an older copy."""
    if s.went_back(me.node, heartbeat.written_at) or name_belongs_to_another(s, me):
        return False
    ttl_seconds, said = me.policy.ttl_seconds, heartbeat.announcement
    if heartbeat.keep_lease and holds_lease(s, me):
        s.put(s.keys.lease, s.lease, ttl_seconds)
    _call_the_roll(s, me, said)
    s.put(s.keys.announcement(me.node), said, ttl_seconds)
    note_write(s, me, heartbeat.written_at)
    own_name(s, me, said.beat_sequence)
    if heartbeat.registered:
        s.add(s.keys.members, me.node)
        s.put(s.keys.heartbeat(me.node), int(s.clock()), ttl_seconds)
        generation = s.keys.generation(me.node)
        if (said.generation or 0) > (s.get(generation) or 0):
            s.put(generation, said.generation)
    if heartbeat.keep_claim and holds_claim(s, me):
        s.put(s.keys.founding, s.claim, me.policy.claim_seconds)
    elif s.claim is not None and s.claim.node == me.node and not holds_claim(s, me):
        s.drop(s.keys.founding)  # of the instance whose name I have taken over
    _write_operation_again(s, me, heartbeat)
    return True


def _call_the_roll(s: Contents, me: Actor, said: Announcement) -> None:
    """Add my name to the known ones and drop those gone for good; the first node to do so starts the roll call."""
    announced = {name for name in s.known if s.has(s.keys.announcement(name))}
    for name in sorted(s.known - announced - s.members):
        if not s.has(s.keys.owner(name)):  # the owner key outlives heartbeat and announcement
            s.remove(s.keys.known, name)
    unconverted = (said.listed or s.members) if said.adopting else frozenset()  # their scripts may have registered them
    for name in sorted(s.members - announced - unconverted - {me.node}):
        if not any(s.has(key(name)) for key in (s.keys.written, s.keys.owner, s.keys.announcement)):
            s.remove(s.keys.members, name)  # no node with this name was ever here
    s.changes += [] if said.adopting else s.strange
    s.add(s.keys.known, me.node)
    age = s.roll_call_seconds
    if not announced or age is None or age < 0:
        s.put(s.keys.roll_call, round(s.clock(), 6))


def _write_operation_again(s: Contents, me: Actor, heartbeat: Heartbeat) -> None:
    """Only if Redis was emptied after it began, as a newer roll call shows. Otherwise the operation has ended."""
    age, operation = s.roll_call_seconds, heartbeat.operation
    if operation is None or age is None or s.has(s.keys.operation):
        return
    if age < EMPTIED_TTLS * me.policy.ttl_seconds and s.clock() - age > operation.since:
        s.put(s.keys.operation, operation, heartbeat.operation_left_seconds)
