"""Works out what it means to accept old copies of several members' disks, as after a restore from snapshots. Pure.

Old copies that form a majority begin a history of their own. A newer disk must never meet them afterwards, because its
queues would deliver nothing. So such a *rollback* gives up every disk that is or may be newer. `generations.py`
explains how an old copy is recognised.
"""

from dataclasses import dataclass

from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView


@dataclass(frozen=True, slots=True)
class Rollback:
    """A return of the cluster to old copies of its disks."""

    old: frozenset[str]  # the members that boot with their old copies
    given_up: frozenset[str]  # the members whose disks are or may be newer, and never vote again
    newer: frozenset[str]  # those of `given_up` that are present, and known to be newer


def rollback(view: StoreView, node: str) -> Rollback | None:
    """Return the rollback that accepting the old copy of `node` amounts to, or None if it amounts to none.

    It is one only if the old copies, with the disks that are no newer, form a majority that would outvote another disk,
    and the current disks are no majority by themselves.
    """
    subject = view.announcements.get(node)
    if subject is None:
        return None
    heard = {
        member: announcement
        for member, announcement in view.announcements.items()
        if member in subject.listed and announcement.cluster_id == subject.cluster_id
    }
    old = {
        member: announcement
        for member, announcement in heard.items()
        if announcement.broker is BrokerPhase.DOWN and _is_old(announcement, view, heard)
    }
    current = {
        member for member, announcement in heard.items() if member not in old and announcement.disk is DiskKind.DATA
    }
    newer = {member for member in current if any(_remembers_newer(heard[member], copy) for copy in old.values())}
    kept = old.keys() | (current - newer)
    needed = majority_of(len(subject.listed))
    if node not in old or len(kept) < needed or len(current) >= needed or kept == subject.listed:
        return None
    return Rollback(frozenset(old), subject.listed - kept, frozenset(newer))


def _is_old(copy: Announcement, view: StoreView, heard: dict[str, Announcement]) -> bool:
    """Tell whether Redis, or one of the `heard` members, remembers a higher generation for this disk."""
    behind_redis = copy.generation is not None and copy.generation < view.generations.get(copy.node, 0)
    return behind_redis or any(_remembers_newer(witness, copy) for witness in heard.values())


def _remembers_newer(witness: Announcement, copy: Announcement) -> bool:
    """Tell whether `witness` remembers a higher generation for the disk of `copy` than that disk has."""
    return copy.generation is not None and copy.generation < dict(witness.generations).get(copy.node, 0)
