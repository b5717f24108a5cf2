"""Detects a data volume that was restored from an older copy, such as a snapshot. Pure.

Such a copy looks like the disk itself, and its replicas could outvote newer ones. So each disk has a counter, its
*generation*, which rises with each boot and with the seconds that its broker runs. A new value is written to the disk
before it is announced. Each member records, or *remembers*, the highest generation that it has heard of every other. A
disk whose generation is lower than another disk remembers *went back* in time. Redis also remembers generations, but
the disks outrank it.

Except on a new disk, the counter rises only after it was compared with the others' records. So an old copy that hears
no other member does not catch up with what they remember.
"""

from typing import NamedTuple

from rmqcluster.cluster.core.model import Announcement, DiskKind, DiskReport, Observation, Stage, once

# How often the generation rises while all members are present. While one may be missing confirmed messages, it rises
# with every heartbeat.
COUNT_SECONDS = 60.0
LATE_HEARTBEATS = 1.25  # a heartbeat is late if it was not renewed for this many intervals
# How far a new disk starts above the highest known generation of its node name. It is three years in seconds, so that
# it exceeds whatever an absent member may remember.
NEW_DISK_STEP = 100_000_000


class _Witness(NamedTuple):
    """One node's disk, and the generations that it remembers."""

    node: str
    cluster_id: str | None
    generations: tuple[tuple[str, int], ...]


@once
def reports(o: Observation) -> list[tuple[str, Announcement | DiskReport]]:
    """Return what the other nodes report about their disks, as pairs of node name and report.

    A node appears twice if it has both answered a direct request and announced itself in Redis.
    """
    all_reports: list[tuple[str, Announcement | DiskReport]] = [*o.peer_disks.items()]
    all_reports += o.store.announcements.items() if o.store is not None else ()
    return [(node, report) for node, report in all_reports if node != o.me]


def remembered(o: Observation, node: str) -> dict[str, int]:
    """Return the generation of `node` that each disk remembers, by the name of the remembering node.

    Only disks of the same cluster as `node` count. If its cluster is unknown, all do.
    """
    marker = o.disk.marker
    witnesses = [_Witness(peer, report.cluster_id, report.generations) for peer, report in reports(o)]
    if marker is not None:
        witnesses.append(_Witness(o.me, marker.cluster_id, marker.generations))
    clusters = {witness.cluster_id for witness in witnesses if witness.node == node and witness.cluster_id is not None}
    if node == o.me:
        clusters |= _arrived_in(o)
    by_witness: dict[str, int] = {}
    for witness in witnesses:
        generation = dict(witness.generations).get(node)
        if generation is not None and (witness.cluster_id in clusters or not clusters):
            by_witness[witness.node] = max(generation, by_witness.get(witness.node, 0))
    return by_witness


def _arrived_in(o: Observation) -> set[str]:
    """Return the ids of the clusters whose members list this node, if its marker says that it is still joining.

    A joiner's marker only names the cluster that it meant to join, and it may have arrived in another one.
    """
    is_joining = o.disk.marker is not None and o.disk.marker.stage is Stage.JOINING
    announcements = o.store.announcements.values() if o.store is not None and is_joining else ()
    return {
        peer.cluster_id
        for peer in announcements
        if peer.cluster_id and peer.disk is DiskKind.DATA and o.me in peer.listed
    }


def generation_of(o: Observation, node: str) -> int | None:
    """Return the generation that the disk of `node` has by its own report, or None if that is unknown."""
    if node == o.me:
        return o.disk.generation
    return max(
        (report.generation for peer, report in reports(o) if peer == node and report.generation is not None),
        default=None,
    )


def newest(o: Observation, node: str) -> int | None:
    """Return the highest generation of `node` that any disk or Redis remembers, or None if none does."""
    in_redis = o.store.generations.get(node) if o.store is not None else None
    return max((*remembered(o, node).values(), *([] if in_redis is None else [in_redis])), default=None)


def is_current(o: Observation, node: str) -> bool | None:
    """Tell whether the disk of `node` is at least as new as anybody remembers it.

    Returns None if its generation is unknown, or if nobody remembers one.
    """
    generation = generation_of(o, node)
    highest = newest(o, node)
    return None if generation is None or highest is None else generation >= highest


def went_back(o: Observation) -> bool:
    """Tell whether this member's data is an old copy: a disk of its cluster remembers a higher generation for it.

    Returns False if all members were restored on purpose (see `all_restored`). A copy from a founding or a join has
    nothing to go back to, so it is never restored, and the word of Redis is enough to give it up.
    """
    generation = o.disk.generation
    remembered_generations = remembered(o, o.me).values()
    is_behind = o.disk.has_data and generation is not None and max(remembered_generations, default=0) > generation
    if o.disk.is_unconfirmed:
        record = o.store.record if o.store is not None else None
        is_same_cluster = record is not None and record.cluster_id == o.disk.cluster_id
        return is_behind or (o.disk.has_data and is_same_cluster and _is_behind_redis(o, o.me))
    return is_behind and not all_restored(o)


def all_restored(o: Observation) -> bool:
    """Tell whether every member's disk is older than Redis remembers it.

    No fault causes that, so the operator must have restored all volumes from copies. Every member has to be heard with
    such a disk: one that is silent, or has a blank volume, may have a newer disk somewhere. So may one with a copy from
    its founding or join.
    """
    announced = o.store.announcements if o.store is not None else {}
    peers = [peer for node, peer in announced.items() if node != o.me and peer.cluster_id == o.disk.cluster_id]
    peers = [peer for peer in peers if peer.disk not in (DiskKind.BLANK, DiskKind.UNCOMMITTED)]
    restored_count = sum(_is_behind_redis(o, peer.node) or _boots_restored(o, peer) for peer in peers)
    return _is_behind_redis(o, o.me) and restored_count + 1 >= _members(o)


def _boots_restored(o: Observation, peer: Announcement) -> bool:
    """Tell whether this peer has already booted from a restored disk.

    Its generation then jumps by `NEW_DISK_STEP`, which Redis learns only once the member registers.
    """
    in_redis = o.store.generations.get(peer.node) if o.store is not None else None
    return peer.disk is DiskKind.DATA and in_redis is not None and (peer.generation or 0) >= in_redis + NEW_DISK_STEP


def only_redis_objects(o: Observation) -> bool:
    """Tell whether Redis remembers a higher generation for this disk, and too few disks are heard to overrule it.

    Confirmed data is on a majority of the disks. So other disks outrank Redis once there are enough of them to overlap
    every possible majority. Disks that may be old copies themselves count only if every member is heard.

    But a member's records lag behind its broker while its supervisor stalls. So if the current disks are a majority,
    they have to serve first: their queues then elect leaders without this disk's vote.
    """
    if o.store is None or not _is_behind_redis(o, o.me) or all_restored(o):
        return False
    witnesses = remembered(o, o.me).keys() - {o.me}
    member_count = _members(o)
    current = {node for node in witnesses if not _is_behind_redis(o, node)}
    if len(current) > member_count // 2:
        return len(current & o.store.heartbeats.keys()) <= member_count // 2
    return len(current) < member_count - member_count // 2 and len(witnesses) < member_count - 1


def memory(o: Observation) -> tuple[tuple[str, int], ...]:
    """Return the generations to record in this member's marker, as sorted pairs of node name and generation.

    That is the highest generation heard of each other node of its cluster. If this disk is an old copy, it also records
    the generation that it should have, so that the finding survives a restart.
    """
    highest = dict(o.disk.marker.generations) if o.disk.marker is not None else {}
    for node, report in reports(o):
        if report.generation is not None and report.cluster_id == o.disk.cluster_id:
            highest[node] = max(report.generation, highest.get(node, 0))
    if o.disk.went_back:
        highest[o.me] = max(remembered(o, o.me).values(), default=newest(o, o.me) or 0)
    return tuple(sorted(highest.items()))


def at_boot(o: Observation, new_disk: bool) -> int | None:
    """Return the generation to write before the broker boots, or None to leave it as it is.

    A disk that is known to be current counts up by one, and so does a `new_disk` whose node name nobody remembers. Any
    other `new_disk` starts far above every generation that its name has had in any cluster, because it may join the
    cluster that remembers that name. A disk that was restored together with all others makes the same jump.

    Redis alone does not show that a disk is current, unless there is no other member. It may have been restored too,
    and the copy would then repeat a generation that its original has had.
    """
    generation = o.disk.generation
    highest = newest(o, o.me)
    if new_disk:
        in_any_cluster = [count for _, report in reports(o) for name, count in report.generations if name == o.me]
        highest = max([*in_any_cluster, *([] if highest is None else [highest])], default=None)
    if generation is not None and highest is not None and generation >= highest:
        is_witnessed = bool(remembered(o, o.me).keys() - {o.me}) or _members(o) == 1
        return generation + 1 if is_witnessed or new_disk else None
    if new_disk:
        return (generation or 0) + 1 if highest is None else highest + NEW_DISK_STEP
    return highest + NEW_DISK_STEP if highest is not None and all_restored(o) else None


def while_running(o: Observation, counted_at: float) -> int | None:
    """Return the next generation for a confirmed member's disk, or None if none is due.

    `counted_at` is when the generation last rose. If the disk has no generation, or only Redis remembers a higher one,
    it is set above all known values as soon as the supervisors of all running members have been heard.
    """
    generation = o.disk.generation
    highest = newest(o, o.me)
    is_missing_or_behind = generation is None or _is_below(generation, highest)
    is_urgent = is_missing_or_behind or _member_is_away(o)
    if o.disk.went_back or o.now - counted_at < (o.policy.heartbeat_seconds if is_urgent else COUNT_SECONDS):
        return None
    heard = {node for node, _ in reports(o)} | {o.me}
    was_compared = is_current(o, o.me) or (o.view is not None and o.view.running <= heard)
    # The counter gains about one per second at either interval. Otherwise an old copy that counts with every
    # heartbeat would soon overtake its original.
    step = 1 if is_urgent else int(COUNT_SECONDS)
    return step + max(generation or 0, highest or 0) if was_compared else None


def _member_is_away(o: Observation) -> bool:
    """Tell whether some member may be missing the messages that are being confirmed now.

    Together with an old copy of this disk, that member would form a majority without those messages. A silent host
    shows first in a late heartbeat. A drained member counts too, and so does one that has just returned and still has
    to catch up.
    """
    if o.view is None or not o.view.members <= o.view.running:
        return True
    if o.store is None:
        return False
    least_ttl_seconds = o.policy.ttl_seconds - LATE_HEARTBEATS * o.policy.heartbeat_seconds
    is_any_late = any(o.store.heartbeats.get(node, 0.0) < least_ttl_seconds for node in o.view.members - {o.me})
    is_any_drained = any(announcement.drained for announcement in o.store.announcements.values())
    return is_any_late or is_any_drained or o.now - o.members_changed_at < o.policy.settle_seconds


def _is_behind_redis(o: Observation, node: str) -> bool:
    """Tell whether the disk of `node` has a lower generation than Redis remembers for it."""
    return o.store is not None and _is_below(generation_of(o, node), o.store.generations.get(node))


def _members(o: Observation) -> int:
    """Return how many members the marker lists, or the configured size if it lists none."""
    return len(o.disk.marker.members if o.disk.marker is not None else ()) or o.policy.size


def _is_below(generation: int | None, other: int | None) -> bool:
    """Tell whether both generations are known, and the first is lower."""
    return generation is not None and other is not None and generation < other
