"""The monitor's first rules: take or release the lease, and carry out or end the current operation.

A member takes and keeps the lease only while its own broker sees a majority. An operation's *subject* is the node that
it concerns. Its `executor` is the subject if that carries it out, and otherwise "" until a lease holder begins it.
`ready` means that its subject is admitted and may boot to join. `o.handled` has the ids of the operations that this
process has begun.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence, limping, upkeep
from rmqcluster.cluster.core.actions import (
    EndOperation,
    Perform,
    RaiseEpoch,
    ReleaseLease,
    SetMaster,
    TakeLease,
)
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import KINDS, LATE, By, OperationKind, in_words, is_automatic
from rmqcluster.cluster.core.queues.helpers import helpers
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.failing_disk import disk_unusable
from rmqcluster.cluster.rules.monitor_joins import (
    admit,
    complete_join,
    end_for_lost_data,
    grow_for_join,
    join_is_complete,
    join_under_way,
    joiner_is_listed,
    joiner_lacks_replicas,
    joiner_lost_its_data,
    joiner_to_admit,
    own_growth_is_over,
    refuse_join,
    release_growth,
)
from rmqcluster.cluster.rules.shared import (
    candidates,
    idle,
    inspect_queues,
    joiner_inspection_due,
    lease_epoch,
    lease_is_mine,
    no_grower,
    not_busy,
    store,
    under_way,
)

HANG_SECONDS = 60.0  # how long an executor must be missing before its operation is ended
UNCLAIMED_SECONDS = 60.0  # how long an operator's request waits for a member to take the lease and begin it
UNFINISHED_SECONDS = 10.0  # between inspections while a conversion is unfinished
# How many roll calls in a row are waited for. Anybody who can write to Redis could start one after another.
ROLL_CALLS_MAX = 2
# A rule's own actions carry these operations out, without any command to the broker.
BY_A_RULE = (OperationKind.FAILOVER, OperationKind.ADOPT)
WITHOUT_DATA = (DiskKind.BLANK, DiskKind.AMNESIC, DiskKind.UNCOMMITTED)


def cannot_act(o: Observation) -> bool:
    """Tell whether this member is unfit to act for the cluster.

    To be fit, it needs Redis, a working disk, and a broker that sees a majority. It has to be confirmed and registered,
    and enough other members have to be registered too. It must not limp.
    """
    if o.store is None or o.view is None or not o.view.sees_majority() or disk_unusable(o):
        return True
    if len(upkeep.live_members(o)) < evidence.alive_needed(o) or limping.limping(o) == o.me:
        return True
    return not evidence.registers(o) or o.me not in o.store.members or evidence.membership_confirmed(o) is not True


def lease_of_another(o: Observation) -> bool:
    """Tell whether another supervisor holds the lease."""
    return o.store is not None and o.store.lease is not None and not upkeep.holds_lease(o)


def paused(o: Observation) -> bool:
    """Tell whether the operator has paused automatic actions.

    Its rule is the last in this file, so the lease is still taken and requested operations are still carried out.
    """
    return o.store is not None and o.store.paused is not None


def lease_free(o: Observation) -> bool:
    return o.store is not None and o.store.lease is None


def just_emptied(o: Observation) -> bool:
    """Tell whether Redis was emptied so recently that not all members have had time to write to it again.

    This is False once more than `ROLL_CALLS_MAX` roll calls have begun in quick succession.
    """
    return store(o).roll_call_seconds <= o.policy.roll_call_seconds and o.roll_calls <= ROLL_CALLS_MAX


def failover_requested(o: Observation) -> bool:
    operation = evidence.operation(o)
    return operation is not None and operation.kind is OperationKind.FAILOVER and operation.id not in o.handled


def operation_to_perform(o: Observation) -> bool:
    """Tell whether the lease holder should begin the current operation now.

    It must be one that a lease holder carries out, and that neither another member nor this process has begun.
    """
    operation = evidence.operation(o)
    if operation is None or KINDS[operation.kind].by_subject or operation.kind in BY_A_RULE or operation.ready:
        return False
    is_idle = o.busy is None and not upkeep.failed_just_now(o)
    return operation.executor in ("", o.me) and operation.id not in o.handled and is_idle


def operation_is_late(o: Observation) -> bool:
    """Tell whether the current operation was already old when this member first read it, so it may have been done.

    This applies to a rejoin, and to an operation for the lease holder that no other member has begun. This member may
    have begun it before a restart.
    """
    operation = evidence.operation(o)
    if operation is None or operation.ready or operation.id in o.handled or not evidence.operation_read_late(o):
        return False
    is_rejoin = operation.kind is OperationKind.REJOIN
    return is_rejoin or (not KINDS[operation.kind].by_subject and operation.executor in ("", o.me))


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


def subject_has_retired(o: Observation) -> bool:
    """Tell whether the retiring member has left the cluster, and its supervisor can no longer end the operation."""
    operation = evidence.operation(o)
    if (
        operation is None
        or operation.kind is not OperationKind.RETIRE
        or o.view is None
        or operation.subject in o.view.members
    ):
        return False
    announced = evidence.others(o).get(operation.subject)
    return announced is None or announced.broker is BrokerPhase.DOWN


def conversion_to_inspect(o: Observation) -> bool:
    """Tell whether the queues should be inspected because of a conversion.

    That is due when an operation that a command carries out, such as a conversion, has just ended, and regularly while
    a conversion's helper queues remain. It is also due in a pause if there is no inspection yet, because a new lease
    holder cannot know otherwise.
    """
    is_under_way = (operation := evidence.operation(o)) is not None and KINDS[operation.kind].by is By.COMMAND
    if is_under_way or o.busy is not None or upkeep.failed_lately(o, upkeep.INSPECT_SECONDS_MAX):
        return False
    if o.queues is None:
        return paused(o)
    has_helpers_to_check = bool(helpers(o.queues)) and o.waited(o.queues_at, UNFINISHED_SECONDS)
    return has_helpers_to_check or o.converting_at > o.queues_at


def epoch_not_on_disk(o: Observation) -> bool:
    """Tell whether this member holds a lease whose epoch is higher than any that its disk has recorded."""
    lease = store(o).lease
    return lease is not None and upkeep.holds_lease(o) and lease.epoch > o.disk.epoch_high


def release(o: Observation) -> Outcome:
    """Release the lease, and say why this member can no longer act for the cluster."""
    if disk_unusable(o):
        return Outcome((ReleaseLease(str(o.disk_health)),), str(o.disk_health))
    if limping.limping(o) == o.me:
        return Outcome((ReleaseLease("this member limps"),), "this member limps")
    is_stopping = o.stop_asked_at is not None
    reason = "this member stops" if is_stopping else "my broker does not see a majority, or I am not a proven member"
    return Outcome((ReleaseLease(reason, minority=not is_stopping),), reason)


def wait_while_paused(o: Observation) -> Outcome:
    return Outcome(text=f"paused: {store(o).paused}", state="paused")


def take_lease(o: Observation) -> Outcome:
    """Take the free lease, with an epoch above every one that this disk or any announcement knows."""
    epochs = [o.disk.epoch_high, *(announced.epoch_high for announced in store(o).announcements.values())]
    return Outcome((TakeLease(max(epochs)),))


def remember_epoch(o: Observation) -> Outcome:
    """Record the epoch of the lease on this member's disk."""
    return Outcome((RaiseEpoch(lease_epoch(o)),))


def fail_over(o: Observation) -> Outcome:
    """Move the master label as the operator has requested, or refuse if no member fits. Both end the operation."""
    operation = under_way(o)
    old_master = store(o).master
    if operation.target is not None and operation.target == old_master:
        text = f"master {old_master}, asked by {operation.by}"
        return Outcome((EndOperation(operation, "done", text),), text)
    eligible = [node for node in candidates(o) if node == (operation.target or node) and node != old_master]
    if not eligible:
        requested = operation.target or "another member"
        text = f"{requested} is not a registered, confirmed and running member other than {old_master}: the label stays"
        return Outcome((EndOperation(operation, "refused", text),), text)
    text = f"master {eligible[0]} (was {old_master}), asked by {operation.by}"
    return Outcome((SetMaster(eligible[0], old_master, lease_epoch(o), text, operation),), text)


def perform(o: Observation) -> Outcome:
    """Carry out the current operation under this member's lease."""
    operation = under_way(o)
    return Outcome((Perform(operation, lease_epoch(o)),), in_words(operation), "busy")


def end_abandoned(o: Observation) -> Outcome:
    """End an operation as failed, because this member began it and cannot continue it."""
    text = f"{o.me} had begun it, and was restarted or lost the lease: unfinished work is evaluated again"
    return Outcome((EndOperation(under_way(o), "failed", text),), text)


def refuse_stranded(o: Observation) -> Outcome:
    """Refuse a request that no member has begun."""
    text = "no member holds the lease, so it was not begun. If it is still wanted, repeat it once a majority serves"
    return Outcome((EndOperation(under_way(o), "refused", text),), text)


def refuse_late(o: Observation) -> Outcome:
    """Refuse an operation that may have been carried out already."""
    return Outcome((EndOperation(under_way(o), "refused", LATE, code=Code.LATE),), LATE)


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


def complete_retirement(o: Observation) -> Outcome:
    """End the retirement as done, on behalf of the member that has left."""
    operation = under_way(o)
    text = f"{operation.subject} is no longer a member"
    return Outcome((EndOperation(operation, "done", text),), text)


# fmt: off
RULES = (
    Rule(705, (operation_abandoned,), end_abandoned, "an abandoned operation would block all others"),
    Rule(708, (own_growth_is_over,), release_growth, "a join stays open only while its growth may be running"),
    *section(cannot_act,
        Rule(710, (lease_is_mine,), release, "only a member whose broker sees a majority holds the lease"),
        Rule(715, (request_is_stranded,), refuse_stranded, "its record would keep `recover` and `accept` waiting"),
        Rule(720, (), idle, "this member cannot act for the cluster"),
    ),
    Rule(730, (lease_of_another,), idle, "another member holds the lease"),
    Rule(735, (lease_free, just_emptied, not_busy), idle,
         "the last holder of the lease may be at work for the cluster, and takes it again first"),
    Rule(740, (lease_free,), take_lease, "a member on the majority side has to act"),
    Rule(741, (operation_is_late,), refuse_late,
         "a request is carried out once: Redis may have been restored with an old copy of it"),
    *section(lease_is_mine,
        Rule(742, (executor_is_gone,), end_for_gone_executor,
             "an operation ends with its executor's broker; unfinished work is evaluated again"),
        Rule(743, (joiner_is_listed, no_grower), refuse_join,
             "a blank node under a listed name has to be replaced, not just joined"),
        Rule(744, (executor_lost_its_disk,), end_for_lost_disk, "its return must not wait for a deadline"),
    ),
    Rule(745, (epoch_not_on_disk,), remember_epoch, "an epoch that was used must outlive an emptied Redis"),
    Rule(746, (lease_is_mine, failover_requested), fail_over, "the operator requested it"),
    *section(lease_is_mine,
        Rule(747, (operation_to_perform,), perform, "one member carries out a cluster operation, once"),
        Rule(748, (join_is_complete, no_grower), complete_join,
             "a join ends when its subject is confirmed and caught up"),
        Rule(749, (joiner_to_admit,), admit, "a blank node under a listed name would vote on data that it never had"),
        Rule(750, (joiner_lacks_replicas,), grow_for_join,
             "a join includes the replicas of the new member"),
        Rule(751, (joiner_lost_its_data, no_grower), end_for_lost_data,
             "its record would block the replacement that it needs"),
        Rule(752, (subject_has_retired,), complete_retirement, "its record would block all others until its deadline"),
        Rule(753, (grower_is_gone,), release_growth, "a command ends with its broker"),
        Rule(755, (join_under_way, joiner_inspection_due), inspect_queues,
             "the replication of queues is read, never assumed"),
        Rule(758, (conversion_to_inspect,), inspect_queues,
             "an unfinished conversion may keep clients out, so the status shows it even in a pause"),
    ),
    Rule(760, (paused,), wait_while_paused, "the operator paused automatic actions"),
)
