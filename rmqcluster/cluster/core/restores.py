"""What the operator can choose between when members run on old copies of their disks. Pure.

Old copies that vote begin a history of their own. A newer disk must never meet them afterwards: its queues would
deliver nothing. So going back gives up every disk that is or may be newer.
"""

from dataclasses import dataclass

from rmqcluster.cluster.core.evidence import majority_of
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, StoreView


@dataclass(frozen=True, slots=True)
class Rollback:
    """Going back to the copies of `old`. Of the disks in `given_up`, those in `newer` are present."""

    old: frozenset[str]
    given_up: frozenset[str]
    newer: frozenset[str]


def rollback(view: StoreView, node: str) -> Rollback | None:
    """What accepting the old copy of `node` amounts to; None if it cannot outvote a newer disk."""
    said = view.announcements.get(node)
    if said is None:
        return None
    heard = {n: a for n, a in view.announcements.items() if n in said.listed and a.cluster_id == said.cluster_id}
    old = {n: a for n, a in heard.items() if a.broker is BrokerPhase.DOWN and _is_old(a, view, heard)}
    current = {n for n, a in heard.items() if n not in old and a.disk is DiskKind.DATA}
    newer = {n for n in current if any(_remembers_newer(heard[n], copy) for copy in old.values())}
    kept, needed = old.keys() | (current - newer), majority_of(len(said.listed))
    if node not in old or len(kept) < needed or len(current) >= needed or kept == said.listed:
        return None
    return Rollback(frozenset(old), said.listed - kept, frozenset(newer))


def _is_old(copy: Announcement, view: StoreView, heard: dict[str, Announcement]) -> bool:
    behind_redis = copy.generation is not None and copy.generation < view.generations.get(copy.node, 0)
    return behind_redis or any(_remembers_newer(witness, copy) for witness in heard.values())


def _remembers_newer(witness: Announcement, copy: Announcement) -> bool:
    return copy.generation is not None and copy.generation < dict(witness.generations).get(copy.node, 0)
