"""What the operator can do about a member that is held for damaged files."""

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.disk import Damage
from rmqcluster.cluster.core.mnesia import missed_by
from rmqcluster.cluster.core.model import DiskKind, Observation

MANUAL = "docs/disks.md"


def accept_what_is_left(node: str) -> Advice:
    return Advice(f"copy its volume, read {MANUAL}, and boot with what is left: ", Command(f"accept {node}"))


def accept_for_its_queues(node: str) -> Advice:
    return Advice("copy its volume, and boot it so that those queues work again: ", Command(f"accept {node}"))


def beside_a_majority(node: str, damage: Damage) -> Advice:
    if damage.remedy:
        return Advice("delete no file. ", damage.remedy)
    return steps(
        f"delete no file. To save what only it has, see {MANUAL}",
        Advice("to rebuild it: ", Command(f"replace {node}")),
    )


def without_a_majority(o: Observation) -> str:
    """Advises while no member serves. All damaged members arrive at the same advice.

    Damaged files are booted only if no others are left. A replica with a gap in its segments may start, count as
    caught up and lead its queue, so the sound copies could be replaced from it.
    """
    members = frozenset(o.disk.marker.members if o.disk.marker is not None else ()) | {o.me}
    heard = {node: said for node, said in e.others(o).items() if node in members}
    disks = {node: said for node, said in heard.items() if said.cluster_id == o.disk.cluster_id}
    sound = sorted(node for node, said in disks.items() if said.disk is DiskKind.DATA and not said.damage)
    if len(sound) >= e.majority_of(len(members)):
        return f"get {', '.join(sound)} to serve, whose files are sound. It is then rebuilt from them"
    first = min([o.me, *(node for node, said in disks.items() if said.damage)])
    last_resort = _recover(o, sound) if sound else Advice(f"{first}: ", accept_what_is_left(first))
    if absent := sorted(members - heard.keys() - {o.me}):
        return steps(f"start {', '.join(absent)}", Advice("only if too few have good disks, ", last_resort))
    return last_resort


def _recover(o: Observation, sound: list[str]) -> Advice:
    """Continues from a member that no other one has outlived, if there is one."""
    outlived = {node for missed in missed_by(o).values() for node in missed or ()}
    source = min(sound, key=lambda node: (node in outlived, node))
    rest = ", ".join(node for node in sound if node != source)
    stop = f"stop {rest}, and " if rest else ""
    behind = " It was away, and LACKS what was confirmed since." if source in outlived else ""
    return Advice(
        f"{stop}continue from the sound files of {source}.{behind} Queues without a replica there are lost: ",
        Command(f"recover --from {source} --accept-data-loss"),
    )
