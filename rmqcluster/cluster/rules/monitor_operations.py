"""The monitor's first rules: take or release the lease, and carry out or end the current operation.

A member takes and keeps the lease only while its own broker sees a majority. An operation's *subject* is the node that
it concerns. Its `executor` is the subject if that carries it out, and otherwise "" until a lease holder begins it.
`ready` means that its subject is admitted and may boot to join. `o.handled` has the ids of the operations that this
process has begun.

Each row of `RULES` has a number, conditions that must all hold, an outcome and a reason. `tables.py` merges the rows of
all files, and the matching row with the lowest number decides.
"""

from rmqcluster.cluster.core import evidence, limping, renewal, upkeep
from rmqcluster.cluster.core.actions import (
    EndOperation,
    Perform,
    RaiseEpoch,
    ReleaseLease,
    SetMaster,
    TakeLease,
)
from rmqcluster.cluster.core.model import BrokerPhase, Observation
from rmqcluster.cluster.core.operations import KINDS, LATE, By, OperationKind, in_words
from rmqcluster.cluster.core.queues.helpers import helpers
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Outcome, Rule, section, yielding
from rmqcluster.cluster.rules.failing_disk import disk_unusable
from rmqcluster.cluster.rules.monitor_joins import (
    admit,
    complete_join,
    grow_for_join,
    join_is_complete,
    join_under_way,
    joiner_lacks_replicas,
    joiner_to_admit,
    own_growth_is_over,
    release_growth,
    replicas_for_joiner,
)
from rmqcluster.cluster.rules.shared import (
    ON_AN_OPERATION,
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

UNFINISHED_SECONDS = 10.0  # between inspections while a conversion is unfinished
# How many roll calls in a row are waited for. Anybody who can write to Redis could start one after another.
ROLL_CALLS_MAX = 2
# A rule's own actions carry these operations out, without any command to the broker.
BY_A_RULE = (OperationKind.FAILOVER, OperationKind.ADOPT)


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


def record_has_lapsed(o: Observation) -> bool:
    """Tell whether no member has renewed the record of the current operation in time."""
    return renewal.has_lapsed(o)


def owners_are_idle(o: Observation) -> bool:
    """Tell whether every member that might be running a step of the current operation is known not to."""
    watch = o.operation_watch
    if watch is None or o.store is None:
        return False
    return all(renewal.is_idle(o, watch, node) for node in renewal.owners(o.store, watch.record))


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


def end_lapsed(o: Observation) -> Outcome:
    """End the operation on which nobody works, unless its record is renewed at the last moment."""
    operation = under_way(o)
    if operation.executor:
        outcome = "failed"
        text = "it has stopped making progress, or its member cannot continue it: unfinished work is evaluated again"
    else:
        outcome = "refused"
        text = "no lease holder has begun it. If it is still wanted, repeat it once a majority serves"
    return Outcome((EndOperation(operation, outcome, text, if_unchanged=True),), text)


def refuse_late(o: Observation) -> Outcome:
    """Refuse an operation that may have been carried out already."""
    return Outcome((EndOperation(under_way(o), "refused", LATE, code=Code.LATE),), LATE)


def complete_retirement(o: Observation) -> Outcome:
    """End the retirement as done, on behalf of the member that has left."""
    operation = under_way(o)
    text = f"{operation.subject} is no longer a member"
    return Outcome((EndOperation(operation, "done", text),), text)


# The rules that take or give up the lease, or record its epoch, never yield: all later ones rely on them. Those that
# refuse or end an operation yield to none that would carry it out.
# fmt: off
RULES = (
    *yielding(
        Rule(704, (record_has_lapsed, owners_are_idle), end_lapsed,
             "an operation that nobody works on would block all others"),
        Rule(708, (own_growth_is_over,), release_growth, "a join stays open only while its growth may be running"),
        but_not_to=ON_AN_OPERATION,
    ),
    *section(cannot_act,
        Rule(710, (lease_is_mine,), release, "only a member whose broker sees a majority holds the lease"),
        Rule(720, (), idle, "this member cannot act for the cluster"),
    ),
    Rule(730, (lease_of_another,), idle, "another member holds the lease"),
    Rule(735, (lease_free, just_emptied, not_busy), idle,
         "the last holder of the lease may be at work for the cluster, and takes it again first"),
    Rule(740, (lease_free,), take_lease, "a member on the majority side has to act", cause=lease_free),
    *yielding(
        Rule(741, (operation_is_late,), refuse_late,
             "a request is carried out once: Redis may have been restored with an old copy of it"),
        but_not_to=ON_AN_OPERATION,
    ),
    Rule(745, (epoch_not_on_disk,), remember_epoch, "an epoch that was used must outlive an emptied Redis"),
    *section(lease_is_mine,
        *yielding(
            Rule(746, (failover_requested,), fail_over, "the operator requested it"),
            Rule(747, (operation_to_perform,), perform, "one member carries out a cluster operation, once"),
            Rule(748, (join_is_complete, no_grower), complete_join,
                 "a join ends when its subject is confirmed and caught up"),
            Rule(749, (joiner_to_admit,), admit,
                 "a blank node under a listed name would vote on data that it never had"),
            Rule(750, (joiner_lacks_replicas,), grow_for_join,
                 "a join includes the replicas of the new member", cause=replicas_for_joiner),
            Rule(752, (subject_has_retired,), complete_retirement, "a member that has left may be unable to say so"),
            but_not_to=ON_AN_OPERATION,
        ),
        Rule(755, (join_under_way, joiner_inspection_due), inspect_queues,
             "the replication of queues is read, never assumed"),
        Rule(758, (conversion_to_inspect,), inspect_queues,
             "an unfinished conversion may keep clients out, so the status shows it even in a pause"),
    ),
    Rule(760, (paused,), wait_while_paused, "the operator paused automatic actions"),
)
