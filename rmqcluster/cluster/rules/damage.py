"""Rules for a member whose files are damaged. Once that is diagnosed, it boots with them only if the operator says
so.

It is rebuilt from the other members, like a wiped one. If there is an *obstacle* to that, it is held, with advice from
`damage_advice.py`.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence, generations
from rmqcluster.cluster.core.disk import SUSPECT_DAYS, Damage, FileCheck
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import DAMAGED
from rmqcluster.cluster.core.remarks import BlockerKind, HoldKind
from rmqcluster.cluster.core.retirement import retired
from rmqcluster.cluster.rules import damage_advice
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.lost_disks import cannot_join_yet, data_lost, majority_boots
from rmqcluster.cluster.rules.shared import broker_down, foreign, forgotten, has_member_data, holding, unregister

FAILED_BOOTS = 2  # One failed boot is no evidence, because RabbitMQ repairs some files during a boot that fails.
CHECK_SECONDS = 600.0  # the member is held if the check of its files takes longer


def diagnose(o: Observation) -> Damage | None:
    """Return the damage to this member's files, or None if there is no evidence of any.

    The evidence is synced data that a file has lost, or boots that keep failing on the files. A foreign, retired or
    restored volume is left to its own rules. Only a member's data is judged, and only while its broker is down.
    """
    if o.files is None or not (broker_down(o) and has_member_data(o)):
        return None
    finding = o.files.loss or _failed_boots(o) or _recorded_damage(o)
    if not finding or foreign(o) or retired(o) or generations.only_redis_objects(o) or generations.all_restored(o):
        return None
    return Damage(finding, *_obstacle(o, o.files))


def _failed_boots(o: Observation) -> str:
    """Return what the broker could not read, if its last boots all failed on its own files, or else "".

    Exits from before the operator accepted the damage do not count. Nothing counts after a change of version, because
    another version of RabbitMQ may be unable to read files that are in order.
    """
    if o.disk.marker is None or o.broker.version is None or o.disk.marker.version != o.broker.version:
        return ""
    recent_exits = [
        broker_exit
        for broker_exit in o.broker.exits
        if o.damage_accepted_at is None or broker_exit.at > o.damage_accepted_at
    ]
    all_blame_files = len(recent_exits) >= FAILED_BOOTS and all(
        broker_exit.damage for broker_exit in recent_exits[-FAILED_BOOTS:]
    )
    return recent_exits[-1].damage if all_blame_files else ""


def _recorded_damage(o: Observation) -> str:
    """Return the evidence in the marker if the cluster has forgotten this member, or else "".

    A supervisor that restarts during a rebuild cannot repeat the failed boots, because a forgotten member must not
    boot. A member that is still listed does boot again, as its files may have been repaired.
    """
    recorded = o.disk.marker.damage if o.disk.marker is not None else ""
    return recorded if recorded and forgotten(o) else ""


def _obstacle(o: Observation, files: FileCheck) -> tuple[str, str]:
    """Return why this member does not offer itself for a rebuild, and a remedy if `replace` would not help.

    Both are "" if nothing stands in the way.
    """
    if _is_only_member(o):
        return "no other member has a copy", ""
    if o.disk.adopting:
        return "the cluster is not adopted yet", ""
    if files.has_room is None or files.was_rebuilt_lately is None:
        return "its volume could not be measured", "Make all of its files readable for the broker's user"
    if not files.has_room:
        return "its volume has no room for a new copy beside the old data", "Free space on its volume, or enlarge it"
    if files.was_rebuilt_lately:
        return f"it was rebuilt less than {SUSPECT_DAYS} days ago, so its disk or its memory is suspect", ""
    return "", ""


def _is_only_member(o: Observation) -> bool:
    return o.disk.marker is not None and o.disk.marker.members == (o.me,)


def files_unchecked(o: Observation) -> bool:
    """Tell whether the files have not been checked since the broker last exited."""
    return o.files is None


def files_damaged(o: Observation) -> bool:
    return o.disk.damage is not None


def rebuild_has_obstacle(o: Observation) -> bool:
    """Tell whether this damaged member keeps its data, instead of offering itself for a rebuild."""
    return not data_lost(o)


def wait_for_check(o: Observation) -> Outcome:
    """Wait until the files are checked, and hold this member if that takes too long."""
    if o.unchecked_since is not None and o.waited(o.unchecked_since, CHECK_SECONDS):
        problem = f"the check of its files has not ended within {CHECK_SECONDS / 60:g} minutes."
        advice = "repair its storage, whose reads hang or are very slow. It then boots by itself"
        return holding(problem, advice, HoldKind.UNCHECKED)
    return Outcome(unregister(o), "checks the broker's files", "starting")


def await_rebuild(o: Observation) -> Outcome:
    """Wait for the lease holder to replace this member. Hold it instead if waiting will not help."""
    if o.store is None:
        return _waiting(o, "waits for Redis")
    if not _others_serve(o):
        return _waiting(o, "waits for the others to serve") if majority_boots(o) else _held(o, "no other member serves")
    blocker = evidence.blocker(o)
    if blocker is None or blocker.kind is BlockerKind.WAITS:
        return _waiting(o, blocker.what if blocker else "waits for the monitor")
    return _held(o, blocker.what)


def hold_damaged(o: Observation) -> Outcome:
    """Hold a damaged member that does not offer itself for a rebuild."""
    return _held(o, _damage(o).obstacle)


def _damage(o: Observation) -> Damage:
    assert o.disk.damage is not None, "guarded by files_damaged"
    return o.disk.damage


def _others_serve(o: Observation) -> bool:
    """Tell whether any other node is a confirmed member."""
    return any(peer.mutual for peer in evidence.others(o).values())


def _waiting(o: Observation, awaited: str) -> Outcome:
    """Return an outcome that reports the damage, and what the rebuild is waiting for."""
    return Outcome(text=f"DAMAGED FILES: {_damage(o).evidence}. To be rebuilt, it {awaited}", state=DAMAGED)


def _held(o: Observation, obstacle: str) -> Outcome:
    """Return an outcome that holds this member, with the advice that fits the state of the other members."""
    if _is_only_member(o) or o.disk.adopting:
        advice: str = damage_advice.accept_what_is_left(o.me)
    elif not _others_serve(o):
        advice = damage_advice.without_a_majority(o)
    elif (blocker := evidence.blocker(o)) is not None and blocker.kind is BlockerKind.NEEDED:
        obstacle = blocker.what
        advice = damage_advice.needed_by_queues(o)
    else:
        advice = damage_advice.beside_a_majority(o.me, _damage(o))
    return holding(f"DAMAGED FILES: {_damage(o).evidence}. Not rebuilt: {obstacle}.", advice, HoldKind.DAMAGED)


# For a damaged member, `data_lost` holds if there is no obstacle to its rebuild.
# fmt: off
RULES = section(broker_down,
    Rule(222, (files_unchecked,), wait_for_check, "a member that has lost part of a log must not vote"),
    Rule(239, (files_damaged, data_lost, cannot_join_yet), await_rebuild,
         "it is replaced under the same proof as a wiped disk"),
    Rule(276, (files_damaged, rebuild_has_obstacle), hold_damaged, "a rebuild might not help, or lose data"),
)
