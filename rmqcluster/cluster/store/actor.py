"""What every store action needs: who acts, and conditions that several actions share."""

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
    draw: Callable[[int], str]  # so many random hexadecimal digits


def name_belongs_to_another(s: Contents, me: Actor) -> bool:
    owner = s.owner(me.node)
    return owner is not None and owner.instance != me.instance


def holds_lease(s: Contents, me: Actor, epoch: int | None = None) -> bool:
    lease = s.lease
    mine = lease is not None and (lease.node, lease.instance) == (me.node, me.instance)
    return mine and (epoch is None or (lease is not None and lease.epoch == epoch))


def holds_claim(s: Contents, me: Actor) -> bool:
    claim = s.claim
    return claim is not None and (claim.node, claim.instance) == (me.node, me.instance)


def next_epoch(s: Contents, me: Actor, floor: int) -> int:
    """An epoch above all that are recorded, and above `floor`."""
    given = [one.epoch for one in (s.record, s.lease, s.claim) if one is not None]
    epoch = 1 + max(s.epoch, floor, *given, *(said.epoch_high for said in s.announcements.values()))
    s.put(s.keys.epoch, epoch)
    note_write(s, me)
    return epoch


def note_write(s: Contents, me: Actor, seen: float = 0.0) -> None:
    """Note the time of my own write: other members' writes must not hide that some of mine are missing.

    Always later than the last one, even if the clock was set back.
    """
    if me.node in s.members | s.known:
        s.put(s.keys.written(me.node), round(max(s.written(me.node) + 1e-6, seen, s.clock()), 6))


def own_name(s: Contents, me: Actor, sequence: int) -> None:
    s.put(s.keys.owner(me.node), NameOwner(me.instance, sequence), me.policy.ttl_seconds * OWNER_TTLS)
