"""A member whose disk is gone, or is an old copy of itself: it is replaced, or held for the operator."""

from dataclasses import replace

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import generations as g
from rmqcluster.cluster.core.actions import AcceptFiles, EndOperation, StopBroker
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, Stage
from rmqcluster.cluster.core.operations import JOINS, OperationKind
from rmqcluster.cluster.core.records import OLD_DISK, REPLACING
from rmqcluster.cluster.core.remarks import BlockerKind, Code, HoldKind
from rmqcluster.cluster.core.restores import rollback
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    boot_with_data,
    broker_down,
    broker_up,
    has_member_data,
    hold_surplus,
    holding,
    join,
    join_is_granted,
    no_operation,
    no_place_left,
    not_listed,
    request_join,
    target_known,
    under_way,
    wait_for_operation,
    was_a_member,
)


def data_lost(o: Observation) -> bool:
    return o.disk.kind is DiskKind.AMNESIC


def old_copy_confirmed(o: Observation) -> bool:
    """The peers' supervisors confirm it directly: Redis alone never stops a broker with data."""
    generations = g.remembered(o.but(store=None), o.me) if o.disk.went_back else {}
    return any(n != o.me and known > (o.disk.generation or 0) for n, known in generations.items())


def blank_under_known_name(o: Observation) -> bool:
    return o.disk.kind is DiskKind.BLANK and bool(e.listed_by_strangers(o) or e.blocker(o))


def founded_under_known_name(o: Observation) -> bool:
    founding = o.disk.kind is DiskKind.UNCOMMITTED and e.stage(o) is Stage.FOUNDING
    return founding and bool(e.listed_by_strangers(o))


def name_still_listed(o: Observation) -> bool:
    """My join is recorded, but the lease holder has not yet confirmed that no queue lists my old self."""
    asked = e.operation_on_me(o, *(JOINS if data_lost(o) else (OperationKind.REPLACE,)))
    return asked is not None and not join_is_granted(o)


def join_cannot_succeed(o: Observation) -> bool:
    """I was admitted and have lost my disk since: the members list my old self, so my join cannot complete."""
    listed = blank_under_known_name(o) or founded_under_known_name(o) or (data_lost(o) and bool(e.listed_by(o)))
    return listed and join_is_granted(o) and e.operation_on_me(o, OperationKind.REPLACE) is None


def no_blocker(o: Observation) -> bool:
    """The lease holder reports no blocker for my return."""
    return not e.blocker(o)


def was_never_committed(o: Observation) -> bool:
    """Was the founding on my disk certainly not committed? All expected members report that they have no data."""
    if o.store is None or e.stage(o) not in (Stage.FOUNDING, Stage.JOINING) or e.is_committed(o):
        return False
    everybody = len(e.others(o)) + 1 >= o.policy.size
    return everybody and o.store.record is None and not e.identities(o)


def hold_lost_disk(o: Observation) -> Outcome:
    listing = e.listed_by(o)
    what = (
        f"BLANK DISK under a known name: {o.me} is listed by {', '.join(listing) or 'no member that reports now'}, "
        "but its data is not on this volume; client ports CLOSED. "
    )
    serves = any(a.mutual for a in e.others(o).values())
    if o.disk.went_back:
        what = _old_disk(o)
        if o.store is None:
            return Outcome(text=f"{what}waits for Redis, to be replaced", state=OLD_DISK)
        if not serves and majority_boots(o):
            return Outcome(text=f"{what}waits for the other members to serve, to be replaced", state=OLD_DISK)
        if not serves:
            return hold_old_disk(o)
    if not serves:
        do: str = steps("mount the right volume", "or start the members that have theirs; none of them serves now")
        return holding(what + "Nothing was done.", do, HoldKind.BLANK_DISK)
    found = e.blocker(o)
    if found is None or found.kind is BlockerKind.WAITS:
        state = OLD_DISK if o.disk.went_back else "waiting"
        awaited = found.what if found else "waits for the monitor to inspect its queues"
        return Outcome(text=what + awaited, state=state)
    if not listing:
        what = "BLANK DISK under a name that queues still list; client ports CLOSED. "
        do = "remove the obstacle that its HELD line names; then it joins by itself"
    elif found.kind is BlockerKind.NEEDED:
        do = steps("mount its good disk again", "only if that is gone for good, repair or delete those queues")
    else:
        rebuild = Advice("only if that is gone for good, rebuild it from the others: ", Command(f"replace {o.me}"))
        do = steps("mount its good disk again", rebuild)
    return holding(f"{what}Nothing was done: {found.what}", do, HoldKind.BLANK_DISK)


def majority_boots(o: Observation) -> bool:
    up = [a for a in e.others(o).values() if a.disk is DiskKind.DATA and a.broker is not BrokerPhase.DOWN]
    return len(up) >= o.policy.majority


def _old_disk(o: Observation) -> str:
    who = "the members' disks remember" if o.disk.went_back else "Redis remembers"
    superseded = (g.newest(o, o.me) or 0) - (o.disk.generation or 0) > g.NEW_DISK_STEP // 2
    what = f"of {o.me} was given up, or is an older copy" if superseded else f"is an older copy of that of {o.me}"
    return (
        f"OLD DISK: this volume {what}: it has generation {o.disk.generation}, {who} "
        f"{g.newest(o, o.me)}; client ports CLOSED. "
    )


def hold_old_disk(o: Observation) -> Outcome:
    back = rollback(o.store, o.me) if o.store is not None else None
    if back is None:
        go_on = Advice("only if what is newer is gone for good, continue with this copy: ", Command(f"accept {o.me}"))
        do = steps("mount the newest volume, or start the other members", go_on)
        return holding(f"{_old_disk(o)}Nothing was done.", do, HoldKind.OLD_COPY)
    lost = sorted(back.given_up)
    keep = f"start {', '.join(lost)} with the newest volume"
    if back.newer:
        keep = Advice(Command(f"recover --from {min(back.newer)} --accept-data-loss"))
    accept = Command(f"accept {min(back.old)} --lost {' --lost '.join(lost)}")
    do = steps(
        Advice("to keep the newer data: ", keep),
        Advice("or, to go back to the copy and lose all that came after it: ", accept),
    )
    return holding(f"{_old_disk(o)}Nothing was done.", do, HoldKind.ROLLBACK)


def stop_old_disk(o: Observation) -> Outcome:
    text = f"{_old_disk(o)}Its broker is stopped"
    return Outcome((StopBroker(text),), text, "stopping")


def boot_restored(o: Observation) -> Outcome:
    text = "this volume was restored from an older copy, as were all other disks; later data is gone"
    boot = boot_with_data(o)
    return replace(boot, actions=(*accept_copied_files(o), *boot.actions), text=text, code=Code.RESTORED)


def accept_copied_files(o: Observation) -> tuple[AcceptFiles, ...]:
    """Drops the record of progress if it is newer than the logs, as it may be in a copy of a running member."""
    return (AcceptFiles(),) if o.files is not None and o.files.loss else ()


def wait_for_forget(o: Observation) -> Outcome:
    if under_way(o).kind is not OperationKind.REPLACE:
        return wait_for_operation(o)
    text = f"REPLACING {o.me}: its old membership is being forgotten, then it joins again; client ports CLOSED"
    return Outcome(text=text, state=REPLACING)


def end_join(o: Observation) -> Outcome:
    text = f"{o.me} was admitted and has lost its disk since: it is replaced first"
    return Outcome((EndOperation(under_way(o), "failed", text),), text, "waiting")


# fmt: off
RULES = (
    *section(broker_down,
        Rule(233, (data_lost, join_is_granted, not_listed, target_known), join,
             "its old membership is forgotten: it joins as a new member"),
        Rule(235, (name_still_listed,), wait_for_forget, "its old membership has to be forgotten before it boots"),
        Rule(236, (data_lost, not_listed, target_known, no_place_left), hold_surplus,
             "another node has taken its place"),
        Rule(237, (data_lost, not_listed, no_blocker, target_known, no_operation), request_join,
             "its old membership is already forgotten: it joins as a new member"),
        Rule(238, (join_cannot_succeed,), end_join, "its operation record would block its own replacement"),
        Rule(240, (data_lost,), hold_lost_disk, "a member without its data is a new node with an old name"),
        Rule(250, (blank_under_known_name,), hold_lost_disk, "the cluster still lists the old member"),
        Rule(255, (founded_under_known_name,), hold_lost_disk, "the members list this name for another disk"),
        Rule(280, (was_a_member, g.only_redis_objects), hold_old_disk,
             "Redis may be wrong, but an old copy of a disk would outvote members with newer data"),
        Rule(335, (has_member_data, g.all_restored), boot_restored, "no member has a newer disk"),
    ),
    Rule(505, (broker_up, old_copy_confirmed), stop_old_disk, "an old copy would outvote members with newer data"),
)
