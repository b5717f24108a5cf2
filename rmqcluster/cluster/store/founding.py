"""Actions of a founding, and on the record that it leaves. Each is refused (False) when its condition does not hold.

An announcement in a later format or with another cookie may be a disk with data, and counts as one.
"""

from rmqcluster.cluster.core import actions as a
from rmqcluster.cluster.core.model import Claim, Record
from rmqcluster.cluster.store.actor import Actor, holds_claim, next_epoch
from rmqcluster.cluster.store.contents import Contents


def claim_founding(s: Contents, me: Actor, _: a.ClaimFounding) -> bool:
    announced = s.announcements
    mine = announced.get(me.node)
    if s.has(s.keys.record) or s.claim is not None or mine is None or mine.instance != me.instance:
        return False
    if unclear(s) or any(said.has_identity for said in announced.values()) or len(announced) < me.policy.majority:
        return False
    claim = Claim(me.draw(32), me.node, me.instance, next_epoch(s, me, 0))
    s.put(s.keys.founding, claim, me.policy.claim_seconds)
    return True


def abandon_claim(s: Contents, me: Actor, _: a.AbandonClaim) -> bool:
    if not holds_claim(s, me):
        return False
    s.drop(s.keys.founding)
    return True


def commit_founding(s: Contents, me: Actor, act: a.CommitFounding) -> bool:
    claim, age = s.claim, s.roll_call_seconds
    if claim is None or not holds_claim(s, me) or claim.cluster_id != act.cluster_id or s.has(s.keys.record):
        return False
    foreign = any(x.has_identity and x.cluster_id != act.cluster_id for x in s.announcements.values())
    if unclear(s) or foreign or age is None or age <= me.policy.roll_call_seconds:
        return False
    s.put(s.keys.record, Record(claim.cluster_id, claim.epoch, me.node))
    s.drop(s.keys.founding)
    return True


def restore_record(s: Contents, _: Actor, act: a.RestoreRecord) -> bool:
    record = s.record
    if (record.cluster_id if record is not None else None) != act.replaces:
        return False
    founder = record.founder if record is not None and act.replaces == act.cluster_id else ""
    s.put(s.keys.record, Record(act.cluster_id, act.epoch, founder))
    if s.epoch < act.epoch:
        s.put(s.keys.epoch, act.epoch)
    s.drop(s.keys.founding)
    return True


def offer_founder(s: Contents, me: Actor, act: a.OfferFounder) -> bool:
    if not holds_claim(s, me) or s.record is not None:
        return False
    s.put(s.keys.master, act.node)
    return True


def clear_identity(s: Contents, cluster_id: str) -> tuple[str, ...]:
    """Forget the cluster of this id. Empty when done, else the blockers: members, and disks with data."""
    record = s.record
    if record is None or record.cluster_id != cluster_id:
        return ("record",)
    alive = [name for name in s.known if s.has_heartbeat(name)]
    data = [name for name, said in s.announcements.items() if said.has_identity]
    obstacles = tuple(sorted({*s.members, *alive, *data, *unclear(s)}))
    if not obstacles:
        s.drop(s.keys.record, s.keys.founding, s.keys.roll_call, s.keys.workload)
    return obstacles


def unclear(s: Contents) -> list[str]:
    """Nodes that announced themselves in a later format, or with data under another cookie."""
    keys = {name: s.keys.announcement(name) for name in s.known}
    later = [name for name, key in keys.items() if key in s.newer and s.get(key) is None]
    return later + [name for name, key in keys.items() if key in s.foreign and s.foreign[key].has_identity]
