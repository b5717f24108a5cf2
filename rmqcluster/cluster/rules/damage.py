"""A member whose files are damaged never boots with them unasked. It is replaced like a wiped one, or held."""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import generations as g
from rmqcluster.cluster.core.disk import SUSPECT_DAYS, Damage, FileCheck
from rmqcluster.cluster.core.model import Observation
from rmqcluster.cluster.core.records import DAMAGED
from rmqcluster.cluster.core.remarks import BlockerKind, HoldKind
from rmqcluster.cluster.core.retirement import retired
from rmqcluster.cluster.rules import damage_advice
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.lost_disks import data_lost, majority_boots
from rmqcluster.cluster.rules.shared import broker_down, foreign, has_member_data, holding, unregister

FAILED_BOOTS = 2  # RabbitMQ repairs some files during a boot that fails
CHECK_SECONDS = 600.0
MANUAL = damage_advice.MANUAL  # earlier releases offered it here


def diagnose(o: Observation) -> Damage | None:
    """Weighs the evidence against my files. A foreign, retired or restored volume is left to its own rules."""
    if o.files is None or not (broker_down(o) and has_member_data(o)):
        return None
    evidence = o.files.loss or _failed_boots(o)
    if not evidence or foreign(o) or retired(o) or g.only_redis_objects(o) or g.all_restored(o):
        return None
    return Damage(evidence, *_obstacle(o, o.files))


def _failed_boots(o: Observation) -> str:
    """Another version of RabbitMQ may be unable to read files that are in order."""
    if o.disk.marker is None or o.broker.version is None or o.disk.marker.version != o.broker.version:
        return ""
    recent = [end for end in o.broker.exits if o.damage_accepted_at is None or end.at > o.damage_accepted_at]
    agree = len(recent) >= FAILED_BOOTS and all(end.damage for end in recent[-FAILED_BOOTS:])
    return recent[-1].damage if agree else ""


def _obstacle(o: Observation, files: FileCheck) -> tuple[str, str]:
    """Returns why it does not offer itself for a rebuild, and what to do about that if `replace` would not help."""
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
    return o.files is None


def files_damaged(o: Observation) -> bool:
    return o.disk.damage is not None


def wait_for_check(o: Observation) -> Outcome:
    if o.unchecked_since is not None and o.waited(o.unchecked_since, CHECK_SECONDS):
        overdue = f"the check of its files has not ended within {CHECK_SECONDS / 60:g} minutes."
        do = "repair its storage, whose reads hang or are very slow. It then boots by itself"
        return holding(overdue, do, HoldKind.UNCHECKED)
    return Outcome(unregister(o), "checks the broker's files", "starting")


def await_rebuild(o: Observation) -> Outcome:
    if o.store is None:
        return _waiting(o, "waits for Redis")
    if not _others_serve(o):
        return _waiting(o, "waits for the others to serve") if majority_boots(o) else _held(o, "no other member serves")
    blocker = e.blocker(o)
    if blocker is None or blocker.kind is BlockerKind.WAITS:
        return _waiting(o, blocker.what if blocker else "waits for the monitor")
    return _held(o, blocker.what)


def hold_damaged(o: Observation) -> Outcome:
    return _held(o, _damage(o).obstacle)


def _damage(o: Observation) -> Damage:
    assert o.disk.damage is not None, "guarded by files_damaged"
    return o.disk.damage


def _others_serve(o: Observation) -> bool:
    return any(said.mutual for said in e.others(o).values())


def _waiting(o: Observation, awaited: str) -> Outcome:
    return Outcome(text=f"DAMAGED FILES: {_damage(o).evidence}. To be rebuilt, it {awaited}", state=DAMAGED)


def _held(o: Observation, obstacle: str) -> Outcome:
    if _is_only_member(o) or o.disk.adopting:
        do: str = damage_advice.accept_what_is_left(o.me)
    elif not _others_serve(o):
        do = damage_advice.without_a_majority(o)
    elif (blocker := e.blocker(o)) is not None and blocker.kind is BlockerKind.NEEDED:
        obstacle = blocker.what
        do = damage_advice.accept_for_its_queues(o.me)
    else:
        do = damage_advice.beside_a_majority(o.me, _damage(o))
    return holding(f"DAMAGED FILES: {_damage(o).evidence}. Not rebuilt: {obstacle}.", do, HoldKind.DAMAGED)


# fmt: off
RULES = section(broker_down,
    Rule(222, (files_unchecked,), wait_for_check, "a member that has lost part of a log must not vote"),
    Rule(239, (files_damaged, data_lost), await_rebuild, "it is replaced under the same proof as a wiped disk"),
    Rule(276, (files_damaged,), hold_damaged, "a rebuild might not help, or lose data"),
)
