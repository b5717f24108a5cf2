"""Conditions, outcomes and helpers that several files of rules share.

A condition takes an observation and returns a bool. An outcome returns the `Outcome` of a rule that has matched, and
may rely on that rule's conditions, which is what the assertions here refer to.
"""

from rmqcluster.base.commands import Advice, Command, ServiceCommand
from rmqcluster.base.config.policy import SIZES
from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence, renewal, upkeep
from rmqcluster.cluster.core.actions import (
    EndOperation,
    Inspect,
    Leave,
    Perform,
    StartBroker,
    StartOperation,
    TakeOwnership,
)
from rmqcluster.cluster.core.disk import CLUSTER_DATA
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation, Purpose, StoreView
from rmqcluster.cluster.core.operations import JOINS, Operation, OperationKind, deadline_seconds, executor_of, in_words
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.queues.facts import strays
from rmqcluster.cluster.core.remarks import Hold, HoldKind
from rmqcluster.cluster.rules.engine import Outcome

STANDING_SECONDS = 15.0  # how long a broker that stopped its application is left to itself
TABLES_AGAIN_SECONDS = 20.0  # between two checks of the metadata tables
AGAIN_SECONDS = 1.0  # between two checks whether a queue still needs this member, or two attempts at a step
# The numbers of the lease holder's rules that carry out or end an operation.
ON_AN_OPERATION = (746, 747, 748, 749, 750, 752, 756, 757)


def broker_down(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.DOWN


def broker_starting(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.STARTING


def broker_ready(o: Observation) -> bool:
    return o.broker.phase is BrokerPhase.READY


def was_a_member(o: Observation) -> bool:
    """Tell whether this disk has a member's data, or data without a marker, which may be a member's."""
    return o.disk.kind in CLUSTER_DATA


def name_taken(o: Observation) -> bool:
    """Tell whether Redis records another run of a supervisor as the owner of this node name."""
    owner = o.store.owner if o.store else None
    return owner is not None and owner.instance != o.instance


def owner_proven_dead(o: Observation) -> bool:
    """Tell whether the owner of this node name counts as dead.

    It does if it held this volume's lock before this process, or has been silent for two heartbeat intervals.
    """
    if o.store is None or o.store.owner is None:
        return False
    is_silent = evidence.was_read_after(o, o.owner_moved_at, 2 * o.policy.heartbeat_seconds)
    return o.store.owner.instance == o.predecessor or is_silent


def not_listed(o: Observation) -> bool:
    """Tell whether it is certain that no member lists this node.

    That needs at least one confirmed member, and all members with data must have reported whom they list.
    """
    return (
        not evidence.listed_by(o)
        and any(peer.mutual for peer in evidence.others(o).values())
        and evidence.all_said_whom_they_list(o)
    )


def has_member_data(o: Observation) -> bool:
    return o.disk.kind is DiskKind.DATA


def foreign(o: Observation) -> bool:
    """Tell whether this disk belongs to another cluster than the one that most of the other members announce."""
    outranking = evidence.majority_cluster_id(o)
    return outranking is not None and outranking != o.disk.cluster_id


def forgotten(o: Observation) -> bool:
    """Tell whether this node's own cluster has forgotten it.

    Some confirmed member does not list it, no member of the cluster does, and all that run have reported.
    """
    listed_by_own_cluster = [node for node in evidence.listed_by(o) if evidence.same_cluster(o, node)]
    return bool(evidence.unlisted_by(o)) and not listed_by_own_cluster and evidence.all_said_whom_they_list(o)


def foreign_or_forgotten(o: Observation) -> bool:
    """Tell whether the cluster that runs here does not count this disk among its members."""
    return foreign(o) or forgotten(o)


def not_busy(o: Observation) -> bool:
    """Tell whether no long action of this supervisor is running."""
    return o.busy is None


def broker_up(o: Observation) -> bool:
    return o.broker.phase in (BrokerPhase.STARTING, BrokerPhase.READY)


def unmarked(o: Observation) -> bool:
    """Tell whether this disk has broker data without a marker, which rmqcluster did not create."""
    return o.disk.kind is DiskKind.UNMARKED


def target_known(o: Observation) -> bool:
    """Tell whether there is a master or a founder through which this node could join."""
    return evidence.join_target(o) is not None


def no_place_left(o: Observation) -> bool:
    """Tell whether other nodes already fill the expected size of the cluster that this node would join.

    A member that is being replaced keeps its place, even if the cluster has more members than its size.
    """
    if evidence.operation_on_me(o, OperationKind.REPLACE):
        return False
    taken = evidence.places(o)
    return o.me not in taken and len(taken) >= o.policy.size


def join_would_cost_majority(o: Observation) -> bool:
    """Tell whether a member is down, and those that run would be no majority once they list this node too.

    They list a joiner before it has their data. If its join broke off there, nobody could complete or undo it.
    A replacement that is under way is exempt, since it only takes its own place again.
    """
    target = evidence.join_target(o)
    if target is None or target.view is None or evidence.committed_id(o) is None or no_place_left(o):
        return False
    if o.me in target.view.members or evidence.operation_on_me(o, OperationKind.REPLACE):
        return False
    running_count = len(target.view.running)
    listed_count = len(target.view.members)
    return running_count < listed_count and 2 * running_count <= listed_count + 1


def makes_progress(o: Observation) -> bool:
    """Tell whether the broker's boot has advanced lately."""
    has_advanced = o.broker.progressed_at > o.broker.since
    return has_advanced and not o.waited(o.broker.progressed_at, o.policy.master_wait_seconds)


def too_slow(o: Observation) -> bool:
    """Tell whether the broker has been in its current phase for longer than even a slow boot may take."""
    return o.waited(o.broker.since, o.policy.slow_boot_seconds)


def unproven_for_long(o: Observation) -> bool:
    """Tell whether the broker has been in its current phase for as long as a master is waited for."""
    return o.waited(o.broker.since, o.policy.master_wait_seconds)


def membership_confirmed(o: Observation) -> bool:
    """Tell whether this node and a majority of the members are known to list each other."""
    return evidence.membership_confirmed(o) is True


def tables_checked_lately(o: Observation) -> bool:
    """Tell whether the broker's Mnesia tables were checked too recently to check them again."""
    return o.tables_asked_at is not None and not o.waited(o.tables_asked_at, TABLES_AGAIN_SECONDS)


def found_for(o: Observation, why_not: str, seconds: float) -> bool:
    """Tell whether the checks of the Mnesia tables have all had the result `why_not` for at least `seconds`.

    `why_not` is a reason from `core/mnesia.py` why the tables may not be loaded. Only checks since the broker entered
    its current phase count, and the answer is False while a long action is running.
    """
    tables_check = o.tables_check
    if tables_check is None or tables_check.why_not != why_not or tables_check.since < o.broker.since:
        return False
    return o.busy is None and o.waited(tables_check.since, seconds)


def no_operation(o: Observation) -> bool:
    """Tell whether Redis is readable, and has no operation record."""
    return o.store is not None and o.store.operation is None


def no_grower(o: Observation) -> bool:
    """Tell whether no member's command may be adding the replicas of a joiner. A join ends only then."""
    operation = evidence.operation(o)
    return operation is None or not operation.grower


def join_is_granted(o: Observation) -> bool:
    """Tell whether the lease holder has admitted this node, after checking that no queue still lists its name.

    That ends when the join stalls, so that a broker that fails at every boot lets other operations have their turn.
    """
    operation = evidence.operation_on_me(o, *JOINS)
    return operation is not None and operation.ready and not renewal.has_stalled(o)


def cluster_name(cluster_id: str | None) -> str:
    """Shorten a cluster id to its first eight characters, which is enough to tell two clusters apart."""
    return cluster_id[:8] if cluster_id else "unknown"


def holding(what: str, do: str, kind: HoldKind = HoldKind.OTHER) -> Outcome:
    """Return an outcome that holds the node for the operator. `what` says what happened, and `do` is the advice.

    It has no actions, so a broker that runs is not stopped by it.
    """
    return Outcome((), what, "held", Hold(what, do, kind))


def ask(o: Observation, kind: OperationKind) -> StartOperation:
    """Return the action with which this member requests an operation on itself."""
    return StartOperation(kind, o.me, deadline_seconds(kind, o.policy), o.me, executor_of(kind, o.me))


def under_way(o: Observation) -> Operation:
    """Return the current operation. A condition of the rule must have checked that there is one."""
    operation = evidence.operation(o)
    assert operation is not None, "guarded by a condition on the operation"
    return operation


def perform(o: Observation) -> Outcome:
    """Carry out the current operation, whose subject is this member."""
    operation = under_way(o)
    is_stop = operation.kind is OperationKind.STOP
    return Outcome((Perform(operation),), in_words(operation), "stopping" if is_stop else "member")


def request_join(o: Observation) -> Outcome:
    """Request the operation under which this node may join."""
    return Outcome((ask(o, OperationKind.JOIN),), "requests its turn to join", "waiting")


def wait_for_operation(o: Observation) -> Outcome:
    """Wait for another operation to end, or for the lease holder to admit this node."""
    operation = under_way(o)
    text = f"its turn to join comes after {in_words(operation)}"
    if operation.subject == o.me:
        text = "the monitor checks whether any queue still lists it; then it joins"
    return Outcome(text=text, state="waiting")


def unregister(o: Observation) -> tuple[Leave, ...]:
    """Return the action that removes this member's registration and master label, if Redis still has either.

    A member whose broker is dead gives them up at once, rather than waiting for its heartbeat to expire. While
    another instance owns the node name, they are that one's, and Redis would leave them.
    """
    has_label = o.store is not None and (o.me in o.store.members or o.store.master == o.me)
    return (Leave(final=False),) if has_label and not name_taken(o) else ()


def take_name(o: Observation) -> Outcome:
    """Make this supervisor the owner of its node name, in place of the dead one."""
    owner = o.store.owner if o.store else None
    return Outcome((TakeOwnership(owner.instance if owner else None),), state="starting")


def hold_foreign(o: Observation) -> Outcome:
    """Hold a node whose volume belongs to another cluster."""
    advice: str = f"mount the volume of {o.me} that belongs to this cluster, or give this one to the stack it came from"
    if no_place_left(o):
        advice = steps(*_stop_or_grow(o))
    elif broker_down(o):
        rebuild = "if `recover` gave this volume up, or the right one is gone for good, rebuild the member"
        advice = steps(advice, Advice(f"{rebuild} (its data is kept aside): ", Command(f"replace {o.me}")))
    return holding(
        f"FOREIGN VOLUME: it belongs to cluster {cluster_name(o.disk.cluster_id)}, "
        f"the members here are cluster {cluster_name(evidence.majority_cluster_id(o))}. Nothing was done.",
        advice,
        HoldKind.FOREIGN,
    )


def hold_forgotten(o: Observation) -> Outcome:
    """Hold a node that still has its data, although its cluster has forgotten it."""
    rejoin = "let it join as a new member (the old directory is kept beside the new one): "
    return holding(
        f"FORGOTTEN: {', '.join(evidence.unlisted_by(o))} no longer list {o.me}, but its disk has data. "
        "Nothing was reset, client ports stay closed.",
        steps(*_stop_or_grow(o)) if no_place_left(o) else Advice(rejoin, Command(f"rejoin {o.me}")),
        HoldKind.FORGOTTEN,
    )


def hold_outsider(o: Observation) -> Outcome:
    """Hold a node whose volume is foreign or forgotten, and say which."""
    return hold_foreign(o) if foreign(o) else hold_forgotten(o)


def hold_surplus(o: Observation) -> Outcome:
    """Hold a node for which the cluster has no place left."""
    members = sorted(evidence.places(o))
    silent = [node for node in members if o.store is not None and node not in o.store.heartbeats]
    forget_silent = Advice(f"if it is to replace {silent[0]}: ", Command(f"forget {silent[0]}")) if silent else ""
    return holding(
        f"NO PLACE: {o.me} is not one of the {len(members)} members ({', '.join(members)}), and RMQCLUSTER_SIZE is "
        f"{o.policy.size}. Nothing was done.",
        steps(forget_silent, *_stop_or_grow(o)),
        HoldKind.NO_PLACE,
    )


def put_off_join(o: Observation) -> Outcome:
    """Hold this node until the missing members are back, and end its join, which would block their repair."""
    target = evidence.join_target(o)
    assert target is not None, "guarded by join_would_cost_majority"
    assert target.view is not None, "guarded by join_would_cost_majority"
    missing = min(target.view.members - target.view.running)
    problem = f"{missing} is down, and a join of {o.me} could cost the others their majority"
    if operation := evidence.operation_on_me(o, OperationKind.JOIN, OperationKind.REJOIN):
        return Outcome((EndOperation(operation, "refused", problem),), problem, "waiting")
    return holding(
        f"JOINS LATER: {problem}.",
        steps(f"bring {missing} back; this node then joins by itself"),
        HoldKind.JOINS_LATER,
    )


def _stop_or_grow(o: Observation) -> tuple[str, str]:
    """Return two steps of advice for a surplus node: stop it, or grow the cluster if a larger size is supported."""
    member_count = len(evidence.places(o))
    next_size = member_count + 1 + member_count % 2
    grow = f"or, to grow the cluster to the next odd size, start each new node with RMQCLUSTER_SIZE={next_size}"
    return Advice("stop it if it is not needed: ", ServiceCommand("stop", o.me)), grow if next_size in SIZES else ""


def boot_with_data(o: Observation) -> Outcome:
    """Boot the broker with the data on its disk, after removing what is left of its registration."""
    return Outcome((*unregister(o), StartBroker(Purpose.DATA, cluster_id=o.disk.cluster_id)), state="booting")


def join(o: Observation) -> Outcome:
    """Boot the broker without data, so that it joins through the master or the founder.

    The data of an unfinished founding or join is deleted first. An old copy or damaged data is archived.
    """
    target = evidence.join_target(o)
    assert target is not None, "guarded by target_known"
    boot = StartBroker(
        Purpose.JOIN, evidence.target_cluster_id(o), target.node, o.store.epoch if o.store else 0, fresh=True
    )
    return Outcome((boot,), f"joining {cluster_name(boot.cluster_id)} through {target.node}", "joining")


def store(o: Observation) -> StoreView:
    """Return the current reading of Redis. An earlier rule must have ruled out that there is none."""
    assert o.store is not None, "guarded by cannot_act"
    return o.store


def lease_is_mine(o: Observation) -> bool:
    return upkeep.holds_lease(o)


def candidates(o: Observation) -> list[str]:
    """Return the members that could be the master, sorted by name.

    A candidate is registered, has a heartbeat, is confirmed and not drained, and this broker sees it running.
    """
    reading = store(o)
    nodes = []
    for node in reading.members & reading.heartbeats.keys():
        announced = reading.announcements.get(node)
        is_proven = node == o.me or (
            announced is not None and announced.mutual is True and announced.broker is BrokerPhase.READY
        )
        if is_proven and o.view is not None and node in upkeep.usable(o):
            nodes.append(node)
    return sorted(nodes)


def joiner_inspection_due(o: Observation) -> bool:
    """Tell whether the last queue inspection is out of date, and another one can start now. No node need be joining.

    Unlike the monitor's `inspection_due`, this also holds before anything was provisioned. A join needs that, because
    provisioning may be waiting for the join to end.
    """
    if o.busy is not None or upkeep.failed_lately(o, upkeep.INSPECT_SECONDS_MAX):
        return False
    interval_seconds = upkeep.inspect_again_seconds(o) if upkeep.is_unfinished(o) else upkeep.INSPECT_SECONDS_MAX
    return not upkeep.is_current(o) or o.waited(o.queues_at, interval_seconds)


def replicas_missing(o: Observation) -> bool:
    """Tell whether a current inspection found replicas to add, or to remove from former members.

    This is False during an alarm, and for a while after a long action has failed. A member that the inspection has not
    found running does not count, even if the broker's older view still has it, because a growth would skip it.
    """
    if o.queues is None or not upkeep.is_current(o):
        return False
    alarms = o.view.alarms if o.view is not None else ()
    are_missing = growth.missing_count(o.queues, upkeep.usable(o) & o.queues.running, o.policy.replicas) > 0
    return are_missing and not alarms and not upkeep.failed_lately(o)


def replicas_to_change(o: Observation) -> frozenset[tuple[str, str]] | None:
    """Return the queue and the node of each replica that a growth would add or remove, or None if that is unknown."""
    if o.queues is None or not upkeep.is_current(o):
        return None
    usable = upkeep.usable(o)
    starting = growth.plan(o.queues, usable, o.policy.replicas).starting
    replicas = (*starting, *growth.unsettled(o.queues, usable), *strays(o.queues))
    return frozenset((queue.label, node) for queue, node in replicas)


def idle(o: Observation) -> Outcome:
    """Return an outcome without actions, so that the rule's own reason is shown."""
    return Outcome()


def lease_epoch(o: Observation) -> int:
    """Return the epoch of the lease. Earlier rules must have ensured that this member holds it."""
    lease = store(o).lease
    assert lease is not None, "guarded by lease_free and lease_of_another"
    return lease.epoch


def inspect_queues(o: Observation) -> Outcome:
    return Outcome((Inspect(),), "inspecting the queues and their replicas")
