"""What the lease holder does first: the lease itself, and the operation under way.

The lease is only taken and kept on the side where my own broker sees a majority.
"""

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import repairs
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.actions import EndOperation, Perform, RaiseEpoch, ReleaseLease, SetMaster, TakeLease
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Observation
from rmqcluster.cluster.core.operations import KINDS, LATE, By, OperationKind, in_words, is_repair
from rmqcluster.cluster.core.queues.helpers import helpers
from rmqcluster.cluster.core.remarks import Code
from rmqcluster.cluster.rules.engine import Outcome, Rule, section
from rmqcluster.cluster.rules.failing_disk import disk_unusable
from rmqcluster.cluster.rules.shared import (
    candidates,
    idle,
    inspect_queues,
    joiner_inspection_due,
    lease_epoch,
    lease_is_mine,
    not_busy,
    replicas_missing,
    store,
    under_way,
)

HANG_SECONDS = 60.0
UNFINISHED_SECONDS = 10.0  # between inspections while a conversion is unfinished
ROLL_CALLS_MAX = 2  # in a row that are waited for: anybody who writes to Redis can begin one after the other
BY_A_RULE = (OperationKind.FAILOVER, OperationKind.ADOPT)  # they need no command
WITHOUT_DATA = (DiskKind.BLANK, DiskKind.AMNESIC, DiskKind.UNCOMMITTED)


def cannot_act(o: Observation) -> bool:
    """Not proven, not registered, in a minority, without a disk, or too few members have registered again."""
    if o.store is None or o.view is None or not o.view.sees_majority() or disk_unusable(o):
        return True
    if len(u.live_members(o)) < e.alive_needed(o):
        return True
    return not e.registers(o) or o.me not in o.store.members or e.membership_confirmed(o) is not True


def lease_of_another(o: Observation) -> bool:
    """Another member holds the lease, and I do none of its work."""
    return o.store is not None and o.store.lease is not None and not u.holds_lease(o)


def paused(o: Observation) -> bool:
    return o.store is not None and o.store.paused is not None


def lease_free(o: Observation) -> bool:
    return o.store is not None and o.store.lease is None


def just_emptied(o: Observation) -> bool:
    """Has Redis lost everything so lately that not all members have had the time to write?"""
    return store(o).roll_call_seconds <= o.policy.roll_call_seconds and o.roll_calls <= ROLL_CALLS_MAX


def failover_requested(o: Observation) -> bool:
    found = e.operation(o)
    return found is not None and found.kind is OperationKind.FAILOVER and found.id not in o.handled


def operation_to_perform(o: Observation) -> bool:
    """A cluster operation that no other member has begun, nor I since I started."""
    found = e.operation(o)
    if found is None or KINDS[found.kind].by_subject or found.kind in BY_A_RULE or found.ready:
        return False
    idle = o.busy is None and not u.failed_just_now(o)
    return found.executor in ("", o.me) and found.id not in o.handled and idle


def operation_is_late(o: Observation) -> bool:
    """The operation was begun by no other member, or by me before a restart, and may have been carried out already."""
    found = e.operation(o)
    if found is None or found.ready or found.id in o.handled or not e.operation_read_late(o):
        return False
    rejoins = found.kind is OperationKind.REJOIN
    return rejoins or (not KINDS[found.kind].by_subject and found.executor in ("", o.me))


def operation_abandoned(o: Observation) -> bool:
    """I began it for the cluster before a restart or before the lease moved, and cannot continue it."""
    found = e.operation(o)
    if found is None or KINDS[found.kind].by_subject or found.ready or found.executor != o.me:
        return False
    return o.busy is None and found.id not in o.handled and not u.holds_lease(o)


def executor_is_gone(o: Observation) -> bool:
    """Another member with a serving broker began it, and neither Redis nor the brokers see that member any more.

    For a minute: one that only hangs looks the same, and continues its command when it returns.
    """
    found = e.operation(o)
    if found is None or found.ready or found.executor in ("", o.me):
        return False
    with_broker = KINDS[found.kind].by is not By.SUBJECT
    seen = not e.store_is_steady(o) or found.executor in u.live_members(o)
    for_long = o.waited(o.missed_since.get(found.executor, o.now), HANG_SECONDS)
    return with_broker and not seen and for_long and e.is_gone(o, found.executor)


def executor_lost_its_disk(o: Observation) -> bool:
    """Whatever it had begun ended with its broker; only a join can go on with a blank disk."""
    found = e.operation(o)
    if found is None or found.ready or (KINDS[found.kind].joins and KINDS[found.kind].by_subject):
        return False
    if found.kind is OperationKind.ACCEPT:  # it is meant for a disk that counts as lost
        return False
    said = e.others(o).get(found.executor)
    return said is not None and said.broker is BrokerPhase.DOWN and said.disk in WITHOUT_DATA


def joiner_is_listed(o: Observation) -> bool:
    """The joiner is down with a blank disk, and the last inspection found replicas on it: it would vote for them.

    A joiner that was admitted boots by now, whatever Redis still says, unless it has joined and lost its disk since: my
    broker then misses it for longer than the TTL of an announcement.
    """
    found = e.operation(o)
    if found is None or found.kind not in (OperationKind.JOIN, OperationKind.REJOIN) or not e.store_is_steady(o):
        return False
    missed_at, patience = o.missed_since.get(found.subject, o.now), o.policy.ttl_seconds + o.policy.heartbeat_seconds
    return found.subject in u.wiped(o) and (not found.ready or o.waited(missed_at, patience))


def joiner_to_admit(o: Observation) -> bool:
    """A node requests to join under a name, and it was not read yet whether a queue still lists that name."""
    found = e.operation(o)
    asks = found is not None and found.kind in (OperationKind.JOIN, OperationKind.REJOIN) and not found.ready
    idle = o.busy is None and not u.failed_just_now(o)
    return found is not None and asks and found.id not in o.handled and idle


def join_under_way(o: Observation) -> bool:
    found = e.operation(o)
    return found is not None and KINDS[found.kind].joins


def joiner_lacks_replicas(o: Observation) -> bool:
    """The subject of a join is a running member, and the last inspection found missing replicas."""
    found = e.operation(o)
    subject = found.subject if found is not None and join_under_way(o) else None
    arrived = o.view is not None and subject in u.live_members(o) & o.view.running
    return arrived and o.busy is None and replicas_missing(o)


def join_is_complete(o: Observation) -> bool:
    """Also if only a repair can bring the remaining replicas, since that waits for the join's record."""
    return u.arrived_subject(o) is not None or (join_under_way(o) and repairs.is_awaited_by_join(o))


def subject_has_retired(o: Observation) -> bool:
    """My broker no longer lists the member that retires, and its supervisor cannot report the end any more."""
    found = e.operation(o)
    if found is None or found.kind is not OperationKind.RETIRE or o.view is None or found.subject in o.view.members:
        return False
    said = e.others(o).get(found.subject)
    return said is None or said.broker is BrokerPhase.DOWN


def conversion_to_inspect(o: Observation) -> bool:
    """One has just ended, as may the step of a migration, or has left helper queues.

    In a pause, a new lease holder cannot know without looking.
    """
    is_under_way = (operation := e.operation(o)) is not None and KINDS[operation.kind].by is By.COMMAND
    if is_under_way or o.busy is not None or u.failed_lately(o, u.INSPECT_SECONDS_MAX):
        return False
    if o.queues is None:
        return paused(o)
    is_left = bool(helpers(o.queues)) and o.waited(o.queues_at, UNFINISHED_SECONDS)
    return is_left or o.converting_at > o.queues_at


def epoch_not_on_disk(o: Observation) -> bool:
    lease = store(o).lease
    return lease is not None and u.holds_lease(o) and lease.epoch > o.disk.epoch_high


def release(o: Observation) -> Outcome:
    if disk_unusable(o):
        return Outcome((ReleaseLease(str(o.disk_health)),), str(o.disk_health))
    stopping = o.stop_asked_at is not None
    why = "this member stops" if stopping else "my broker does not see a majority, or I am not a proven member"
    return Outcome((ReleaseLease(why, minority=not stopping),), why)


def wait_while_paused(o: Observation) -> Outcome:
    return Outcome(text=f"paused: {store(o).paused}", state="paused")


def take_lease(o: Observation) -> Outcome:
    seen = [o.disk.epoch_high, *(a.epoch_high for a in store(o).announcements.values())]
    return Outcome((TakeLease(max(seen)),))


def remember_epoch(o: Observation) -> Outcome:
    return Outcome((RaiseEpoch(lease_epoch(o)),))


def fail_over(o: Observation) -> Outcome:
    """Move the label because the operator requested it; this ends the operation."""
    operation, old = under_way(o), store(o).master
    if operation.target is not None and operation.target == old:
        text = f"master {old}, asked by {operation.by}"
        return Outcome((EndOperation(operation, "done", text),), text)
    chosen = [n for n in candidates(o) if n == (operation.target or n) and n != old]
    if not chosen:
        wanted = operation.target or "another member"
        text = f"{wanted} is not a registered, confirmed and running member other than {old}: the label stays"
        return Outcome((EndOperation(operation, "refused", text),), text)
    text = f"master {chosen[0]} (was {old}), asked by {operation.by}"
    return Outcome((SetMaster(chosen[0], old, lease_epoch(o), text, operation),), text)


def perform(o: Observation) -> Outcome:
    operation = under_way(o)
    return Outcome((Perform(operation, lease_epoch(o)),), in_words(operation), "busy")


def end_abandoned(o: Observation) -> Outcome:
    text = f"{o.me} had begun it, and was restarted or lost the lease: unfinished work is evaluated again"
    return Outcome((EndOperation(under_way(o), "failed", text),), text)


def refuse_late(o: Observation) -> Outcome:
    return Outcome((EndOperation(under_way(o), "refused", LATE, code=Code.LATE),), LATE)


def end_for_gone_executor(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"{operation.executor}, who carried it out, is gone with its broker: unfinished work is evaluated again"
    return Outcome((EndOperation(operation, "failed", text),), text)


def end_for_lost_disk(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"{operation.executor} lost its disk, and cannot carry it out"
    return Outcome((EndOperation(operation, "failed", text),), text)


def refuse_join(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"{operation.subject} has no data on its disk and is still listed: its old membership is removed first"
    return Outcome((EndOperation(operation, "refused", text),), text)


def admit(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"{operation.subject} may join: no queue lists a replica on it"
    return Outcome((Perform(operation, lease_epoch(o)),), text)


def grow_for_join(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"{operation.subject} has joined: {u.missing_replicas(o)} replicas are grown"
    return Outcome((Perform(operation, lease_epoch(o), part=2),), text)


def complete_join(o: Observation) -> Outcome:
    operation = under_way(o)
    replicas = "some replicas are withheld: see status" if u.withholds_replicas(o) else "every queue has its replicas"
    if not u.is_fully_replicated(o):
        replicas = "some replicas wait for a repair: see status"
    text = f"{operation.subject} is a member and {replicas}"
    if is_repair(operation):
        return Outcome((EndOperation(operation, "done", f"{operation.why}. Now {text}"),), text)
    return Outcome((EndOperation(operation, "done", text),), text)


def complete_retirement(o: Observation) -> Outcome:
    operation = under_way(o)
    text = f"{operation.subject} is no longer a member"
    return Outcome((EndOperation(operation, "done", text),), text)


# fmt: off
RULES = (
    Rule(705, (operation_abandoned,), end_abandoned, "an abandoned operation would block all others"),
    *section(cannot_act,
        Rule(710, (lease_is_mine,), release, "only a member whose broker sees a majority holds the lease"),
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
        Rule(743, (joiner_is_listed,), refuse_join,
             "a blank node under a listed name has to be replaced, not just joined"),
        Rule(744, (executor_lost_its_disk,), end_for_lost_disk, "its return must not wait for a deadline"),
    ),
    Rule(745, (epoch_not_on_disk,), remember_epoch, "an epoch that was used must outlive an emptied Redis"),
    Rule(746, (lease_is_mine, failover_requested), fail_over, "the operator requested it"),
    *section(lease_is_mine,
        Rule(747, (operation_to_perform,), perform, "one member carries out a cluster operation, once"),
        Rule(748, (join_is_complete,), complete_join, "a join ends when its subject is confirmed and caught up"),
        Rule(749, (joiner_to_admit,), admit, "a blank node under a listed name would vote on data that it never had"),
        Rule(750, (joiner_lacks_replicas,), grow_for_join,
             "a join includes the replicas of the new member"),
        Rule(752, (subject_has_retired,), complete_retirement, "its record would block all others until its deadline"),
        Rule(755, (join_under_way, joiner_inspection_due), inspect_queues,
             "the replication of queues is read, never assumed"),
        Rule(758, (conversion_to_inspect,), inspect_queues,
             "an unfinished conversion may keep clients out, so the status shows it even in a pause"),
    ),
    Rule(760, (paused,), wait_while_paused, "the operator paused automatic actions"),
)
