"""Conditions, outcomes and texts that several sections of the rule tables share."""

from rmqcluster.base.commands import Advice, Command
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.actions import Inspect, Leave, Perform, StartBroker, StartOperation, TakeOwnership
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, Purpose, StoreView
from rmqcluster.cluster.core.operations import JOINS, Operation, OperationKind, deadline_seconds, executor_of, in_words
from rmqcluster.cluster.core.remarks import Hold, HoldKind
from rmqcluster.cluster.rules.engine import Outcome

STANDING_SECONDS = 15.0  # how long a broker that stopped its application is left to itself
TABLES_AGAIN_SECONDS = 20.0  # between two checks of the metadata tables
AGAIN_SECONDS = 1.0  # between two checks whether a queue still needs this member, or two attempts at a step


def broker_down(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.DOWN


def broker_starting(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.STARTING


def broker_ready(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.READY


def was_a_member(o: Observation) -> bool:
    return o.disk.kind in (DiskKind.DATA, DiskKind.UNMARKED)


def name_taken(o: Observation) -> bool:
    owner = o.store.owner if o.store else None
    return owner is not None and owner.instance != o.instance


def owner_proven_dead(o: Observation) -> bool:
    owner = o.store.owner if o.store else None
    still = o.waited(o.owner_moved_at, 2 * o.policy.heartbeat_seconds)
    return owner is not None and (owner.instance == o.predecessor or still)


def not_listed(o: Observation) -> bool:
    """A confirmed member is heard, and no member with data lists my name any more: all have reported."""
    return not e.listed_by(o) and any(a.mutual for a in e.others(o).values()) and e.all_said_whom_they_list(o)


def has_member_data(o: Observation) -> bool:
    return o.disk.kind is DiskKind.DATA


def foreign(o: Observation) -> bool:
    outranking = e.majority_cluster_id(o)
    return outranking is not None and outranking != o.disk.cluster_id


def forgotten(o: Observation) -> bool:
    """Confirmed members of my cluster do not list me, and no other member does: all that run have reported."""
    mine = [n for n in e.listed_by(o) if e.same_cluster(o, n)]
    return bool(e.unlisted_by(o)) and not mine and e.all_said_whom_they_list(o)


def not_busy(o: Observation) -> bool:
    return o.busy is None


def broker_up(o: Observation) -> bool:
    return o.broker.phase in (BrokerPhase.STARTING, BrokerPhase.READY)


def unmarked(o: Observation) -> bool:
    return o.disk.kind is DiskKind.UNMARKED


def target_known(o: Observation) -> bool:
    return e.join_target(o) is not None


def no_place_left(o: Observation) -> bool:
    """Do others fill the expected size of the cluster that I would join?"""
    taken = e.places(o)
    return o.me not in taken and len(taken) >= o.policy.size


def makes_progress(o: Observation) -> bool:
    """Has my starting broker got further lately?"""
    has_advanced = o.broker.progressed_at > o.broker.since
    return has_advanced and not o.waited(o.broker.progressed_at, o.policy.master_wait_seconds)


def too_slow(o: Observation) -> bool:
    return o.waited(o.broker.since, o.policy.slow_boot_seconds)


def unproven_for_long(o: Observation) -> bool:
    """Has my broker been in its phase for as long as a master may be waited for?"""
    return o.waited(o.broker.since, o.policy.master_wait_seconds)


def membership_confirmed(o: Observation) -> bool:
    return e.membership_confirmed(o) is True


def tables_checked_lately(o: Observation) -> bool:
    return o.tables_asked_at is not None and not o.waited(o.tables_asked_at, TABLES_AGAIN_SECONDS)


def found_for(o: Observation, why_not: str, seconds: float) -> bool:
    """Have all checks of the tables since my broker entered its phase found the same for that long?"""
    tables_check = o.tables_check
    if tables_check is None or tables_check.why_not != why_not or tables_check.since < o.broker.since:
        return False
    return o.busy is None and o.waited(tables_check.since, seconds)


def no_operation(o: Observation) -> bool:
    return o.store is not None and o.store.operation is None


def join_is_granted(o: Observation) -> bool:
    """A join under my name is recorded, and the lease holder has read that no queue lists my old self any more."""
    found = e.operation_on_me(o, *JOINS)
    return found is not None and found.ready


def cluster_name(cluster_id: str | None) -> str:
    """The first eight characters: enough to tell two clusters apart."""
    return cluster_id[:8] if cluster_id else "unknown"


def holding(what: str, do: str, kind: HoldKind = HoldKind.OTHER) -> Outcome:
    """Hold the node for the operator: what happened, and one thing to do."""
    return Outcome((), what, "held", Hold(what, do, kind))


def ask(o: Observation, kind: OperationKind) -> StartOperation:
    """My own request for the operation record, about myself."""
    return StartOperation(kind, o.me, deadline_seconds(kind, o.policy), o.me, executor_of(kind, o.me))


def under_way(o: Observation) -> Operation:
    """The operation that a condition has found."""
    found = e.operation(o)
    assert found is not None, "guarded by a condition on the operation"
    return found


def perform(o: Observation) -> Outcome:
    operation = under_way(o)
    stopping = operation.kind is OperationKind.STOP
    return Outcome((Perform(operation),), in_words(operation), "stopping" if stopping else "member")


def request_join(o: Observation) -> Outcome:
    return Outcome((ask(o, OperationKind.JOIN),), "requests its turn to join", "waiting")


def wait_for_operation(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"its turn to join comes after {in_words(operation)}"
    if operation.subject == o.me:
        text = "the monitor checks whether any queue still lists it; then it joins"
    return Outcome(text=text, state="waiting")


def unregister(o: Observation) -> tuple[Leave, ...]:
    """A dead broker keeps no label: remove at once what Redis still has under my name."""
    labelled = o.store is not None and (o.me in o.store.members or o.store.master == o.me)
    return (Leave(final=False),) if labelled else ()


def take_name(o: Observation) -> Outcome:
    owner = o.store.owner if o.store else None
    return Outcome((TakeOwnership(owner.instance if owner else None),), state="starting")


def hold_foreign(o: Observation) -> Outcome:
    do: str = f"mount the volume of {o.me} that belongs to this cluster, or give this one to the stack it came from"
    if no_place_left(o):
        do = steps(*_stop_or_grow(o))
    elif broker_down(o):
        given_up = "if `recover` gave this volume up, or the right one is gone for good, rebuild the member"
        do = steps(do, Advice(f"{given_up} (its data is kept aside): ", Command(f"replace {o.me}")))
    return holding(
        f"FOREIGN VOLUME: it belongs to cluster {cluster_name(o.disk.cluster_id)}, "
        f"the members here are cluster {cluster_name(e.majority_cluster_id(o))}. Nothing was done.",
        do,
        HoldKind.FOREIGN,
    )


def hold_forgotten(o: Observation) -> Outcome:
    rejoin = "let it join as a new member (the old directory is kept beside the new one): "
    return holding(
        f"FORGOTTEN: {', '.join(e.unlisted_by(o))} no longer list {o.me}, but its disk has data. "
        "Nothing was reset, client ports stay closed.",
        steps(*_stop_or_grow(o)) if no_place_left(o) else Advice(rejoin, Command(f"rejoin {o.me}")),
        HoldKind.FORGOTTEN,
    )


def hold_surplus(o: Observation) -> Outcome:
    taken = sorted(e.places(o))
    silent = [n for n in taken if o.store is not None and n not in o.store.heartbeats]
    replaces = Advice(f"if it is to replace {silent[0]}: ", Command(f"forget {silent[0]}")) if silent else ""
    return holding(
        f"NO PLACE: {o.me} is not one of the {len(taken)} members ({', '.join(taken)}), and RMQCLUSTER_SIZE is "
        f"{o.policy.size}. Nothing was done.",
        steps(replaces, *_stop_or_grow(o)),
        HoldKind.NO_PLACE,
    )


def _stop_or_grow(o: Observation) -> tuple[str, str]:
    taken = len(e.places(o))
    grow = f"to grow the cluster, start it with RMQCLUSTER_SIZE={taken + 1 + taken % 2}"
    return "stop it if it is not needed", grow


def boot_with_data(o: Observation) -> Outcome:
    return Outcome((*unregister(o), StartBroker(Purpose.DATA, cluster_id=o.disk.cluster_id)), state="booting")


def join(o: Observation) -> Outcome:
    target = e.join_target(o)
    assert target is not None, "guarded by target_known"
    boot = StartBroker(Purpose.JOIN, e.target_cluster_id(o), target.node, o.store.epoch if o.store else 0, fresh=True)
    return Outcome((boot,), f"joining {cluster_name(boot.cluster_id)} through {target.node}", "joining")


def store(o: Observation) -> StoreView:
    assert o.store is not None, "guarded by cannot_act"
    return o.store


def lease_is_mine(o: Observation) -> bool:
    return u.holds_lease(o)


def candidates(o: Observation) -> list[str]:
    """Possible join targets: registered, alive, confirmed, and seen running by my broker."""
    seen = store(o)
    found = []
    for node in seen.members & seen.heartbeats.keys():
        a = seen.announcements.get(node)
        proven = node == o.me or (a is not None and a.mutual is True and a.broker is BrokerPhase.READY)
        if proven and o.view is not None and node in u.usable(o):
            found.append(node)
    return sorted(found)


def joiner_inspection_due(o: Observation) -> bool:
    """A join is inspected even before anything was provisioned: provisioning may wait for its end."""
    if o.busy is not None or u.failed_lately(o, u.INSPECT_SECONDS_MAX):
        return False
    again = u.inspect_again_seconds(o) if u.is_unfinished(o) else u.INSPECT_SECONDS_MAX
    return not u.is_current(o) or o.waited(o.queues_at, again)


def replicas_missing(o: Observation) -> bool:
    alarms = o.view.alarms if o.view is not None else ()
    due = u.is_current(o) and u.missing_replicas(o) > 0
    return due and not alarms and not u.failed_lately(o)


def idle(o: Observation) -> Outcome:
    return Outcome()


def lease_epoch(o: Observation) -> int:
    lease = store(o).lease
    assert lease is not None, "guarded by lease_free and lease_of_another"
    return lease.epoch


def inspect_queues(o: Observation) -> Outcome:
    return Outcome((Inspect(),), "inspecting the queues and their replicas")
