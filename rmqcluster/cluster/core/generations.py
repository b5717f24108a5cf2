"""Whether a data volume is as new as it ever was: a counter on each disk, compared with what others remember. Pure.

A copy of a volume that is put back looks like the disk itself, and can outvote newer ones. So each disk counts
the boots and the seconds of its broker (its generation), which is announced once it is on the disk, and each member
remembers the highest of every other. A disk that is behind what another disk remembers went back in time.
It counts on only after it was compared: a copy that hears no other member never catches up with what they remember.
"""

from rmqcluster.cluster.core.model import Announcement, DiskKind, DiskReport, Observation, Stage, once

COUNT_SECONDS = 60.0  # while every member has what is confirmed; otherwise every heartbeat
LATE_HEARTBEATS = 1.25
NEW_DISK_STEP = 100_000_000  # three years: above what an absent member may remember of a name that gets a new disk


@once
def reports(o: Observation) -> list[tuple[str, Announcement | DiskReport]]:
    """What the other members report of their disks: announced, or asked directly while Redis was silent."""
    said: list[tuple[str, Announcement | DiskReport]] = [*o.peer_disks.items()]
    said += o.store.announcements.items() if o.store is not None else ()
    return [(node, report) for node, report in said if node != o.me]


def remembered(o: Observation, node: str) -> dict[str, int]:
    """Which disks of its cluster (of any, while it has none) remember a generation of `node`, and which."""
    mine = o.disk.marker
    said = [(n, r.cluster_id, r.generations) for n, r in reports(o)]
    said += [(o.me, mine.cluster_id, mine.generations)] if mine is not None else []
    clusters = {cluster for n, cluster, _ in said if n == node and cluster is not None}
    if node == o.me:
        clusters |= _arrived_in(o)
    found: dict[str, int] = {}
    for witness, cluster, generations in said:
        known = dict(generations).get(node)
        if known is not None and (cluster in clusters or not clusters):
            found[witness] = max(known, found.get(witness, 0))
    return found


def _arrived_in(o: Observation) -> set[str]:
    """Clusters whose members list my name while my marker is only a joiner's intention, maybe to join another one."""
    joining = o.disk.marker is not None and o.disk.marker.stage is Stage.JOINING
    heard = o.store.announcements.values() if o.store is not None and joining else ()
    return {a.cluster_id for a in heard if a.cluster_id and a.disk is DiskKind.DATA and o.me in a.listed}


def generation_of(o: Observation, node: str) -> int | None:
    if node == o.me:
        return o.disk.generation
    return max((r.generation for n, r in reports(o) if n == node and r.generation is not None), default=None)


def newest(o: Observation, node: str) -> int | None:
    """The highest generation of `node` that others remember, Redis included; None when none does."""
    hint = o.store.generations.get(node) if o.store is not None else None
    return max((*remembered(o, node).values(), *([] if hint is None else [hint])), default=None)


def is_current(o: Observation, node: str) -> bool | None:
    """Is the disk of `node` as new as the others remember it? None without a counter, or when none remembers one."""
    generation, known = generation_of(o, node), newest(o, node)
    return None if generation is None or known is None else generation >= known


def went_back(o: Observation) -> bool:
    """Does a disk of my cluster remember mine newer than it is? False where all were restored on purpose."""
    generation, known = o.disk.generation, remembered(o, o.me).values()
    behind = o.disk.has_data and generation is not None and max(known, default=0) > generation
    return behind and not all_restored(o)


def all_restored(o: Observation) -> bool:
    """Is every member's disk older than Redis remembers? No fault causes that: an operator restored old copies.

    A member that is not heard, or has a blank volume, may have a newer disk.
    """
    announced = o.store.announcements if o.store is not None else {}
    peers = [said for node, said in announced.items() if node != o.me and said.cluster_id == o.disk.cluster_id]
    restored = sum(_is_behind_redis(o, said.node) or _boots_restored(o, said) for said in peers)
    return _is_behind_redis(o, o.me) and restored + 1 >= _members(o)


def _boots_restored(o: Observation, said: Announcement) -> bool:
    """A restored disk boots far above its past, which Redis learns only when the member registers."""
    hint = o.store.generations.get(said.node) if o.store is not None else None
    return said.disk is DiskKind.DATA and hint is not None and (said.generation or 0) >= hint + NEW_DISK_STEP


def only_redis_objects(o: Observation) -> bool:
    """Does Redis remember my disk newer, while too few other disks are heard to know better?

    Confirmed data is on a majority of the disks: enough other disks to overlap each such majority outrank Redis.
    Those that may be old copies themselves count only when every member is heard.
    """
    if not _is_behind_redis(o, o.me):
        return False
    others, count = remembered(o, o.me).keys() - {o.me}, _members(o)
    current = sum(not _is_behind_redis(o, node) for node in others)
    return current < count - count // 2 and len(others) < count - 1 and not all_restored(o)


def memory(o: Observation) -> tuple[tuple[str, int], ...]:
    """What my disk remembers: the highest generation heard of each other member, and of mine once it went back."""
    known = dict(o.disk.marker.generations) if o.disk.marker is not None else {}
    for node, said in reports(o):
        if said.generation is not None and said.cluster_id == o.disk.cluster_id:
            known[node] = max(said.generation, known.get(node, 0))
    if o.disk.went_back:
        known[o.me] = max(remembered(o, o.me).values())
    return tuple(sorted(known.items()))


def at_boot(o: Observation, new_disk: bool) -> int | None:
    """The generation to boot with; None leaves it as it is.

    A new disk starts above all that its name ever had, in any cluster: it may join the one that remembers it.
    """
    generation, known = o.disk.generation, newest(o, o.me)
    if new_disk:
        anywhere = [count for _, said in reports(o) for name, count in said.generations if name == o.me]
        known = max([*anywhere, *([] if known is None else [known])], default=None)
    if generation is not None and known is not None and generation >= known:
        return generation + 1
    if new_disk:
        return (generation or 0) + 1 if known is None else known + NEW_DISK_STEP
    return known + NEW_DISK_STEP if known is not None and all_restored(o) else None


def while_running(o: Observation, counted_at: float) -> int | None:
    """The generation that is due now in a proven member, if any.

    One that is unknown, or that Redis alone remembers higher, is set above all as soon as the supervisors of all
    running members were heard.
    """
    generation, known = o.disk.generation, newest(o, o.me)
    lacks = generation is None or _is_below(generation, known)
    urgent = lacks or _member_is_away(o)
    if o.disk.went_back or o.now - counted_at < (o.policy.heartbeat_seconds if urgent else COUNT_SECONDS):
        return None
    heard = {n for n, _ in reports(o)} | {o.me}
    compared = is_current(o, o.me) or (o.view is not None and o.view.running <= heard)
    # At one pace in both cases, or a copy that counts every heartbeat would soon overtake its original.
    step = 1 if urgent else int(COUNT_SECONDS)
    return step + max(generation or 0, known or 0) if compared else None


def _member_is_away(o: Observation) -> bool:
    """May a member miss what is confirmed now? With an old copy of my disk it would be a majority without that.

    A silent host shows first in its heartbeat, and one that has just returned still has to catch up.
    """
    if o.view is None or not o.view.members <= o.view.running:
        return True
    if o.store is None:
        return False
    least = o.policy.ttl_seconds - LATE_HEARTBEATS * o.policy.heartbeat_seconds
    late = any(o.store.heartbeats.get(node, 0.0) < least for node in o.view.members - {o.me})
    drained = any(said.drained for said in o.store.announcements.values())
    return late or drained or o.now - o.members_changed_at < o.policy.settle_seconds


def _is_behind_redis(o: Observation, node: str) -> bool:
    return o.store is not None and _is_below(generation_of(o, node), o.store.generations.get(node))


def _members(o: Observation) -> int:
    return len(o.disk.marker.members if o.disk.marker is not None else ()) or o.policy.size


def _is_below(generation: int | None, known: int | None) -> bool:
    return generation is not None and known is not None and generation < known
