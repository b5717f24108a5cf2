"""Rules for a member whose disk is gone, or is an old copy of itself.

The lease holder replaces such a member: it forgets the old membership, and the node then joins as a new member. If that
is not safe, the node is held for the operator. An old copy is recognised by its generation.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from dataclasses import replace

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence, generations
from rmqcluster.cluster.core.actions import AcceptFiles, StopBroker
from rmqcluster.cluster.core.hosts import host_name, is_same_host
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, Stage
from rmqcluster.cluster.core.operations import JOINS, OperationKind
from rmqcluster.cluster.core.records import OLD_DISK, REPLACING
from rmqcluster.cluster.core.recovery import other_sound_disks, start_again_empty
from rmqcluster.cluster.core.remarks import BlockerKind, Code, HoldKind
from rmqcluster.cluster.core.restores import rollback
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    boot_with_data,
    broker_down,
    broker_up,
    has_member_data,
    holding,
    join_is_granted,
    not_listed,
    store,
    target_known,
    under_way,
    wait_for_operation,
    was_a_member,
)

STRANGER_BOOTS = 3  # after so many exits, a joiner's data is taken not to belong to the cluster that lists its name


def data_lost(o: Observation) -> bool:
    """Tell whether this disk belonged to a member, but its data is gone, is an old copy, or is to be rebuilt."""
    return o.disk.kind is DiskKind.AMNESIC


def old_copy_confirmed(o: Observation) -> bool:
    """Tell whether a peer's supervisor, asked directly, remembers a newer generation of this disk.

    Redis is left out here, because its word alone never stops a broker that has data.
    """
    remembered = generations.remembered(o.but(store=None), o.me) if o.disk.went_back else {}
    return any(witness != o.me and generation > (o.disk.generation or 0) for witness, generation in remembered.items())


def holds_nothing(o: Observation) -> bool:
    """Tell whether this disk is blank, or has only the data of a broker that ran outside the cluster it was to join."""
    return o.disk.kind is DiskKind.BLANK or (o.disk.kind is DiskKind.UNCOMMITTED and o.strayed)


def blank_under_known_name(o: Observation) -> bool:
    """Tell whether this disk holds nothing, although members or queues still list this node from an earlier disk."""
    return holds_nothing(o) and evidence.is_listed_for_lost_data(o)


def founded_under_known_name(o: Observation) -> bool:
    """Tell whether this disk holds an unfinished founding, although another cluster's members list this node.

    A joiner may have arrived in their cluster. So its data counts only once it keeps failing to boot while others
    serve.
    """
    if o.disk.kind is not DiskKind.UNCOMMITTED or not evidence.listed_by_strangers(o):
        return False
    boot_failures = sum(not broker_exit.configuration for broker_exit in o.broker.exits)
    fails_alone = boot_failures >= STRANGER_BOOTS and any(peer.mutual for peer in evidence.others(o).values())
    return evidence.stage(o) is Stage.FOUNDING or fails_alone


def name_still_listed(o: Observation) -> bool:
    """Tell whether this node's join or replacement is under way, but it may not boot yet.

    The lease holder first has to confirm that no queue still lists the old member of this name. Unless `data_lost`
    holds, only a replacement counts here, and a plain join does not.
    """
    operation = evidence.operation_on_me(o, *(JOINS if data_lost(o) else (OperationKind.REPLACE,)))
    return operation is not None and not join_is_granted(o)


def no_blocker(o: Observation) -> bool:
    """Tell whether the lease holder reports nothing that blocks this node's return."""
    return not evidence.blocker(o)


def cannot_join_yet(o: Observation) -> bool:
    """Tell whether the old member of this name may still be listed, or the cluster has no master to join.

    Once that is over, the node joins by the rules of `blank_disk.py`.
    """
    is_forgotten = not_listed(o) and (join_is_granted(o) or no_blocker(o))
    return not (is_forgotten and evidence.committed_id(o) is not None and target_known(o))


def was_never_committed(o: Observation) -> bool:
    """Tell whether the founding or join on this disk was certainly never committed.

    That is certain only if Redis has no record, and all expected members announce that they have no data.
    """
    if o.store is None or evidence.stage(o) not in (Stage.FOUNDING, Stage.JOINING) or evidence.is_committed(o):
        return False
    all_present = len(evidence.others(o)) + 1 >= o.policy.size
    return all_present and o.store.record is None and not evidence.identities(o)


def hold_lost_disk(o: Observation) -> Outcome:
    """Keep a node without its data from booting.

    While it can expect to be replaced automatically, it merely waits and is not held. Otherwise it is held, with advice
    that depends on what stands in the way.
    """
    listed_by = evidence.listed_by(o)
    problem = (
        f"BLANK DISK under a known name: {o.me} is listed by {', '.join(listed_by) or 'no member that reports now'}, "
        "but its data is not on this volume; client ports CLOSED. "
    )
    others_serve = any(peer.mutual for peer in evidence.others(o).values())
    if o.disk.went_back:
        problem = _old_disk(o)
        if o.store is None:
            return Outcome(text=f"{problem}waits for Redis, to be replaced", state=OLD_DISK)
        if not others_serve and majority_boots(o):
            return Outcome(text=f"{problem}waits for the other members to serve, to be replaced", state=OLD_DISK)
        # A copy from before its node was a member has nothing that the operator could go back to.
        if not others_serve and not o.disk.is_unconfirmed:
            return hold_old_disk(o)
    if not others_serve:
        advice: str = steps(
            "mount the right volume",
            "or start the members that have theirs; none of them serves now",
            start_again_empty("it") if _only_markers_are_left(o) else "",
        )
        return holding(problem + "Nothing was done.", advice, HoldKind.BLANK_DISK)
    blocker = evidence.blocker(o)
    if blocker is None or blocker.kind is BlockerKind.WAITS:
        state = OLD_DISK if o.disk.went_back else "waiting"
        awaited = blocker.what if blocker else "waits for the monitor to inspect its queues"
        return Outcome(text=problem + awaited, state=state)
    if not listed_by:
        problem = "BLANK DISK under a name that queues still list; client ports CLOSED. "
        advice = "remove the obstacle that its HELD line names; then it joins by itself"
    elif blocker.kind is BlockerKind.NEEDED:
        advice = steps(_back_to_its_disk(o), "only if that is gone for good, repair or delete those queues")
    else:
        rebuild = Advice(
            "only if that is gone for good, rebuild it from the others, which LOSES any queue that only it had: ",
            Command(f"replace {o.me}"),
        )
        advice = steps(_back_to_its_disk(o), rebuild)
    return holding(f"{problem}Nothing was done: {blocker.what}", advice, HoldKind.BLANK_DISK)


def _only_markers_are_left(o: Observation) -> bool:
    """Tell whether all members are present, and each is held because its volume has no data."""
    holds = [peer.held for peer in evidence.others(o).values()]
    is_everyone_held = o.store is not None and len(holds) + 1 >= o.policy.size
    return is_everyone_held and all(hold and hold.kind is HoldKind.BLANK_DISK for hold in holds)


def _back_to_its_disk(o: Observation) -> str:
    """Advise giving this member its disk again, and name the host on which a peer last saw that, if it is another."""
    last_hosts = dict(pair.split(" ", 1) for peer in evidence.others(o).values() for pair in peer.hosts if " " in pair)
    last_host = last_hosts.get(o.me)
    if last_host and o.host and not is_same_host(last_host, o.host):
        return f"move it back to the host {host_name(last_host)}, or mount its good disk here"
    return "mount its good disk again"


def majority_boots(o: Observation) -> bool:
    """Tell whether enough other members for a majority have their data and a broker that is not down."""
    peers_up = [
        peer
        for peer in evidence.others(o).values()
        if peer.disk is DiskKind.DATA and peer.broker is not BrokerPhase.DOWN
    ]
    return len(peers_up) >= o.policy.majority


def _old_disk(o: Observation) -> str:
    """Return the sentence that says that this volume is an old copy, and who remembers a newer generation."""
    by_peers = [generation for node, generation in generations.remembered(o, o.me).items() if node != o.me]
    is_word_of_redis = not o.disk.went_back or (o.disk.is_unconfirmed and generations.newest(o, o.me) not in by_peers)
    who_remembers = "Redis remembers" if is_word_of_redis else "the members' disks remember"
    # A gap this large arises when the disk was given up, or when a new disk has taken its place.
    may_be_given_up = (generations.newest(o, o.me) or 0) - (o.disk.generation or 0) > generations.NEW_DISK_STEP // 2
    description = (
        f"of {o.me} was given up, or is an older copy" if may_be_given_up else f"is an older copy of that of {o.me}"
    )
    return (
        f"OLD DISK: this volume {description}: it has generation {o.disk.generation}, {who_remembers} "
        f"{generations.newest(o, o.me)}; client ports CLOSED. "
    )


def hold_old_disk(o: Observation) -> Outcome:
    """Hold a node whose disk is an old copy.

    If the old copies could outvote a newer disk, the advice offers the choice between the newer data and the copies.
    """
    possible_rollback = rollback(o.store, o.me) if o.store is not None else None
    if possible_rollback is None:
        accept_copy = Advice(
            "only if what is newer is gone for good, continue with this copy: ", Command(f"accept {o.me}")
        )
        advice = steps("mount the newest volume, or start the other members", accept_copy)
        return holding(f"{_old_disk(o)}Nothing was done.", advice, HoldKind.OLD_COPY)
    given_up = sorted(possible_rollback.given_up)
    keep_newer = f"start {', '.join(given_up)} with the newest volume"
    if possible_rollback.newer:
        source = min(possible_rollback.newer)
        other_members = ", ".join(other_sound_disks(store(o).announcements, source))
        stop_first = f"stop {other_members}, whose data is given up too, and then: " if other_members else ""
        keep_newer = Advice(stop_first, Command(f"recover --from {source} --accept-data-loss"))
    accept = Command(f"accept {min(possible_rollback.old)} --lost {' --lost '.join(given_up)}")
    advice = steps(
        Advice("to keep the newer data: ", keep_newer),
        Advice("or, to go back to the copy and lose all that came after it: ", accept),
    )
    return holding(f"{_old_disk(o)}Nothing was done.", advice, HoldKind.ROLLBACK)


def stop_old_disk(o: Observation) -> Outcome:
    """Stop a running broker whose disk has turned out to be an old copy."""
    text = f"{_old_disk(o)}Its broker is stopped"
    return Outcome((StopBroker(text),), text, "stopping")


def boot_restored(o: Observation) -> Outcome:
    """Boot with an old copy of the disk, because the disks of all members were restored from copies."""
    text = "this volume was restored from an older copy, as were all other disks; later data is gone"
    boot = boot_with_data(o)
    return replace(boot, actions=(*accept_copied_files(o), *boot.actions), text=text, code=Code.RESTORED)


def accept_copied_files(o: Observation) -> tuple[AcceptFiles, ...]:
    """Return the action that accepts the files as they are, if their check found that synced data is missing.

    In a copy of a running member's volume, the record of what was synced may simply be newer than the logs.
    """
    return (AcceptFiles(),) if o.files is not None and o.files.loss else ()


def wait_for_forget(o: Observation) -> Outcome:
    """Wait until the lease holder has forgotten the old member of this name, or has admitted this node."""
    if under_way(o).kind is not OperationKind.REPLACE:
        return wait_for_operation(o)
    text = f"REPLACING {o.me}: its old membership is being forgotten, then it joins again; client ports CLOSED"
    return Outcome(text=text, state=REPLACING)


# fmt: off
RULES = (
    *section(broker_down,
        Rule(235, (name_still_listed,), wait_for_forget, "its old membership has to be forgotten before it boots"),
        Rule(240, (data_lost, cannot_join_yet), hold_lost_disk,
             "a member without its data is a new node with an old name"),
        Rule(250, (blank_under_known_name,), hold_lost_disk, "the cluster still lists the old member"),
        Rule(255, (founded_under_known_name,), hold_lost_disk, "the members list this name for another disk"),
        Rule(280, (was_a_member, generations.only_redis_objects), hold_old_disk,
             "Redis may be wrong, but an old copy of a disk would outvote members with newer data"),
        Rule(335, (has_member_data, generations.all_restored), boot_restored, "no member has a newer disk"),
    ),
    Rule(505, (broker_up, old_copy_confirmed), stop_old_disk, "an old copy would outvote members with newer data"),
)
