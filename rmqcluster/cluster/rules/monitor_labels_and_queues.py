"""What the lease holder does for the cluster when no operation is under way: labels, provisioning, queues.

Calling a member gone needs steady replies from Redis and the brokers' confirmation; filling an empty label does not.
Nothing here starts or stops a broker; only a member whose disk is gone is removed from RabbitMQ.
"""

from rmqcluster.base.commands import STATUS
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.actions import Provision, RemoveMember, Report, RestoreRecord, SetMaster, StartOperation
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import OperationKind, deadline_seconds, executor_of
from rmqcluster.cluster.core.retirement import is_outside
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.shared import (
    candidates,
    idle,
    inspect_queues,
    joiner_inspection_due,
    lease_epoch,
    lease_is_mine,
    replicas_missing,
    store,
)

PROVISION_AGAIN_SECONDS = 20.0  # after one that failed
JOINER_PATIENCE_SECONDS = 60.0  # how long provisioning waits for members that are joining


def record_contradicts_disks(o: Observation) -> bool:
    """The record is gone, or names another cluster than the one whose majority confirms me."""
    record = store(o).record
    return record is None or record.cluster_id != o.disk.cluster_id


def silent(o: Observation) -> list[str]:
    """Registered members without a heartbeat."""
    return sorted(n for n in store(o).members if n not in store(o).heartbeats and n != o.me)


def all_heartbeats_gone(o: Observation) -> bool:
    rest = [n for n in store(o).members if n != o.me]
    return len(rest) > 1 and len(silent(o)) == len(rest) and not e.stands_alone_by_right(o)


def a_member_is_gone(o: Observation) -> bool:
    return e.store_is_steady(o) and any(e.is_gone(o, node) for node in silent(o))


def a_member_is_suspect(o: Observation) -> bool:
    return e.store_is_steady(o) and any(n not in o.suspects and not e.is_gone(o, n) for n in silent(o))


def missed_by_all(o: Observation, node: str) -> bool:
    """Have all peers' brokers missed `node` for a heartbeat interval? Then no node can join through it."""
    since = o.missed_since.get(node)
    if since is None or node == o.me or not o.waited(since, o.policy.heartbeat_seconds):
        return False
    said = e.running_by(o, node)
    heard = u.live_members(o) - {node}
    return len(heard) >= e.alive_needed(o) and heard <= said.keys() and not any(said[n] for n in heard)


def master_vacant(o: Observation) -> bool:
    """The label is empty, or names a node that is not registered, is in maintenance, or whose broker is gone."""
    seen, named = store(o), store(o).master
    said = seen.announcements.get(named or "")
    down = said is not None and (said.broker is BrokerPhase.DOWN or said.drained)
    vacant = named is None or named not in seen.members or down or missed_by_all(o, named)
    return vacant and bool(candidates(o))


def must_provision(o: Observation) -> bool:
    """The broker's stamp differs from the configured one, or an inspection found something to bring back."""
    if o.busy is not None or o.wanted_stamp is None or o.broker.stamp is None:
        return False
    if u.is_converting(o):  # a queue is absent for a moment
        return False
    if o.provision_failed_at is not None and not o.waited(o.provision_failed_at, PROVISION_AGAIN_SECONDS):
        return False
    deleted = o.queues is not None and (bool(o.queues.absent) or o.queues.needs_provisioning)
    return o.broker.stamp != o.wanted_stamp or deleted


def inspection_due(o: Observation) -> bool:
    """The queues were not inspected recently, or not since the members changed.

    Before the first provisioning this is due only for a wiped member, whose return provisioning waits for.
    """
    empty = o.wanted_stamp is not None and not o.broker.stamp and not u.wiped(o)
    return not empty and joiner_inspection_due(o)


def no_operation(o: Observation) -> bool:
    return o.store is not None and o.store.operation is None and o.busy is None


def a_member_can_be_replaced(o: Observation) -> bool:
    """There is a wiped member and no blocker, and Redis has replied steadily for long enough."""
    return e.store_is_steady(o) and not u.failed_lately(o) and any(not u.replacement_blocker(o, n) for n in u.wiped(o))


def repair_due(o: Observation) -> bool:
    """A current inspection calls for a repair that has tries left, and that every member knows."""
    return repairs.due(o) is not None


def leaders_to_spread(o: Observation) -> bool:
    is_due = u.is_fully_replicated(o) and u.rebalance_pending(o)
    return is_due and u.is_quiet(o) and not u.stalled_lately(o) and not u.failed_lately(o)


def no_retirement_follows(o: Observation) -> bool:
    """While there are more members than one of them expects, the next may be about to retire: it gets no replica."""
    sizes = [o.policy.size, *(a.size for a in e.others(o).values() if a.mutual and a.size)]
    surplus = o.view is not None and len(o.view.members) > min(sizes)
    return not surplus or o.waited(o.members_changed_at, 2 * o.policy.settle_seconds)


def differing_members(o: Observation) -> list[str]:
    """Live members whose accounts, passwords or definitions differ from mine."""
    live = {n: a for n, a in e.others(o).items() if a.disk is DiskKind.DATA and not is_outside(a)}
    return sorted(n for n, a in live.items() if a.wanted != o.wanted_stamp)


def configurations_differ(o: Observation) -> bool:
    return bool(differing_members(o))


def all_configured_alike(o: Observation) -> bool:
    return not differing_members(o)


def all_members_present(o: Observation) -> bool:
    """All expected members are registered, or the missing ones are not joining."""
    count = len(store(o).members)
    if count >= o.policy.size or o.lease_since is None:
        return count >= o.policy.size
    unfinished = (DiskKind.BLANK, DiskKind.UNCOMMITTED)
    lost = u.wiped(o)  # these wait for a queue inspection, which comes after provisioning
    coming = any(a.disk in unfinished and a.held is None and n not in lost for n, a in e.others(o).items())
    patience = JOINER_PATIENCE_SECONDS if coming else o.policy.settle_seconds
    return o.waited(o.lease_since, patience)


def restore_record(o: Observation) -> Outcome:
    record = store(o).record
    assert o.disk.marker is not None, "a registered member has a marker"
    act = RestoreRecord(o.disk.marker.cluster_id, o.disk.marker.epoch, record.cluster_id if record else None)
    return Outcome((act,), f"the record of cluster {act.cluster_id[:8]} is rebuilt from the disks and brokers")


def suspect_redis(o: Observation) -> Outcome:
    return Outcome(text="all heartbeats are gone at once: Redis is suspect, no member is removed", state="suspect")


def remove_gone(o: Observation) -> Outcome:
    gone = [n for n in silent(o) if e.is_gone(o, n)]
    acts = tuple(RemoveMember(n, lease_epoch(o), "no heartbeat, and the brokers do not see it") for n in gone)
    return Outcome(acts, f"LOST {', '.join(gone)}: no heartbeat, and the brokers do not see it")


def report_suspect(o: Observation) -> Outcome:
    found = [n for n in silent(o) if n not in o.suspects and not e.is_gone(o, n)]
    text = "no heartbeat, but its broker is not known to be gone: only suspect"
    return Outcome(tuple(Report(n, f"{n}: {text}") for n in found), f"{', '.join(found)}: {text}")


def elect(o: Observation) -> Outcome:
    chosen, old = candidates(o)[0], store(o).master
    reason = f"master {chosen} (was {old})" if old else f"master {chosen}"
    return Outcome((SetMaster(chosen, old, lease_epoch(o), reason),), reason)


def provision(o: Observation) -> Outcome:
    assert o.disk.marker is not None, "a registered member has a marker"
    return Outcome((Provision(lease_epoch(o), o.disk.marker.cluster_id),), "bringing accounts and topology up to date")


def report_differences(o: Observation) -> Outcome:
    return Outcome(
        text=f"provisioning waits: {', '.join(differing_members(o))} and I differ in settings or version; "
        f"{STATUS} says how",
        state="waiting",
    )


def wait_for_joiners(o: Observation) -> Outcome:
    text = "provisioning waits for joining members, so that queues get all their replicas"
    return Outcome(text=text, state="waiting")


def _begin(o: Observation, kind: OperationKind, subject: str, why: str) -> StartOperation:
    by, seconds = f"monitor {o.me}", deadline_seconds(kind, o.policy)
    return StartOperation(kind, subject, seconds, by, executor_of(kind, subject), lease_epoch(o), why=why)


def replace(o: Observation) -> Outcome:
    node = next(n for n in u.wiped(o) if not u.replacement_blocker(o, n))
    damage = u.damage_of(o, node)
    cause = f"has damaged files ({damage})" if damage else "lost its disk on the same host"
    text = f"{node} {cause}, and every queue keeps a majority without it: it is replaced"
    return Outcome((_begin(o, OperationKind.REPLACE, node, text),), text)


def repair(o: Observation) -> Outcome:
    diagnosis = repairs.due(o)
    assert diagnosis is not None, "guarded by repair_due"
    kind = diagnosis.repair.kind
    text = f"{diagnosis} (try {diagnosis.tries + 1} of {repairs.TRIES_MAX})"
    return Outcome((_begin(o, kind, "", text),), text)


def grow(o: Observation) -> Outcome:
    text = f"{u.missing_replicas(o)} replicas are missing on running members"
    return Outcome((_begin(o, OperationKind.GROW, "", text),), text)


def rebalance(o: Observation) -> Outcome:
    text = "members are settled and caught up: queue leaders are spread over them"
    return Outcome((_begin(o, OperationKind.REBALANCE, "", text),), text)


# fmt: off
RULES = (
    Rule(810, (lease_is_mine, record_contradicts_disks), restore_record, "a majority of the disks outranks Redis"),
    Rule(820, (all_heartbeats_gone,), suspect_redis, "when all heartbeats disappear at once, Redis is at fault"),
    *section(lease_is_mine,
        Rule(830, (a_member_is_gone,), remove_gone, "its heartbeat is gone, and the brokers do not see it"),
        Rule(840, (a_member_is_suspect,), report_suspect, "a member whose broker runs is only suspect"),
        Rule(850, (master_vacant,), elect, "joiners need a live, proven member"),
    ),
    *section(lease_is_mine,
        Rule(860, (must_provision, all_configured_alike, all_members_present), provision,
             "accounts exist only in the committed cluster"),
        Rule(872, (inspection_due,), inspect_queues, "the replication of queues is read, never assumed"),
        Rule(874, (no_operation, repair_due), repair,
             "a lasting fault with a safe repair is repaired, a bounded number of times"),
        Rule(876, (no_operation, a_member_can_be_replaced), replace,
             "a member without its data is a new node with an old name"),
        Rule(878, (no_operation, replicas_missing, no_retirement_follows), grow, "every queue keeps its own target"),
        Rule(880, (no_operation, leaders_to_spread), rebalance,
             "leaders move once, after everything is quiet and caught up"),
        Rule(885, (must_provision, configurations_differ), report_differences,
             "members would undo each other's provisioning"),
        Rule(887, (must_provision,), wait_for_joiners, "queues are declared with all their replicas"),
    ),
    Rule(990, (), idle, "nothing to do"),
)
