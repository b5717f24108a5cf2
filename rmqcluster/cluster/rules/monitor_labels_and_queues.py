"""The lease holder's rules for routine upkeep: the cluster's state in Redis, provisioning, and the queues.

The *labels* are the list of registered members and the master. A member without a heartbeat counts as gone only if
Redis replies steadily and the brokers confirm it. An empty master label is filled without those two checks. Nothing
here starts or stops a broker, and only a member that has lost its data is removed from RabbitMQ. The rules of
`monitor_operations.py` come before these. Rules 820 and 990, which do nothing, apply to the other members too.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.base.commands import STATUS
from rmqcluster.cluster.core import evidence, repairs, upkeep
from rmqcluster.cluster.core.actions import Provision, RemoveMember, Report, RestoreRecord, SetMaster, StartOperation
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind, deadline_seconds, executor_of
from rmqcluster.cluster.core.queues.facts import is_worth_rebalancing, rebalance_moves
from rmqcluster.cluster.core.retirement import is_outside
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, yielding
from rmqcluster.cluster.rules.shared import (
    candidates,
    idle,
    inspect_queues,
    joiner_inspection_due,
    lease_epoch,
    lease_is_mine,
    replicas_missing,
    replicas_to_change,
    store,
)

PROVISION_AGAIN_SECONDS = 20.0  # how long to wait after a failed provisioning
JOINER_PATIENCE_SECONDS = 60.0  # how long provisioning waits for members that are joining


def record_contradicts_disks(o: Observation) -> bool:
    """Tell whether the cluster's record in Redis is gone, or names another cluster than this member's disk.

    The disk is the one to believe, because a majority has confirmed this member.
    """
    record = store(o).record
    return record is None or record.cluster_id != o.disk.cluster_id


def silent(o: Observation) -> list[str]:
    """Return the other registered members that have no heartbeat."""
    return sorted(node for node in store(o).members if node not in store(o).heartbeats and node != o.me)


def all_heartbeats_gone(o: Observation) -> bool:
    """Tell whether there are several other registered members, and none of them has a heartbeat.

    This does not apply while this member is proven to be the whole cluster, as after a recovery.
    """
    other_members = [node for node in store(o).members if node != o.me]
    return len(other_members) > 1 and len(silent(o)) == len(other_members) and not evidence.stands_alone_by_right(o)


def a_member_is_gone(o: Observation) -> bool:
    """Tell whether Redis replies steadily, a registered member has no heartbeat, and the brokers do not see it."""
    return evidence.store_is_steady(o) and any(evidence.is_gone(o, node) for node in silent(o))


def a_member_is_suspect(o: Observation) -> bool:
    """Tell whether a member without a heartbeat may still have a running broker, and was not reported yet."""
    return evidence.store_is_steady(o) and any(
        node not in o.suspects and not evidence.is_gone(o, node) for node in silent(o)
    )


def missed_by_all(o: Observation, node: str) -> bool:
    """Tell whether this broker has missed `node` for a heartbeat interval, and all live members miss it too.

    No node can then join through it.
    """
    since = o.missed_since.get(node)
    if since is None or node == o.me or not o.waited(since, o.policy.heartbeat_seconds):
        return False
    sees_node = evidence.running_by(o, node)
    witnesses = upkeep.live_members(o) - {node}
    return (
        len(witnesses) >= evidence.alive_needed(o)
        and witnesses <= sees_node.keys()
        and not any(sees_node[witness] for witness in witnesses)
    )


def master_vacant(o: Observation) -> bool:
    """Tell whether the cluster needs another master, and a candidate exists.

    It needs one if the label is empty, or names a node that is not registered, is drained, or whose broker is gone.
    """
    reading = store(o)
    master = store(o).master
    announced = reading.announcements.get(master or "")
    is_unavailable = announced is not None and (announced.broker is BrokerPhase.DOWN or announced.drained)
    is_vacant = master is None or master not in reading.members or is_unavailable or missed_by_all(o, master)
    return is_vacant and bool(_successors(o))


def _successors(o: Observation) -> list[str]:
    """Return the candidates other than the present master, sorted by name."""
    return [node for node in candidates(o) if node != store(o).master]


def must_provision(o: Observation) -> bool:
    """Tell whether accounts and definitions should be provisioned now.

    That is due if the broker's stamp differs from the configured one, or an inspection has found something missing.
    It waits for a long action or a conversion to end, and for a while after a failed attempt.
    """
    if o.busy is not None or o.wanted_stamp is None or o.broker.stamp is None:
        return False
    if upkeep.is_converting(o):  # A conversion deletes a queue for a moment, and it must not be declared then.
        return False
    if o.provision_failed_at is not None and not o.waited(o.provision_failed_at, PROVISION_AGAIN_SECONDS):
        return False
    is_incomplete = o.queues is not None and (bool(o.queues.absent) or o.queues.needs_provisioning)
    return o.broker.stamp != o.wanted_stamp or is_incomplete


def inspection_due(o: Observation) -> bool:
    """Tell whether the queues were not inspected recently, or not since the members changed.

    Before the first provisioning, an inspection is due only if a member is wiped, because replacing it needs one.
    A provisioning that has left no stamp counts too, or no queue would ever be repaired.
    """
    was_provisioned = bool(o.broker.stamp) or (o.broker.stamp is not None and o.provisioned_at > 0)
    is_unprovisioned = o.wanted_stamp is not None and not was_provisioned and not upkeep.wiped(o)
    return not is_unprovisioned and joiner_inspection_due(o)


def no_operation(o: Observation) -> bool:
    """Tell whether Redis has no operation record, and this supervisor runs no long action either."""
    return o.store is not None and o.store.operation is None and o.busy is None


def a_member_can_be_replaced(o: Observation) -> bool:
    """Tell whether nothing blocks replacing a wiped member, Redis replies steadily, and no action failed lately."""
    return (
        evidence.store_is_steady(o)
        and not upkeep.failed_lately(o)
        and any(not upkeep.replacement_blocker(o, node) for node in upkeep.wiped(o))
    )


def repair_due(o: Observation) -> bool:
    """Tell whether a current inspection calls for a repair that has tries left, and that all releases here support."""
    return repairs.due(o) is not None


def leaders_to_spread(o: Observation) -> bool:
    """Tell whether the queue leaders need rebalancing, and the cluster is fully replicated and quiet enough for it.

    A member's recent stall, or a recent failure of a long action, postpones it too.
    """
    is_due = upkeep.is_fully_replicated(o) and upkeep.rebalance_pending(o)
    return is_due and upkeep.is_quiet(o) and not upkeep.stalled_lately(o) and not upkeep.failed_lately(o)


def no_retirement_follows(o: Observation) -> bool:
    """Tell whether replicas may be added without the risk of giving them to a member that is about to retire.

    That risk exists for a while after the members change, if they outnumber the smallest configured size.
    """
    sizes = [o.policy.size, *(peer.size for peer in evidence.others(o).values() if peer.mutual and peer.size)]
    has_surplus = o.view is not None and len(o.view.members) > min(sizes)
    return not has_surplus or o.waited(o.members_changed_at, 2 * o.policy.settle_seconds)


def differing_members(o: Observation) -> list[str]:
    """Return the other members with data that want another stamp than this one.

    The cause may be other accounts, passwords or definitions, but also another size or RabbitMQ series.
    """
    live = {
        node: peer for node, peer in evidence.others(o).items() if peer.disk is DiskKind.DATA and not is_outside(peer)
    }
    return sorted(node for node, peer in live.items() if peer.wanted != o.wanted_stamp)


def configurations_differ(o: Observation) -> bool:
    return bool(differing_members(o))


def all_configured_alike(o: Observation) -> bool:
    return not differing_members(o)


def all_members_present(o: Observation) -> bool:
    """Tell whether all expected members are registered, or the lease holder has waited long enough for them.

    It waits longer if some of them are joining.
    """
    registered_count = len(store(o).members)
    if registered_count >= o.policy.size or o.lease_since is None:
        return registered_count >= o.policy.size
    unfinished = (DiskKind.BLANK, DiskKind.UNCOMMITTED)
    # A wiped member does not count as joining, because it has to be replaced first.
    wiped = upkeep.wiped(o)
    some_are_joining = any(
        peer.disk in unfinished and peer.held is None and node not in wiped for node, peer in evidence.others(o).items()
    )
    patience_seconds = JOINER_PATIENCE_SECONDS if some_are_joining else o.policy.settle_seconds
    return o.waited(o.lease_since, patience_seconds)


# The causes of the rules that see their effect only in a later reading; see `Rule.cause`.


def unprovisioned(o: Observation) -> object:
    """Return the differing stamps, or else what an inspection has found missing."""
    if o.broker.stamp is None:
        return None
    if o.broker.stamp != o.wanted_stamp:
        return o.broker.stamp, o.wanted_stamp
    return None if o.queues is None else o.queues.absent or o.queues.needs_provisioning


def next_repair(o: Observation) -> object:
    """Return the repair that is due. It includes the number of its tries, whose limit otherwise ends the repeats."""
    if not upkeep.is_current(o):
        return None
    diagnosis = repairs.due(o)
    return diagnosis is not None and (diagnosis.repair.kind, diagnosis.labels, diagnosis.tries)


def leaders_to_move(o: Observation) -> object:
    """Return the moves that a rebalance would make."""
    if o.queues is None or not upkeep.is_current(o):
        return None
    return is_worth_rebalancing(o.queues, upkeep.usable(o)) and rebalance_moves(o.queues, upkeep.usable(o))


def restore_record(o: Observation) -> Outcome:
    """Write the cluster's record to Redis again, from this member's marker."""
    record = store(o).record
    assert o.disk.marker is not None, "a registered member has a marker"
    action = RestoreRecord(o.disk.marker.cluster_id, o.disk.marker.epoch, record.cluster_id if record else None)
    return Outcome((action,), f"the record of cluster {action.cluster_id[:8]} is rebuilt from the disks and brokers")


def suspect_redis(o: Observation) -> Outcome:
    """Do nothing, because a fault of Redis is likelier than the loss of all other members at once.

    While this rule matches, no member is removed, and none of the rules below it runs.
    """
    return Outcome(text="all heartbeats are gone at once: Redis is suspect, no member is removed", state="suspect")


def remove_gone(o: Observation) -> Outcome:
    """Unregister the members that are gone. They remain members of RabbitMQ's cluster."""
    gone = [node for node in silent(o) if evidence.is_gone(o, node)]
    removals = tuple(RemoveMember(node, lease_epoch(o), "no heartbeat, and the brokers do not see it") for node in gone)
    return Outcome(removals, f"LOST {', '.join(gone)}: no heartbeat, and the brokers do not see it")


def report_suspect(o: Observation) -> Outcome:
    """Write an event for each member that has newly become a suspect."""
    suspects = [node for node in silent(o) if node not in o.suspects and not evidence.is_gone(o, node)]
    text = "no heartbeat, but its broker is not known to be gone: only suspect"
    return Outcome(tuple(Report(node, f"{node}: {text}") for node in suspects), f"{', '.join(suspects)}: {text}")


def elect(o: Observation) -> Outcome:
    """Make the first candidate by name the master."""
    new_master = _successors(o)[0]
    old_master = store(o).master
    reason = f"master {new_master} (was {old_master})" if old_master else f"master {new_master}"
    return Outcome((SetMaster(new_master, old_master, lease_epoch(o), reason),), reason)


def provision(o: Observation) -> Outcome:
    assert o.disk.marker is not None, "a registered member has a marker"
    return Outcome((Provision(lease_epoch(o), o.disk.marker.cluster_id),), "bringing accounts and topology up to date")


def report_differences(o: Observation) -> Outcome:
    """Postpone provisioning, and name the members whose configuration differs."""
    return Outcome(
        text=f"provisioning waits: {', '.join(differing_members(o))} and I differ in settings or version; "
        f"{STATUS} says how",
        state="waiting",
    )


def wait_for_joiners(o: Observation) -> Outcome:
    """Postpone provisioning until the missing members have joined."""
    text = "provisioning waits for joining members, so that queues get all their replicas"
    return Outcome(text=text, state="waiting")


def _begin(o: Observation, kind: OperationKind, subject: str, why: str) -> StartOperation:
    """Return the action with which the lease holder starts an operation. `subject` is "" for the whole cluster."""
    requester = f"monitor {o.me}"
    seconds = deadline_seconds(kind, o.policy)
    return StartOperation(kind, subject, seconds, requester, executor_of(kind, subject), lease_epoch(o), why=why)


def replace(o: Observation) -> Outcome:
    """Start replacing the first wiped member for which there is no blocker."""
    node = next(node for node in upkeep.wiped(o) if not upkeep.replacement_blocker(o, node))
    damage = upkeep.damage_of(o, node)
    cause = f"has damaged files ({damage})" if damage else "lost its disk on the same host"
    text = f"{node} {cause}, and every queue keeps a majority without it: it is replaced"
    return Outcome((_begin(o, OperationKind.REPLACE, node, text),), text)


def repair(o: Observation) -> Outcome:
    """Start the repair that is due."""
    diagnosis = repairs.due(o)
    assert diagnosis is not None, "guarded by repair_due"
    kind = diagnosis.repair.kind
    text = f"{diagnosis} (try {diagnosis.tries + 1} of {repairs.TRIES_MAX})"
    return Outcome((_begin(o, kind, "", text),), text)


def grow(o: Observation) -> Outcome:
    """Start adding the missing replicas."""
    text = f"{upkeep.missing_replicas(o)} replicas are missing on running members"
    return Outcome((_begin(o, OperationKind.GROW, "", text),), text)


def rebalance(o: Observation) -> Outcome:
    """Start spreading the queue leaders over the members."""
    text = "members are settled and caught up: queue leaders are spread over them"
    return Outcome((_begin(o, OperationKind.REBALANCE, "", text),), text)


# fmt: off
RULES = (
    # No member is forgotten (876) while it would find no record or no master by which to join again.
    *yielding(
        Rule(810, (lease_is_mine, record_contradicts_disks), restore_record, "a majority of the disks outranks Redis"),
        Rule(850, (lease_is_mine, master_vacant), elect, "joiners need a live, proven member"),
        but_not_to=(876,),
    ),
    Rule(820, (all_heartbeats_gone,), suspect_redis, "when all heartbeats disappear at once, Redis is at fault"),
    *section(lease_is_mine,
        *yielding(
            Rule(830, (a_member_is_gone,), remove_gone, "its heartbeat is gone, and the brokers do not see it"),
            Rule(840, (a_member_is_suspect,), report_suspect, "a member whose broker runs is only suspect"),
        ),
        *yielding(
            Rule(860, (must_provision, all_configured_alike, all_members_present), provision,
                 "accounts exist only in the committed cluster", cause=unprovisioned),
            but_not_to=(887,),  # It would say that provisioning waits for joiners.
        ),
        Rule(872, (inspection_due,), inspect_queues, "the replication of queues is read, never assumed"),
        *yielding(
            Rule(874, (no_operation, repair_due), repair,
                 "a lasting fault with a safe repair is repaired, a bounded number of times", cause=next_repair),
            Rule(876, (no_operation, a_member_can_be_replaced), replace,
                 "a member without its data is a new node with an old name", cause=upkeep.wiped),
            Rule(878, (no_operation, replicas_missing, no_retirement_follows), grow,
                 "every queue keeps its own target", cause=replicas_to_change),
            Rule(880, (no_operation, leaders_to_spread), rebalance,
                 "leaders move once, after everything is quiet and caught up", cause=leaders_to_move),
        ),
        Rule(885, (must_provision, configurations_differ), report_differences,
             "members would undo each other's provisioning"),
        Rule(887, (must_provision,), wait_for_joiners, "queues are declared with all their replicas"),
    ),
    Rule(990, (), idle, "nothing to do"),
)
