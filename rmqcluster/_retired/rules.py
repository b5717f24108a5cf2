"""The retired names of `cluster.rules`: conditions and outcomes that no rule uses any more.

`tables.SUCCESSORS` says which rule has taken the place of each retired one.
"""

from rmqcluster.base.steps import steps
from rmqcluster.cluster.core import evidence, upkeep
from rmqcluster.cluster.core.actions import EndOperation, StopBroker
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import KINDS, By, OperationKind, is_automatic
from rmqcluster.cluster.core.remarks import HoldKind
from rmqcluster.cluster.core.renewal import HANG_SECONDS, REQUEST_SECONDS
from rmqcluster.cluster.rules import damage_advice
from rmqcluster.cluster.rules.engine import Outcome
from rmqcluster.cluster.rules.identity import archive_data, volume_of_another_node
from rmqcluster.cluster.rules.lost_disks import blank_under_known_name, data_lost, founded_under_known_name
from rmqcluster.cluster.rules.monitor_joins import join_under_way
from rmqcluster.cluster.rules.monitor_operations import lease_free
from rmqcluster.cluster.rules.shared import (
    has_member_data,
    hold_foreign,
    hold_forgotten,
    holding,
    join_is_granted,
    store,
    under_way,
)

UNCLAIMED_SECONDS = REQUEST_SECONDS
WITHOUT_DATA = (DiskKind.BLANK, DiskKind.AMNESIC, DiskKind.UNCOMMITTED)
MANUAL = damage_advice.MANUAL
set_aside = archive_data


def operation_abandoned(o: Observation) -> bool:
    """Tell whether this member claimed the current operation as the lease holder, and cannot continue it.

    The record names it as the executor, but it no longer holds the lease, and this process has not begun the operation
    or has had to start it over. That is typical after a restart.
    """
    operation = evidence.operation(o)
    if operation is None or KINDS[operation.kind].by_subject or operation.ready or operation.executor != o.me:
        return False
    return o.busy is None and operation.id not in o.handled and not upkeep.holds_lease(o)


def request_is_stranded(o: Observation) -> bool:
    """Tell whether the current operation waits for a lease holder to begin it, and no member holds the lease.

    The lease holder's own request counts at once, because the next holder repeats it if it is still needed.
    """
    operation = evidence.operation(o)
    if operation is None or KINDS[operation.kind].by_subject or operation.executor != "" or not lease_free(o):
        return False
    return is_automatic(operation) or store(o).operation_age_seconds >= UNCLAIMED_SECONDS


def executor_is_gone(o: Observation) -> bool:
    """Tell whether another member began the current operation, and neither Redis nor the brokers see it any more.

    It must have been missing for a minute, because a member that only hangs looks the same, and continues its command
    when it returns. Operations that go on while their executor's broker is down, such as a join, are exempt.
    """
    operation = evidence.operation(o)
    if operation is None or operation.ready or operation.executor in ("", o.me):
        return False
    needs_broker = KINDS[operation.kind].by is not By.SUBJECT
    return needs_broker and _is_gone_for_long(o, operation.executor)


def _is_gone_for_long(o: Observation, node: str) -> bool:
    may_be_alive = not evidence.store_is_steady(o) or node in upkeep.live_members(o)
    is_missed_for_long = o.waited(o.missed_since.get(node, o.now), HANG_SECONDS)
    return not may_be_alive and is_missed_for_long and evidence.is_gone(o, node)


def executor_lost_its_disk(o: Observation) -> bool:
    """Tell whether the executor of the current operation announces that its broker is down and its data is gone.

    Whatever it had begun ended with its broker. Only a join or an `accept` can go on with such a disk.
    """
    operation = evidence.operation(o)
    if operation is None or operation.ready or (KINDS[operation.kind].joins and KINDS[operation.kind].by_subject):
        return False
    if operation.kind is OperationKind.ACCEPT:  # This operation is meant for a disk that counts as lost.
        return False
    announced = evidence.others(o).get(operation.executor)
    return announced is not None and announced.broker is BrokerPhase.DOWN and announced.disk in WITHOUT_DATA


def grower_is_gone(o: Observation) -> bool:
    """Tell whether the record names another member as the grower, whose broker has exited or has long been missing."""
    operation = evidence.operation(o)
    if operation is None or operation.grower in ("", o.me):
        return False
    announced = evidence.others(o).get(operation.grower)
    has_exited = announced is not None and announced.broker is BrokerPhase.DOWN
    return has_exited or _is_gone_for_long(o, operation.grower)


def end_abandoned(o: Observation) -> Outcome:
    """End an operation as failed, because this member began it and cannot continue it."""
    text = f"{o.me} had begun it, and was restarted or lost the lease: unfinished work is evaluated again"
    return Outcome((EndOperation(under_way(o), "failed", text),), text)


def refuse_stranded(o: Observation) -> Outcome:
    """Refuse a request that no member has begun."""
    text = "no member holds the lease, so it was not begun. If it is still wanted, repeat it once a majority serves"
    return Outcome((EndOperation(under_way(o), "refused", text),), text)


def end_for_gone_executor(o: Observation) -> Outcome:
    """End the operation as failed, because its executor is gone."""
    operation = under_way(o)
    text = f"{operation.executor}, who carried it out, is gone with its broker: unfinished work is evaluated again"
    return Outcome((EndOperation(operation, "failed", text),), text)


def end_for_lost_disk(o: Observation) -> Outcome:
    """End the operation as failed, because its executor has lost its disk."""
    operation = under_way(o)
    text = f"{operation.executor} lost its disk, and cannot carry it out"
    return Outcome((EndOperation(operation, "failed", text),), text)


def joiner_is_listed(o: Observation) -> bool:
    """Tell whether the node that asks to join is wiped, so that the cluster or its queues still list it.

    It would vote for replicas that it no longer has. A joiner that was admitted is booting by now, whatever its last
    announcement says. It counts as wiped only if this broker has missed it for longer than an announcement lasts, which
    means that it has joined and lost its disk again.
    """
    operation = evidence.operation(o)
    if (
        operation is None
        or operation.kind not in (OperationKind.JOIN, OperationKind.REJOIN)
        or not evidence.store_is_steady(o)
    ):
        return False
    missed_at = o.missed_since.get(operation.subject, o.now)
    patience_seconds = o.policy.ttl_seconds + o.policy.heartbeat_seconds
    return operation.subject in upkeep.wiped(o) and (not operation.ready or o.waited(missed_at, patience_seconds))


def joiner_lost_its_data(o: Observation) -> bool:
    """Tell whether the subject of a join or a replacement has become a member, and is now wiped or damaged.

    A member that is being replaced looks the same at first. So its absence must have begun after the operation did, and
    have lasted longer than an announcement.
    """
    if not join_under_way(o) or not under_way(o).ready or o.busy is not None or not evidence.store_is_steady(o):
        return False
    subject = under_way(o).subject
    announced = evidence.others(o).get(subject)
    is_damaged = announced is not None and bool(announced.damage) and announced.broker is BrokerPhase.DOWN
    missed_seconds = o.now - o.missed_since.get(subject, o.now)
    is_new_absence = (
        o.policy.ttl_seconds + o.policy.heartbeat_seconds <= missed_seconds < store(o).operation_age_seconds
    )
    return is_new_absence and (is_damaged or subject in upkeep.wiped(o))


def refuse_join(o: Observation) -> Outcome:
    """Refuse the join of a wiped member, which has to be replaced instead."""
    operation = under_way(o)
    text = f"{operation.subject} has no data on its disk and is still listed: its old membership is removed first"
    return Outcome((EndOperation(operation, "refused", text),), text)


def end_for_lost_data(o: Observation) -> Outcome:
    """End the join as failed, so that its subject can be replaced."""
    operation = under_way(o)
    text = f"{operation.subject} had joined, and its new data is lost or damaged"
    return Outcome((EndOperation(operation, "failed", text),), text)


def join_cannot_succeed(o: Observation) -> bool:
    """Tell whether this node was admitted, and has lost its disk since.

    The members then list it for the lost disk, so this join cannot complete. A replacement is exempt.
    """
    is_listed = (
        blank_under_known_name(o) or founded_under_known_name(o) or (data_lost(o) and bool(evidence.listed_by(o)))
    )
    return is_listed and join_is_granted(o) and evidence.operation_on_me(o, OperationKind.REPLACE) is None


def end_join(o: Observation) -> Outcome:
    """End this node's join as failed, so that its replacement can begin."""
    text = f"{o.me} was admitted and has lost its disk since: it is replaced first"
    return Outcome((EndOperation(under_way(o), "failed", text),), text, "waiting")


def replacement_needs_consent(o: Observation) -> bool:
    """Tell whether this node is being replaced automatically, but now has data that only the operator may give up.

    That happens if another volume is mounted during the replacement, or if an obstacle to a rebuild arises.
    """
    replacement = evidence.operation_on_me(o, OperationKind.REPLACE)
    return replacement is not None and not replacement.consent and (has_member_data(o) or volume_of_another_node(o))


def end_replacement(o: Observation) -> Outcome:
    """End this node's replacement as failed, so that the operator can follow the advice of its hold."""
    text = f"{o.me} was forgotten, but now has data that only the operator may give up: see status"
    return Outcome((EndOperation(under_way(o), "failed", text),), text, "waiting")


def only_damaged_data_present(o: Observation) -> bool:
    """Tell whether some nodes have data, and all of those are held because it is damaged."""
    with_data = [peer for peer in evidence.others(o).values() if peer.has_identity]
    return bool(with_data) and all(peer.damage and peer.held for peer in with_data)


def hold_for_damaged(o: Observation) -> Outcome:
    """Hold this node, because no member can serve until the operator has decided about damaged files."""
    damaged = ", ".join(evidence.identities(o))
    return holding(
        f"BLANK DISK, and nobody to join: the only data that is present, on {damaged}, is damaged.",
        steps("start a member that has a sound disk", f"if there is none, follow the advice for {damaged}"),
        HoldKind.BLANK_DISK,
    )


def stop_foreign(o: Observation) -> Outcome:
    """Stop the broker and hold the node, because its volume belongs to another cluster."""
    hold = hold_foreign(o)
    return Outcome((StopBroker(hold.text),), hold.text, hold.state, hold.held)


def stop_forgotten(o: Observation) -> Outcome:
    """Stop the broker and hold the node, because its cluster has forgotten it."""
    hold = hold_forgotten(o)
    return Outcome((StopBroker(hold.text),), hold.text, hold.state, hold.held)
