"""The first step of a tick: `observe` builds the immutable `Observation` on which the rules decide.

The rules keep no state. So whatever they need to know about the past, such as since when a condition has held, is kept
in `Memory` between ticks. None of it survives the process; what must survive is on the volume or in Redis.

Times are monotonic seconds. An *instance* is one run of a supervisor. A `StoreView` is one reading of Redis, whereas a
`View` is a broker's list of members and running nodes.
"""

import math
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace

from rmqcluster.cluster.core import evidence, limping, model, renewal, upkeep
from rmqcluster.cluster.core.actions import EndOperation, StartOperation, StoreAction
from rmqcluster.cluster.core.backoff import FREE_TRIES, IneffectiveAction, RuleStreak, essence
from rmqcluster.cluster.core.differences import stamp_wanted
from rmqcluster.cluster.core.disk import DiskHealth, FileCheck
from rmqcluster.cluster.core.founding_facts import BrokerContents, Founding
from rmqcluster.cluster.core.generations import went_back
from rmqcluster.cluster.core.links import Aside, LinkView
from rmqcluster.cluster.core.model import (
    BrokerPhase,
    BrokerState,
    Decision,
    Disk,
    Observation,
    Policy,
    StoreView,
    TablesCheck,
    View,
)
from rmqcluster.cluster.core.operations import KINDS, By, Operation, OperationKind, OperationWatch
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.records import BrokerFacts, Counted, Counts, Histogram, Identity
from rmqcluster.cluster.rules.damage import diagnose
from rmqcluster.cluster.rules.engine import Rule
from rmqcluster.cluster.rules.failing_disk import fails_alone
from rmqcluster.cluster.rules.founding import remembered
from rmqcluster.cluster.rules.frozen import broker_frozen
from rmqcluster.cluster.rules.joining import alone_until_joined
from rmqcluster.cluster.rules.lost_disks import was_never_committed
from rmqcluster.cluster.rules.partition import side_looks_smaller
from rmqcluster.cluster.rules.streaks import followed
from rmqcluster.supervisor.agent.prober import GAP_SECONDS, ProbeAnswers
from rmqcluster.supervisor.agent.store_worker import Reading

RECOVERY_SECONDS = (5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0)  # histogram buckets
# An action is no longer reported as failing after this long without a failure. That is more than the longest
# pause between two attempts, plus one attempt.
FAILING_SECONDS = 600.0
_MAINTENANCE = (OperationKind.DRAIN, OperationKind.REVIVE, OperationKind.RETIRE)


@dataclass(slots=True)
class Memory:
    """What this supervisor remembers between ticks. `observe` copies each field that `Observation` also has.

    Threads other than the loop may only replace a whole field, or call a method. The methods take the lock for a change
    that depends on the old value, so that no change is lost.
    """

    started_at: float
    stop_asked_at: float | None = None  # when this supervisor was asked to stop
    stop_signalled: bool = False  # the broker has had SIGTERM for that stop
    stop_killed: bool = False  # the broker has had SIGKILL for that stop
    broker_stops: int = 0  # how often this supervisor has stopped or killed its broker
    seen_cluster_id: str | None = None  # the id of a committed cluster that this process has seen
    owner_key: tuple[str, int] | None = None  # another instance that owns our node name, and its heartbeat's number
    owner_moved_at: float = 0.0  # when that owner last sent a heartbeat, or was first seen
    owner_moves: int = 0  # how many of its heartbeats we have seen
    was_registered: bool = False  # our last announcement also registered this member
    strayed: bool = False  # the broker was seen running outside the cluster that it was to join
    joined_at: float = 0.0  # when a join by command last ended; the broker's earlier views are outdated
    founding: Founding = field(default_factory=Founding)
    contents: BrokerContents | None = None  # what the founding broker held when it was last inspected
    lease_since: float | None = None  # since when this instance has held the lease
    roll_calls: int = 0  # how many have begun in quick succession
    roll_call_seconds: float = 0.0  # the age of the roll call at the last reading
    suspects: frozenset[str] = frozenset()  # the suspects that were already reported
    act_failed_at: float | None = None  # when the last long action failed; None after a success
    tables_asked_at: float | None = None  # when the booting broker's Mnesia tables were last checked
    tables_check: TablesCheck | None = None  # why they were not loaded, and since when
    failures: int = 0  # how many long actions have failed in a row, not counting provisioning
    failed_act: str = ""  # the name of the last one that failed
    failing: Mapping[str, tuple[int, float, str]] = field(default_factory=dict)  # by action: count, last time, reason
    provision_failed_at: float | None = None
    streaks: Mapping[int, RuleStreak] = field(default_factory=dict)  # by rule: its attempts for a cause that remains
    handled: frozenset[str] = frozenset()  # the steps of operations that this process has begun
    read_at: float | None = None  # when Redis was last read
    # The id of the current operation, and how old it already was at the last reading that lacked it. More than a moment
    # suggests that its record came back with an older copy of Redis.
    operation_read: tuple[str, float] = ("", 0.0)
    confirmed: tuple[str, float] = ("", 0.0)  # the operation's id at the last extra reading of its record, and when
    ending: EndOperation | None = None  # the end of our last operation, which is resent until its record is gone
    ends_accepted: int = 0  # how often Redis has accepted it
    held: tuple[Operation, float] | None = None  # the operation that this member carries out, and its deadline
    unlisted_replicas: frozenset[str] = frozenset()  # of an unfinished recovery, whose next attempt finds them listed
    queues: QueueReport | None = None  # the last queue inspection; None if there is none, or it is outdated
    queues_at: float = 0.0  # when that inspection began
    converting_at: float = 0.0  # when an operation that a command carries out, such as a conversion, was last seen
    live: frozenset[tuple[str, str]] = frozenset()  # the node and instance of each member that serves
    members_changed_at: float = 0.0  # when those last changed
    # For each node and instance that served and has stopped announcing itself, since when it is silent.
    silent_since: Mapping[tuple[str, str], float] = field(default_factory=dict)
    # The start and end of the last silence from which a member came back without a restart.
    last_silence: tuple[float, float] | None = None
    rebalanced_at: float = 0.0  # the time of the inspection on which the last rebalance was based
    first_rebalanced_at: float = 0.0  # `rebalanced_at` of the first rebalance after the members changed
    # For each member that our broker sees down, since when it does.
    missed_since: Mapping[str, float] = field(default_factory=dict)
    observed_at: float = 0.0
    frozen_since: float | None = None  # since when the broker has looked frozen
    smaller_side_since: float | None = None  # since when it has seemed to be on the smaller side of a partition
    unchecked_since: float | None = None  # since when the check of its files has been pending
    fails_alone_since: float | None = None  # since when our disk has been unusable while a majority's are sound
    has_data_since: float | None = None  # since when our disk has had a broker's data
    disk_health: DiskHealth | None = None
    files: FileCheck | None = field(default_factory=FileCheck)  # the check's result; None while it is pending
    damage_accepted_at: float | None = None  # when the operator last chose to boot with damaged files
    drained: bool = False
    operated_at: float = 0.0  # when this supervisor last finished an operation
    stop_prepared: bool = False  # queue leaders were moved away for the requested stop
    hopeless_since: float = 0.0  # the last time at which the broker ran, or there was a founding or a member to join
    counted_at: float = 0.0  # when the generation of the disk last rose
    provisioned_at: float = 0.0  # when this supervisor last provisioned; stamps that were read earlier are outdated
    was_unprovisioned: bool = False
    wanted: str | None = None  # the stamp that this member wants, as of the last time the cluster's stamp was known
    counts: Counts = field(default_factory=dict)  # for the metrics
    lost_at: float | None = None  # when a member was lost; None once all queues are fully replicated again
    recovery_seconds: Histogram = field(default_factory=lambda: Histogram(RECOVERY_SECONDS))
    links: LinkView = field(default_factory=LinkView)
    faulty_since: float | None = None  # since when this member has stalled, or had a bad link to another
    faulty_at: float = 0.0  # when that was last the case
    aside: Aside | None = None
    had_fault_in_service: bool = False
    operation_watch: OperationWatch | None = None
    broker_down_at: float = -math.inf  # when the broker was last seen not to run
    _lock: threading.Lock = field(default_factory=threading.Lock, repr=False, compare=False)

    def begun(self, step: str) -> None:
        """Note that this step of an operation was begun, so that it is not begun twice."""
        with self._lock:
            self.handled |= {step}

    def undone(self, step: str) -> None:
        """Note that this step did nothing, so that it may begin again."""
        with self._lock:
            self.handled -= {step}

    def count(self, what: Counted, rule: int = 0) -> None:
        """Add one to a counter of the metrics. Refusals are counted separately for each `rule`."""
        with self._lock:
            self.counts = {**self.counts, (what, rule): self.counts.get((what, rule), 0) + 1}

    def learn(self, identity: Identity, now: float, view: StoreView) -> None:
        """Update what is remembered from a reading of Redis.

        That is the cluster's id, any other owner of our node name, the current operation, the lease, and who serves.
        """
        if view.record is not None:
            self.seen_cluster_id = view.record.cluster_id
        for node, announced in sorted(view.announcements.items()):
            if node != identity.me and announced.has_identity and announced.cluster_id:
                self.seen_cluster_id = announced.cluster_id
        owner = view.owner
        owner_key = (owner.instance, owner.sequence) if owner and owner.instance != identity.instance else None
        if owner_key != self.owner_key:
            same_owner = owner_key is not None and self.owner_key is not None and owner_key[0] == self.owner_key[0]
            self.owner_moves = self.owner_moves + 1 if same_owner else 0
            self.owner_key = owner_key
            self.owner_moved_at = now
        operation_id = view.operation.id if view.operation is not None else ""
        if operation_id != self.operation_read[0]:
            seconds_between_readings = view.at - self.read_at if self.read_at is not None else 0.0
            self.operation_read = (operation_id, max(0.0, view.operation_age_seconds - seconds_between_readings))
        if view.operation is not None and KINDS[view.operation.kind].by is By.COMMAND:
            self.converting_at = now
        self.read_at = view.at
        holds_lease = view.lease is not None and view.lease.instance == identity.instance
        self.lease_since = (self.lease_since or now) if holds_lease else None
        self.suspects = frozenset(node for node in self.suspects if node not in view.heartbeats)
        live = upkeep.serving(view)
        if live != self.live:
            self._note_silences(now, live, view)
            self.live = live
            self.members_changed_at = now

    def _note_silences(self, now: float, live: frozenset[tuple[str, str]], view: StoreView) -> None:
        """Note which members have stopped announcing themselves, and when one serves again without a restart."""
        if ended_silences := [since for member, since in self.silent_since.items() if member in live]:
            self.last_silence = (max(ended_silences), now)
        instances = dict(live)
        still_silent = {member: since for member, since in self.silent_since.items() if not instances.get(member[0])}
        newly_silent = ((node, instance) for node, instance in self.live if instance and node not in view.announcements)
        self.silent_since = still_silent | dict.fromkeys(newly_silent, now)

    def learn_of_commit(self, disk: Disk, view: StoreView) -> None:
        """Remember that the founding on this disk was committed, if another node announces that it saw the commit.

        Redis may have lost the commit since. Only a node with that cluster's data adopts this knowledge: blank nodes
        would keep passing it on even after the operator's `clear --identity`.
        """
        if self.seen_cluster_id is not None or disk.kind is not model.DiskKind.UNCOMMITTED:
            return
        if any(announced.seen_cluster_id == disk.cluster_id for announced in view.announcements.values()):
            self.seen_cluster_id = disk.cluster_id

    def count_roll_calls(self, age_seconds: float, policy: Policy) -> None:
        """Count the roll calls that begin in quick succession, given the age of the current one.

        The count is reset once a roll call is twice as old as it needs to be.
        """
        has_restarted = age_seconds < self.roll_call_seconds
        self.roll_calls = 0 if age_seconds > 2 * policy.roll_call_seconds else self.roll_calls + has_restarted
        self.roll_call_seconds = age_seconds

    def failed(self, act: str, now: float) -> None:
        """Note that a long action failed, so that the rules back off.

        If it is an operation, the request for it no longer counts as a success.
        """
        with self._lock:
            self.streaks = {
                rule: streak
                for rule, streak in self.streaks.items()
                if not (isinstance(streak.action, StartOperation) and streak.action.kind == act)
            }
            self.act_failed_at = now
            self.failures = self.failures + 1
            self.failed_act = act

    def failed_because(self, act: str, now: float, why: str) -> None:
        """Count a failure of this action and keep its reason, for `failing_acts`."""
        with self._lock:
            earlier_failures, _, _ = self.failing.get(act, (0, now, ""))
            self.failing = {**self.failing, act: (earlier_failures + 1, now, why)}

    def failing_acts(self, now: float) -> list[str]:
        """Describe each action that has failed more than once in a row, unless it has not been tried for a while."""
        recent = [(act, *row) for act, row in sorted(self.failing.items()) if now - row[1] < FAILING_SECONDS]
        return [f"{act} failed {times} times in a row, last: {why}" for act, times, _, why in recent if times > 1]

    def succeeded(self, act: str, read_only: bool = False) -> None:
        """Clear this action's failures, and end the back-off.

        A `read_only` action, such as an inspection, ends the back-off only if it was itself the last one to fail.
        """
        with self._lock:
            self.failing = {name: row for name, row in self.failing.items() if name != act}
            if not read_only or act == self.failed_act:
                self.act_failed_at = None
                self.failures = 0

    def count_success(self, action: object, now: float) -> None:
        """Note that an action has reported success. If its cause remains, its rule backs off as after failures."""
        succeeded = essence(action)
        with self._lock:
            self.ends_accepted += action is self.ending
            self.streaks = {
                rule: streak.after_success(now, writes_to_redis=isinstance(action, StoreAction))
                if streak.action == succeeded
                else streak
                for rule, streak in self.streaks.items()
            }

    def follow_streaks(self, rules: Sequence[Rule], o: Observation, decision: Decision | None) -> None:
        """Begin, continue or end the streaks of one table's rules, before its `decision` is carried out."""
        with self._lock:
            self.streaks = followed(self.streaks, rules, o, decision)

    def ineffective_actions(self) -> tuple[IneffectiveAction, ...]:
        """Return the actions that keep reporting success without an effect, in the order of their rules."""
        return tuple(streak.ineffective for _, streak in sorted(self.streaks.items()) if streak.ineffective)

    def tables_seen(self, now: float, booting_since: float, why_not: str) -> None:
        """Note why the booting broker's Mnesia tables were not loaded, and since when that has been the reason.

        A result from before `booting_since` belongs to an earlier boot, and does not count.
        """
        previous = self.tables_check
        if previous is not None and previous.why_not == why_not and previous.since >= booting_since:
            self.tables_check = TablesCheck(why_not, previous.since, now - previous.since)
        else:
            self.tables_check = TablesCheck(why_not, now)

    def end_again(self, store: StoreView | None) -> EndOperation | None:
        """Return the action that ends our last operation, if Redis still has that record and so needs it again.

        If Redis has accepted it several times to no effect, the record is left to lapse, and so to a rule.
        """
        ending = self.ending
        if ending is None or store is None:
            return None
        if store.operation is not None and store.operation.id == ending.operation.id:
            return ending if self.ends_accepted < FREE_TRIES else None
        with self._lock:
            if self.ending is ending:
                self.ending = None
        return None

    def time_recovery(self, o: Observation) -> None:
        """Measure the time from a member's loss until all queues are fully replicated again, for the metrics.

        Only the lease holder inspects the queues regularly, so only it can complete a measurement.
        """
        if o.missed_since or not upkeep.holds_lease(o):
            self.lost_at = min(o.missed_since.values(), default=None)
        elif (
            self.lost_at is not None and len(upkeep.live_members(o)) >= o.policy.size and upkeep.is_fully_replicated(o)
        ):
            self.recovery_seconds = self.recovery_seconds.plus(o.now - self.lost_at)
            self.lost_at = None

    def follow_stamp(self, identity: Identity, broker: BrokerState, view: StoreView | None) -> None:
        """Remember that nothing is provisioned, until the broker says otherwise or another member holds the lease.

        The stamp is read anew after each gap in Redis's answers. The cluster must not look healthy meanwhile.
        """
        if broker.stamp is not None:
            self.was_unprovisioned = not broker.stamp
        elif view is not None and view.lease is not None and view.lease.instance != identity.instance:
            self.was_unprovisioned = False

    def follow_maintenance(self, answers: ProbeAnswers, busy: str | None) -> None:
        """Take over the broker's own report of whether it is drained, since `rabbitmq-upgrade` can change that too.

        An answer counts only if it was requested after this supervisor's own last operation had ended.
        """
        if busy in _MAINTENANCE or answers.at <= self.operated_at:
            return
        if answers.facts is not None and answers.facts.is_drained is not None:
            self.drained = answers.facts.is_drained

    def follow_links(self, o: Observation) -> None:
        """Note how long this member has had a fault, and outdate an inspection that was made across a bad link."""
        if limping.has_fault(o, o.me):
            # After a full partition, reports arrive before the fault is seen to be over. So the wait begins only then.
            is_partitioned = o.links.is_isolated or (len(limping.heard(o)) == 1 and not limping.stalls(o))
            self.faulty_since = None if is_partitioned else self.faulty_since or o.now
            self.faulty_at = o.now
        else:
            self.faulty_since = None
        if self.had_fault_in_service and not limping.is_fault_in_service(o):
            self.members_changed_at = o.now
        self.had_fault_in_service = limping.is_fault_in_service(o)

    def watch(self, now: float, view: View | None) -> None:
        """Note since when our broker has seen each absent member down. Without a `view`, nothing changes."""
        if view is not None:
            absent = view.members - view.running
            self.missed_since = {node: self.missed_since.get(node, now) for node in sorted(absent)}


# `observe` copies the fields of Identity and Memory to those of Observation that have the same name. It computes the
# three exceptions itself.
OBSERVED = {field.name for field in fields(Observation)}
OF_IDENTITY = tuple(field.name for field in fields(Identity) if field.name in OBSERVED - {"wanted_stamp"})
OF_MEMORY = tuple(field.name for field in fields(Memory) if field.name in OBSERVED - {"hopeless_since", "founding"})


def observe(
    identity: Identity,
    policy: Policy,
    memory: Memory,
    now: float,
    disk: Disk,
    broker: BrokerState,
    reading: Reading,
    answers: ProbeAnswers,
    busy: str | None,
) -> Observation:
    """Update `memory` from the newest inputs, and return everything that is known as one immutable observation.

    `reading` comes from Redis, and `answers` from the brokers. `busy` names the long action that is running, if any.
    """
    if reading.view is not None:
        memory.learn(identity, now, reading.view)
        memory.learn_of_commit(disk, reading.view)
        memory.count_roll_calls(reading.view.roll_call_seconds, policy)
    facts = answers.facts if broker.phase is BrokerPhase.READY else None
    is_stamp_current = answers.provisioned_since >= memory.provisioned_at
    missed_before = memory.missed_since.keys()
    memory.watch(now, facts.view if facts else None)
    if disk.adopting and missed_before != memory.missed_since.keys():
        memory.members_changed_at = now  # during an adoption, Redis knows nothing of members without a supervisor
    memory.follow_maintenance(answers, busy)
    if broker.phase is not BrokerPhase.READY:
        memory.drained = False  # a restart of the broker ends its maintenance mode
    if broker.phase is BrokerPhase.DOWN:
        memory.broker_down_at = now
    memory.has_data_since = (memory.has_data_since or now) if disk.has_data else None
    if now - memory.observed_at > GAP_SECONDS:
        # This process was paused too, so it cannot know that these conditions have held all the time.
        memory.frozen_since = None
        memory.smaller_side_since = None
        memory.fails_alone_since = None
    memory.observed_at = now
    broker = _with_facts(broker, answers.provisioned if facts and is_stamp_current else None)
    memory.follow_stamp(identity, broker, reading.view)
    observation = Observation(
        now=now,
        policy=policy,
        disk=disk,
        broker=broker,
        wanted_stamp=_wanted_stamp(identity, memory, broker, reading.view),
        store=reading.view,
        store_since=reading.since,
        steady_since=reading.steady_since,
        store_trouble=reading.trouble,
        store_fix=reading.fix,
        store_refused=reading.refused,
        store_unreachable=reading.unreachable,
        view=facts.view if facts else None,
        is_full=facts is not None and facts.is_full is True,
        probe_failed=bool(answers.trouble),
        peer_views=_current_peer_views(answers, reading, now - 2 * policy.heartbeat_seconds, memory.missed_since),
        peer_disks=answers.disks,
        silence=answers.silence,
        claim_safe_until=reading.claim_safe_until,
        busy=busy,
        operation_read_late_seconds=memory.operation_read[1],
        hopeless_since=max(memory.started_at, memory.hopeless_since),
        founding=replace(memory.founding, contents=memory.contents),
        **{name: getattr(identity, name) for name in OF_IDENTITY},
        **{name: getattr(memory, name) for name in OF_MEMORY},
    )
    return _conclude(memory, observation)


def _with_facts(broker: BrokerState, facts: BrokerFacts | None) -> BrokerState:
    """Add what the broker says it was provisioned with to its state. Without `facts`, that is unknown."""
    facts = facts or BrokerFacts()
    return replace(broker, stamp=facts.stamp, broker_cluster_id=facts.broker_cluster_id, covers=facts.covers)


def _wanted_stamp(identity: Identity, memory: Memory, broker: BrokerState, view: StoreView | None) -> str | None:
    """Return the stamp that the cluster should have according to this member's configuration.

    That is usually the stamp of its own settings and definitions file. But newer definitions may have been applied
    without a restart, so `stamp_wanted` also needs the cluster's present stamp, and the origins that it covers.

    A member reads those from its own broker if it holds the lease, if it is founding the cluster and knows of no lease
    holder, or if its disk has no marker. A member without such a reading takes them from the lease holder's
    announcement. While neither is available, the last result stands; before the first, the member's own stamp does.
    """
    holder = view.announcements.get(view.lease.node) if view and view.lease else None
    source = broker if broker.stamp is not None else holder
    if identity.wanted_stamp and source and source.stamp is not None:
        memory.wanted = stamp_wanted(
            identity.wanted_stamp, identity.origin, source.stamp, source.covers, identity.applications
        )
    return memory.wanted or identity.wanted_stamp


def _current_peer_views(
    answers: ProbeAnswers, reading: Reading, not_before: float, missed_since: Mapping[str, float]
) -> dict[str, View]:
    """Return the views that peers gave when asked directly, without those that are outdated.

    An answer from before our broker lost that peer is dropped, because it would make the peer look alive.
    """
    announcements = reading.view.announcements if reading.view is not None else {}
    views = answers.peer_views(announcements, not_before)
    return {node: view for node, view in views.items() if answers.peers[node][1] >= missed_since.get(node, 0.0)}


def _conclude(memory: Memory, observation: Observation) -> Observation:
    """Draw the conclusions that need the whole observation.

    This updates the timers in `memory`, which the next tick observes. It returns the observation with its disk marked
    as an old copy or as damaged, if it is.
    """
    if (
        observation.broker.phase is not BrokerPhase.DOWN
        or evidence.join_target(observation) is not None
        or evidence.open_claim(observation) is not None
    ):
        memory.hopeless_since = observation.now
    memory.follow_links(observation)
    if memory.members_changed_at != observation.members_changed_at:
        observation = replace(observation, members_changed_at=memory.members_changed_at)
    memory.operation_watch = renewal.watched(observation)
    if memory.operation_watch != observation.operation_watch:
        observation = replace(observation, operation_watch=memory.operation_watch)
    memory.founding = remembered(observation)
    memory.frozen_since = (memory.frozen_since or observation.now) if broker_frozen(observation) else None
    memory.smaller_side_since = (
        (memory.smaller_side_since or observation.now) if side_looks_smaller(observation) else None
    )
    memory.fails_alone_since = (memory.fails_alone_since or observation.now) if fails_alone(observation) else None
    memory.unchecked_since = (memory.unchecked_since or observation.now) if observation.files is None else None
    if evidence.strayed(observation) and not alone_until_joined(observation):
        memory.strayed = True
    elif evidence.stage(observation) is model.Stage.MEMBER:
        memory.strayed = False
    if went_back(observation) and not was_never_committed(observation):
        return replace(observation, disk=replace(observation.disk, went_back=True))
    damage = diagnose(observation)
    return observation if damage is None else replace(observation, disk=replace(observation.disk, damage=damage))
