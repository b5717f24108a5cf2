"""Who carries out an action on Redis, and the checks and writes that several actions share.

`s` is the reading of Redis that a function reads and changes, and `me` is the supervisor or command that acts. An
*instance* is one run of such a process: a supervisor that restarts keeps its node name, but is a new instance.
"""

from collections.abc import Callable
from dataclasses import dataclass

from rmqcluster.cluster.core.model import NameOwner, Policy
from rmqcluster.cluster.store.contents import Contents
from rmqcluster.cluster.store.keys import OWNER_TTLS


@dataclass(frozen=True, slots=True)
class Actor:
    """One instance of a supervisor, or of a command, under one node name."""

    node: str
    instance: str
    policy: Policy
    draw: Callable[[int], str]  # returns this many random hexadecimal digits


def name_belongs_to_another(s: Contents, me: Actor) -> bool:
    """Tell whether another instance currently owns the actor's node name."""
    owner = s.owner(me.node)
    return owner is not None and owner.instance != me.instance


def holds_lease(s: Contents, me: Actor, epoch: int | None = None) -> bool:
    """Tell whether this very instance holds the lease. If `epoch` is given, the lease must also be of that epoch."""
    lease = s.lease
    is_holder = lease is not None and (lease.node, lease.instance) == (me.node, me.instance)
    return is_holder and (epoch is None or (lease is not None and lease.epoch == epoch))


def holds_claim(s: Contents, me: Actor) -> bool:
    """Tell whether this very instance holds the claim to found the cluster."""
    claim = s.claim
    return claim is not None and (claim.node, claim.instance) == (me.node, me.instance)


def next_epoch(s: Contents, me: Actor, floor: int) -> int:
    """Store and return a new epoch.

    It is above `floor`, the stored epoch, and the epochs in the cluster record, the lease, the claim and the
    announcements.
    """
    recorded_epochs = [record.epoch for record in (s.record, s.lease, s.claim) if record is not None]
    epoch = 1 + max(
        s.epoch, floor, *recorded_epochs, *(announcement.epoch_high for announcement in s.announcements.values())
    )
    s.put(s.keys.epoch, epoch)
    note_write(s, me)
    return epoch


def note_write(s: Contents, me: Actor, seen: float = 0.0) -> None:
    """Record the time of the actor's write, so that it can later notice if Redis has gone back to an older copy.

    Each node has its own time, because other members' writes would otherwise hide that some of its own are missing. The
    time always rises, even if Redis' clock was set back, and is at least `seen`, the last one that the actor has read.
    Nothing is recorded for a node that is neither registered nor known.
    """
    if me.node in s.members | s.known:
        s.put(s.keys.written(me.node), round(max(s.written(me.node) + 1e-6, seen, s.clock()), 6))


def own_name(s: Contents, me: Actor, sequence: int) -> None:
    """Make this instance the owner of its node name, or renew that. `sequence` is the number of its last heartbeat."""
    s.put(s.keys.owner(me.node), NameOwner(me.instance, sequence), me.policy.ttl_seconds * OWNER_TTLS)
