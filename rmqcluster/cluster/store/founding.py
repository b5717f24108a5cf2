"""The actions on Redis by which a cluster is founded, and those on the *cluster record* that the founding leaves.

One blank node takes the claim, offers itself as master so that others can join it, and then commits the record. The
claim and the commit are refused while an announcement shows that a node has another cluster's data, or might have. An
announcement `has_identity` if its node's disk belongs to an existing cluster.

`s` is the reading of Redis that a function reads and changes, and `me` is the supervisor or command that acts. An
action returns False if its condition does not hold.
"""

from rmqcluster.cluster.core import actions
from rmqcluster.cluster.core.model import Claim, Record
from rmqcluster.cluster.store.actor import Actor, holds_claim, next_epoch
from rmqcluster.cluster.store.contents import Contents

NOT_ON_RECORD = ("record",)  # what `clear_identity` returns if Redis holds another cluster's record, or none


def claim_founding(s: Contents, me: Actor, _: actions.ClaimFounding) -> bool:
    """Give the actor the claim to found a cluster, with a new cluster id and a new epoch.

    There must be neither a cluster record nor a claim. A majority of the cluster's configured size, this instance among
    them, must have announced themselves, and no announced node may have an existing cluster's data.
    """
    announcements = s.announcements
    own = announcements.get(me.node)
    if s.has(s.keys.record) or s.claim is not None or own is None or own.instance != me.instance:
        return False
    if (
        unclear(s)
        or any(other.has_identity for other in announcements.values())
        or len(announcements) < me.policy.majority
    ):
        return False
    claim = Claim(me.draw(32), me.node, me.instance, next_epoch(s, me, 0))
    s.put(s.keys.founding, claim, me.policy.claim_seconds)
    return True


def abandon_claim(s: Contents, me: Actor, _: actions.AbandonClaim) -> bool:
    """Delete the claim, if this instance holds it."""
    if not holds_claim(s, me):
        return False
    s.drop(s.keys.founding)
    return True


def commit_founding(s: Contents, me: Actor, act: actions.CommitFounding) -> bool:
    """Turn the actor's claim into the cluster record.

    The roll call must be over, so that members with data have had time to announce themselves. No node may announce the
    data of another cluster, and there must be no record yet.
    """
    claim = s.claim
    roll_call_age = s.roll_call_seconds
    if claim is None or not holds_claim(s, me) or claim.cluster_id != act.cluster_id or s.has(s.keys.record):
        return False
    has_other_cluster = any(
        other.has_identity and other.cluster_id != act.cluster_id for other in s.announcements.values()
    )
    if unclear(s) or has_other_cluster or roll_call_age is None or roll_call_age <= me.policy.roll_call_seconds:
        return False
    s.put(s.keys.record, Record(claim.cluster_id, claim.epoch, me.node))
    s.drop(s.keys.founding)
    return True


def restore_record(s: Contents, _: Actor, act: actions.RestoreRecord) -> bool:
    """Write the cluster record that the members' disks carry, raise the epoch to match it, and delete any claim.

    Redis must still hold the cluster id `act.replaces`, or no record if that is None.
    """
    record = s.record
    if (record.cluster_id if record is not None else None) != act.replaces:
        return False
    founder = record.founder if record is not None and act.replaces == act.cluster_id else ""
    s.put(s.keys.record, Record(act.cluster_id, act.epoch, founder))
    if s.epoch < act.epoch:
        s.put(s.keys.epoch, act.epoch)
    s.drop(s.keys.founding)
    return True


def offer_founder(s: Contents, me: Actor, act: actions.OfferFounder) -> bool:
    """Name the founder as master, so that others can join it. The actor must hold a claim that is not committed yet."""
    if not holds_claim(s, me) or s.record is not None:
        return False
    s.put(s.keys.master, act.node)
    return True


def clear_identity(s: Contents, cluster_id: str) -> tuple[str, ...]:
    """Delete the record of the cluster with this id, so that a new cluster can be founded.

    The claim, the time of the roll call and the workload report are deleted with it. Returns an empty tuple on success.
    Otherwise it changes nothing, and returns the nodes that are registered, are alive or may have data. If Redis holds
    another cluster's record or none, it returns `NOT_ON_RECORD`.
    """
    record = s.record
    if record is None or record.cluster_id != cluster_id:
        return NOT_ON_RECORD
    alive = [name for name in s.known if s.has_heartbeat(name)]
    with_data = [name for name, announcement in s.announcements.items() if announcement.has_identity]
    obstacles = tuple(sorted({*s.members, *alive, *with_data, *unclear(s)}))
    if not obstacles:
        s.drop(s.keys.record, s.keys.founding, s.keys.roll_call, s.keys.workload)
    return obstacles


def unclear(s: Contents) -> list[str]:
    """Return the nodes that may have data, although we cannot rely on their announcements.

    Such an announcement is either in a later format that we cannot decode, or reports data without our cookie's
    signature.
    """
    keys = {name: s.keys.announcement(name) for name in s.known}
    undecodable = [name for name, key in keys.items() if key in s.newer and s.get(key) is None]
    return undecodable + [name for name, key in keys.items() if key in s.foreign and s.foreign[key].has_identity]
