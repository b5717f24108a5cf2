"""Advice for the operator about a member that is held because its files are damaged.

`damage.py` chooses among these functions. *Sound* files are those without damage.
"""

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence
from rmqcluster.cluster.core.disk import Damage
from rmqcluster.cluster.core.mnesia import missed_by
from rmqcluster.cluster.core.model import DiskKind, Observation
from rmqcluster.cluster.core.recovery import other_sound_disks
from rmqcluster.cluster.core.remarks import BlockerKind

MANUAL = "docs/disks.md"


def accept_what_is_left(node: str) -> Advice:
    """Advise booting with the damaged files, for a member that cannot be rebuilt from others."""
    return Advice(f"copy its volume, read {MANUAL}, and boot with what is left: ", Command(f"accept {node}"))


def accept_for_its_queues(node: str) -> Advice:
    """Advise booting with the damaged files, because some queues have no majority without this member."""
    return Advice("copy its volume, and boot it so that those queues work again: ", Command(f"accept {node}"))


def needed_by_queues(o: Observation) -> str:
    """Advise on a damaged member without which some queues have no majority.

    If they need other members too, fewer damaged files may do. A sound disk that is only not mounted comes first, and
    damaged members are booted one at a time, in order of name.
    """
    peers = evidence.others(o)
    findings = (finding for peer in peers.values() for finding in peer.findings)
    also_needed = sorted(peers.keys() & {finding.node for finding in findings if finding.kind is BlockerKind.NEEDED})
    first_damaged = min([o.me, *(node for node in also_needed if peers[node].damage)])
    if first_damaged != o.me:
        return f"follow the advice for {first_damaged} first. This member may then be rebuilt from the others"
    if without_disk := ", ".join(node for node in also_needed if not peers[node].damage):
        last_resort = Advice("only if that is gone for good, ", accept_for_its_queues(o.me))
        return steps(f"mount the good disk of {without_disk} again", last_resort)
    return accept_for_its_queues(o.me)


def beside_a_majority(node: str, damage: Damage) -> Advice:
    """Advise on a damaged member while the others serve: remove the obstacle to its rebuild, or else replace it."""
    if damage.remedy:
        return Advice("delete no file. ", damage.remedy)
    return steps(
        f"delete no file. To save what only it has, see {MANUAL}",
        Advice("to rebuild it: ", Command(f"replace {node}")),
    )


def without_a_majority(o: Observation) -> str:
    """Advise on a damaged member while no member serves. All damaged members arrive at the same advice.

    Damaged files are booted only if no others are left. A replica with a gap in its segments may start, count as
    caught up and lead its queue, so the sound copies could be replaced from it.
    """
    members = frozenset(o.disk.marker.members if o.disk.marker is not None else ()) | {o.me}
    present = {node: peer for node, peer in evidence.others(o).items() if node in members}
    same_cluster = {node: peer for node, peer in present.items() if peer.cluster_id == o.disk.cluster_id}
    sound = sorted(node for node, peer in same_cluster.items() if peer.disk is DiskKind.DATA and not peer.damage)
    if len(sound) >= evidence.majority_of(len(members)):
        return f"get {', '.join(sound)} to serve, whose files are sound. It is then rebuilt from them"
    first_damaged = min([o.me, *(node for node, peer in same_cluster.items() if peer.damage)])
    last_resort = _recover(o, sound) if sound else Advice(f"{first_damaged}: ", accept_what_is_left(first_damaged))
    if absent := sorted(members - present.keys() - {o.me}):
        return steps(f"start {', '.join(absent)}", Advice("only if too few have good disks, ", last_resort))
    return last_resort


def _recover(o: Observation, sound: list[str]) -> Advice:
    """Advise continuing alone from one of the `sound` members, preferably one that no other member has outlived."""
    outlived = {node for missed in missed_by(o).values() for node in missed or ()}
    source = min(sound, key=lambda node: (node in outlived, node))
    peers = evidence.others(o)
    other_members = sorted({*sound, *other_sound_disks(peers, source)} - {source})
    stop_first = f"stop {', '.join(other_members)}, and " if other_members else ""
    listed = peers[source].listed
    missed_a_join = bool(listed) and not listed.issuperset(other_members)
    warning = " It was away, and LACKS what was confirmed since." if source in outlived or missed_a_join else ""
    return Advice(
        f"{stop_first}continue from the sound files of {source}.{warning} Queues without a replica there are lost: ",
        Command(f"recover --from {source} --accept-data-loss"),
    )
