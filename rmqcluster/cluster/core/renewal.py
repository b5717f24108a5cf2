"""Decides who renews the record of an operation, and when an operation that nobody renews is abandoned. Pure.

A member renews the record with each heartbeat while it runs a step of the operation. It also does so while the next
step is its own, unless the operation has *stalled*: it has made no progress for its `patience_seconds`. The record's
*owners* are the members that may be running a step. Their silence proves nothing, because a command goes on in a broker
whose supervisor is frozen or cannot reach Redis.
"""

from dataclasses import replace

from rmqcluster.cluster.core import evidence, upkeep
from rmqcluster.cluster.core.model import Announcement, BrokerPhase, DiskKind, Observation, Purpose, StoreView
from rmqcluster.cluster.core.operations import (
    KINDS,
    By,
    Operation,
    OperationKind,
    OperationWatch,
    is_automatic,
    patience_seconds,
)

LAPSE_SECONDS = 10.0  # how long a record lasts without a renewal, if its owners are known not to work on it
# The same for an operator's request, which nobody would repeat, and for a join that only lacks a lease holder.
REQUEST_SECONDS = 60.0
HANG_SECONDS = 60.0  # how long the brokers must have missed a silent owner; one that only hangs looks the same


def watched(o: Observation) -> OperationWatch | None:
    """Return `o.operation_watch`, brought up to date. It stays as it is while Redis is unreadable."""
    if o.store is None:
        return o.operation_watch
    operation = o.store.operation
    if operation is None:
        return None
    milestones = _milestones(o, o.store, operation)
    watch = o.operation_watch
    if watch is None or watch.record.id != operation.id:
        watch = OperationWatch(operation, o.now, o.now - o.store.operation_age_seconds, milestones, _beats(o.store))
    elif watch.record != operation:
        watch = replace(watch, record=operation, renewed_at=o.now, beats=_beats(o.store))
    advanced_at = max(watch.advanced_at, _worked_at(o, operation)) if milestones <= watch.milestones else o.now
    expires_at = o.store.at + o.store.operation_left_seconds
    return replace(watch, advanced_at=advanced_at, milestones=watch.milestones | milestones, expires_at=expires_at)


def _beats(view: StoreView) -> frozenset[tuple[str, int]]:
    return frozenset((announced.instance, announced.beat_sequence) for announced in view.announcements.values())


def _milestones(o: Observation, view: StoreView, operation: Operation) -> frozenset[str]:
    """Name the stages that the operation has reached. Each is progress only once, so retries and crashes are none."""
    reached = {step for step in o.handled if step.startswith(operation.id)}
    if operation.ready:
        reached.add("admitted")
    if operation.ready and operation.subject in upkeep.live_members(o):
        reached.add("arrived")
    if view.lease is not None and upkeep.holds_lease(o):
        reached.add(f"lease {view.lease.epoch}")  # A new holder needs two inspections to see a copy advance.
    return frozenset(reached)


def _worked_at(o: Observation, operation: Operation) -> float:
    """Return when the copy or the boot for which the operation waits last advanced, or 0."""
    if operation.ready and o.queues is not None:
        return o.queues.copied_at
    is_recovering = operation.kind is OperationKind.RECOVER and not o.broker.exits
    return o.broker.progressed_at if is_recovering else 0.0


def has_stalled(o: Observation) -> bool:
    """Tell whether this member has seen no progress of the current operation for too long to begin another step."""
    watch = o.operation_watch
    return watch is not None and o.waited(watch.advanced_at, patience_seconds(watch.record.kind, o.policy))


def to_renew(o: Observation, running: Operation | None, is_held: bool) -> Operation | None:
    """Return the operation whose record this member renews now, or None.

    `running` is the one of which it has begun a step, and `is_held` tells whether it waits for the operator.
    """
    if running is not None and o.busy == running.kind:
        return running
    if o.operation_watch is None or KINDS[o.operation_watch.record.kind].by is By.COMMAND:
        return None
    operation = o.operation_watch.record
    is_subject = operation.subject == o.me
    if is_subject and _broker_carries_out(o, operation):
        return operation
    is_next = (is_subject and _awaits_subject(o, operation, is_held)) or _awaits_lease_holder(o, operation)
    return operation if is_next and not has_stalled(o) else None


def _broker_carries_out(o: Observation, operation: Operation) -> bool:
    """Tell whether the subject's broker is joining or stopping. The member's rules end either if it stands still."""
    if operation.kind is OperationKind.STOP:
        return o.stop_asked_at is not None
    is_joining = o.broker.phase is BrokerPhase.STARTING and not o.broker.was_ready
    return operation.ready and o.broker.purpose is Purpose.JOIN and (is_joining or o.busy == OperationKind.JOIN)


def _may_serve(peer: Announcement) -> bool:
    """Tell whether `peer` is a confirmed member, or has a ready broker that is not known to be without a majority."""
    is_ready_member = peer.disk is DiskKind.DATA and peer.broker is BrokerPhase.READY and peer.mutual is not False
    return bool(peer.mutual) or (is_ready_member and (peer.view is None or peer.view.sees_majority()))


def _awaits_subject(o: Observation, operation: Operation, is_held: bool) -> bool:
    """Tell whether the next step is that of this member as the subject, and it may yet take that step."""
    kind = KINDS[operation.kind]
    if kind.joins and o.broker.phase is BrokerPhase.DOWN:
        # While no member serves there is nothing to join, and the record would keep the operator from `recover`.
        any_may_serve = any(map(_may_serve, evidence.others(o).values()))
        return operation.ready and any_may_serve and not is_held and not _needs_replacement(o)
    if kind.joins:
        return operation.ready and not is_held and not evidence.registers(o)
    if kind.by is By.SERVING:
        return o.broker.phase is not BrokerPhase.DOWN and operation.id not in o.handled
    return kind.by is By.SUBJECT and operation.kind is not OperationKind.STOP


def _needs_replacement(o: Observation) -> bool:
    """Tell whether members or queues list this node for data that it does not have."""
    if o.disk.kind is DiskKind.AMNESIC:
        return bool(evidence.listed_by(o))
    return evidence.is_listed_for_lost_data(o)


def _awaits_lease_holder(o: Observation, operation: Operation) -> bool:
    """Tell whether this member holds the lease, and has yet to begin the operation, or watches a joiner's copies."""
    if not upkeep.holds_lease(o):
        return False
    if operation.ready:
        return operation.grower in ("", o.me) and o.view is not None and operation.subject in o.view.running
    kind = KINDS[operation.kind]
    is_mine = kind.joins if kind.by_subject else operation.executor in ("", o.me)
    return is_mine and operation.id not in o.handled


def has_lapsed(o: Observation) -> bool:
    """Tell whether the record has not been renewed in time, although Redis has answered throughout."""
    watch = o.operation_watch
    operation = evidence.operation(o)
    if watch is None or operation is None or o.steady_since is None or KINDS[operation.kind].by is By.COMMAND:
        return False
    is_waiting_request = not is_automatic(operation) and (not operation.executor or KINDS[operation.kind].joins)
    subject = o.store.announcements.get(operation.subject) if o.store is not None else None
    has_joined = operation.ready and subject is not None and subject.broker is BrokerPhase.READY
    seconds = max(REQUEST_SECONDS if is_waiting_request or has_joined else LAPSE_SECONDS, 2 * o.policy.ttl_seconds)
    return o.waited(max(watch.renewed_at, o.steady_since), seconds)


def owners(view: StoreView, operation: Operation) -> frozenset[str]:
    """Return the members that may be running a step of the operation."""
    lease_holder = view.lease.node if view.lease is not None else ""
    kind = KINDS[operation.kind]
    if operation.ready:
        nodes = {operation.subject, operation.grower, lease_holder}
    elif kind.joins and kind.by_subject:
        nodes = {lease_holder}
    else:
        nodes = {operation.executor or lease_holder}
    return frozenset(nodes - {""})


def is_idle(o: Observation, watch: OperationWatch, node: str) -> bool:
    """Tell whether `node` is known to run no step of the watched operation."""
    announced = o.store.announcements.get(node) if o.store is not None else None
    if announced is None:
        return o.waited(o.missed_since.get(node, o.now), HANG_SECONDS) and evidence.is_gone(o, node)
    return (announced.instance, announced.beat_sequence) not in watch.beats
