"""What a supervisor remembers between ticks, and how an observation is made from it.

Nothing here survives the process; what must survive is on the volume (marker, epoch) or in Redis.
"""

import threading
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core import model
from rmqcluster.cluster.core import upkeep as u
from rmqcluster.cluster.core.actions import EndOperation
from rmqcluster.cluster.core.differences import stamp_wanted
from rmqcluster.cluster.core.disk import DiskHealth, FileCheck
from rmqcluster.cluster.core.founding_facts import BrokerContents, Founding
from rmqcluster.cluster.core.generations import went_back
from rmqcluster.cluster.core.model import (
    BrokerPhase,
    BrokerState,
    Disk,
    Observation,
    Policy,
    StoreView,
    TablesCheck,
    View,
)
from rmqcluster.cluster.core.operations import KINDS, By, Operation, OperationKind
from rmqcluster.cluster.core.queues.facts import QueueReport
from rmqcluster.cluster.core.records import BrokerFacts, Counted, Counts, Histogram, Identity
from rmqcluster.cluster.rules.damage import diagnose
from rmqcluster.cluster.rules.failing_disk import fails_alone
from rmqcluster.cluster.rules.founding import remembered
from rmqcluster.cluster.rules.frozen import broker_frozen
from rmqcluster.cluster.rules.lost_disks import was_never_committed
from rmqcluster.cluster.rules.partition import side_looks_smaller
from rmqcluster.supervisor.agent.prober import GAP_SECONDS, ProbeAnswers
from rmqcluster.supervisor.agent.store_worker import Reading

RECOVERY_SECONDS = (5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0, 3600.0)
FAILING_SECONDS = 600.0  # above the longest pause between two attempts plus one attempt
_MAINTENANCE = (OperationKind.DRAIN, OperationKind.REVIVE, OperationKind.RETIRE)


@dataclass(slots=True)
class Memory:
    """Facts that only this process knows.

    Other threads than the loop replace whole fields, or call a method: what depends on the old value is changed under
    the lock, so that no change is lost.
    """

    started_at: float
    stop_asked_at: float | None = None
    stop_signalled: bool = False
    stop_killed: bool = False
    broker_stops: int = 0  # how often this supervisor has stopped or killed its broker
    seen_cluster_id: str | None = None
    owner_key: tuple[str, int] | None = None
    owner_moved_at: float = 0.0
    owner_moves: int = 0
    was_registered: bool = False
    strayed: bool = False
    founding: Founding = field(default_factory=Founding)
    contents: BrokerContents | None = None
    lease_since: float | None = None
    roll_calls: int = 0
    roll_call_seconds: float = 0.0  # its age at the last reading
    suspects: frozenset[str] = frozenset()
    act_failed_at: float | None = None
    tables_asked_at: float | None = None
    tables_check: TablesCheck | None = None
    failures: int = 0
    failed_act: str = ""
    failing: Mapping[str, tuple[int, float, str]] = field(default_factory=dict)  # action: failures, last time, reason
    provision_failed_at: float | None = None
    handled: frozenset[str] = frozenset()
    read_at: float | None = None  # when the last reading was taken
    operation_read: tuple[str, float] = ("", 0.0)  # the operation under way, and how old it was when I first read it
    confirmed: tuple[str, float] = ("", 0.0)  # the operation whose record was read again last, and when
    ending: EndOperation | None = None  # repeated until the record is gone
    held: tuple[Operation, float] | None = None  # the operation that I carry out, and when it is overdue
    left_open: str = ""  # the operation whose command timed out and may still run
    queues: QueueReport | None = None
    queues_at: float = 0.0
    converting_at: float = 0.0
    live: frozenset[tuple[str, str]] = frozenset()  # members that serve, each with its supervisor's instance
    members_changed_at: float = 0.0
    silent_since: Mapping[tuple[str, str], float] = field(default_factory=dict)  # by node and instance
    last_silence: tuple[float, float] | None = None
    rebalanced_at: float = 0.0
    missed_since: Mapping[str, float] = field(default_factory=dict)
    observed_at: float = 0.0
    frozen_since: float | None = None
    smaller_side_since: float | None = None
    unchecked_since: float | None = None
    fails_alone_since: float | None = None
    disk_health: DiskHealth | None = None
    files: FileCheck | None = field(default_factory=FileCheck)
    damage_accepted_at: float | None = None
    drained: bool = False
    operated_at: float = 0.0  # when this supervisor last finished an operation
    stop_prepared: bool = False
    hopeless_since: float = 0.0
    counted_at: float = 0.0  # when the generation of the disk last rose
    provisioned_at: float = 0.0  # what was read about it earlier is out of date
    wanted: str | None = None  # my stamp, when the cluster's record was last known
    counts: Counts = field(default_factory=dict)
    lost_at: float | None = None  # when a member was lost, until all queues are fully replicated
    recovery_seconds: Histogram = field(default_factory=lambda: Histogram(RECOVERY_SECONDS))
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
        """Count one more, for the metrics."""
        with self._lock:
            self.counts = {**self.counts, (what, rule): self.counts.get((what, rule), 0) + 1}

    def learn(self, identity: Identity, now: float, view: StoreView) -> None:
        """Keep what must be remembered from a reading."""
        if view.record is not None:
            self.seen_cluster_id = view.record.cluster_id
        for node, announced in sorted(view.announcements.items()):
            if node != identity.me and announced.has_identity and announced.cluster_id:
                self.seen_cluster_id = announced.cluster_id
        owner = view.owner
        key = (owner.instance, owner.sequence) if owner and owner.instance != identity.instance else None
        if key != self.owner_key:
            same_owner = key is not None and self.owner_key is not None and key[0] == self.owner_key[0]
            self.owner_moves = self.owner_moves + 1 if same_owner else 0
            self.owner_key, self.owner_moved_at = key, now
        under_way = view.operation.id if view.operation is not None else ""
        if under_way != self.operation_read[0]:
            unread = view.at - self.read_at if self.read_at is not None else 0.0
            self.operation_read = (under_way, max(0.0, view.operation_age_seconds - unread))
        if view.operation is not None and KINDS[view.operation.kind].by is By.COMMAND:
            self.converting_at = now
        self.read_at = view.at
        mine = view.lease is not None and view.lease.instance == identity.instance
        self.lease_since = (self.lease_since or now) if mine else None
        self.suspects = frozenset(n for n in self.suspects if n not in view.heartbeats)
        live = u.serving(view)
        if live != self.live:
            self._note_silences(now, live, view)
            self.live, self.members_changed_at = live, now

    def _note_silences(self, now: float, live: frozenset[tuple[str, str]], view: StoreView) -> None:
        """Note who has fallen silent, and when such a member serves again under the same supervisor."""
        if returned := [since for member, since in self.silent_since.items() if member in live]:
            self.last_silence = (max(returned), now)
        instances = dict(live)
        still_silent = {member: since for member, since in self.silent_since.items() if not instances.get(member[0])}
        newly_silent = ((node, instance) for node, instance in self.live if instance and node not in view.announcements)
        self.silent_since = still_silent | dict.fromkeys(newly_silent, now)

    def learn_of_commit(self, disk: Disk, view: StoreView) -> None:
        """Remember that another node saw the founding on this disk committed, which Redis may have forgotten since.

        Only a node with that cluster's data takes it over: blank nodes would pass it on beyond `clear --identity`.
        """
        if self.seen_cluster_id is not None or disk.kind is not model.DiskKind.UNCOMMITTED:
            return
        if any(announced.seen_cluster_id == disk.cluster_id for announced in view.announcements.values()):
            self.seen_cluster_id = disk.cluster_id

    def count_roll_calls(self, age_seconds: float, policy: Policy) -> None:
        """Count those that begin in quick succession; one that gets twice as old as it has to ends the series."""
        began = age_seconds < self.roll_call_seconds
        self.roll_calls = 0 if age_seconds > 2 * policy.roll_call_seconds else self.roll_calls + began
        self.roll_call_seconds = age_seconds

    def failed(self, act: str, now: float) -> None:
        with self._lock:
            self.act_failed_at, self.failures, self.failed_act = now, self.failures + 1, act

    def failed_because(self, act: str, now: float, why: str) -> None:
        with self._lock:
            self.failing = {**self.failing, act: (self.failing.get(act, (0, now, ""))[0] + 1, now, why)}

    def failing_acts(self, now: float) -> list[str]:
        """Actions that failed repeatedly; one that is no longer tried drops out after a while."""
        known = [(act, *row) for act, row in sorted(self.failing.items()) if now - row[1] < FAILING_SECONDS]
        return [f"{act} failed {times} times in a row, last: {why}" for act, times, _, why in known if times > 1]

    def succeeded(self, act: str, read_only: bool = False) -> None:
        """Reset the failures; a successful inspection does not reset those of an action."""
        with self._lock:
            self.failing = {name: row for name, row in self.failing.items() if name != act}
            if not read_only or act == self.failed_act:
                self.act_failed_at, self.failures = None, 0

    def tables_seen(self, now: float, booting_since: float, why_not: str) -> None:
        """Note the state of this boot's metadata tables; findings of an earlier boot do not count."""
        before = self.tables_check
        same = before is not None and before.why_not == why_not and before.since >= booting_since
        self.tables_check = before if same else TablesCheck(why_not, now)

    def end_again(self, store: StoreView | None) -> EndOperation | None:
        """An end that Redis did not receive, to be repeated until its record is gone."""
        ending = self.ending
        if ending is None or store is None:
            return None
        if store.operation is not None and store.operation.id == ending.operation.id:
            return ending
        with self._lock:
            if self.ending is ending:
                self.ending = None
        return None

    def time_recovery(self, o: Observation) -> None:
        """Only the lease holder inspects the queues, so it alone knows when they are fully replicated again."""
        if o.missed_since or not u.holds_lease(o):
            self.lost_at = min(o.missed_since.values(), default=None)
        elif self.lost_at is not None and len(u.live_members(o)) >= o.policy.size and u.is_fully_replicated(o):
            self.recovery_seconds, self.lost_at = self.recovery_seconds.plus(o.now - self.lost_at), None

    def follow_maintenance(self, answers: ProbeAnswers, busy: str | None) -> None:
        """Take the broker's word on its maintenance, which `rabbitmq-upgrade` begins and ends without us.

        An answer counts only if it was asked for after this supervisor's own drain or revival had ended.
        """
        if busy in _MAINTENANCE or answers.at <= self.operated_at:
            return
        if answers.facts is not None and answers.facts.is_drained is not None:
            self.drained = answers.facts.is_drained

    def watch(self, now: float, view: View | None) -> None:
        """Note since when my broker misses which members; an unknown changes nothing."""
        if view is not None:
            gone = view.members - view.running
            self.missed_since = {n: self.missed_since.get(n, now) for n in sorted(gone)}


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
    """One immutable snapshot of everything known."""
    if reading.view is not None:
        memory.learn(identity, now, reading.view)
        memory.learn_of_commit(disk, reading.view)
        memory.count_roll_calls(reading.view.roll_call_seconds, policy)
    facts = answers.facts if broker.phase is BrokerPhase.READY else None
    is_newest = answers.provisioned_since >= memory.provisioned_at
    missed = memory.missed_since.keys()
    memory.watch(now, facts.view if facts else None)
    if disk.adopting and missed != memory.missed_since.keys():
        memory.members_changed_at = now  # Redis does not tell of a member without a supervisor
    memory.follow_maintenance(answers, busy)
    if broker.phase is not BrokerPhase.READY:
        memory.drained = False  # maintenance does not outlive the broker's run
    if now - memory.observed_at > GAP_SECONDS:
        memory.frozen_since = None  # this process stood still too, so the broker had no chance to answer
        memory.smaller_side_since = None
        memory.fails_alone_since = None
    memory.observed_at = now
    broker = _with_facts(broker, answers.provisioned if facts and is_newest else None)
    o = Observation(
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
        view=facts.view if facts else None,
        is_full=facts is not None and facts.is_full is True,
        probe_failed=bool(answers.trouble),
        peer_views=_heard(answers, reading, now - 2 * policy.heartbeat_seconds, memory.missed_since),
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
    return _conclude(memory, o)


def _with_facts(broker: BrokerState, found: BrokerFacts | None) -> BrokerState:
    found = found or BrokerFacts()
    return replace(broker, stamp=found.stamp, broker_cluster_id=found.broker_cluster_id, covers=found.covers)


def _wanted_stamp(identity: Identity, memory: Memory, broker: BrokerState, view: StoreView | None) -> str | None:
    """Only the lease holder reads the cluster's record; the others go by its announcement."""
    holder = view.announcements.get(view.lease.node) if view and view.lease else None
    known = broker if broker.stamp is not None else holder
    if identity.wanted_stamp and known and known.stamp is not None:
        memory.wanted = stamp_wanted(identity.wanted_stamp, identity.origin, known.stamp, known.covers)
    return memory.wanted or identity.wanted_stamp


def _heard(answers: ProbeAnswers, reading: Reading, not_before: float, missed: Mapping[str, float]) -> dict[str, View]:
    """Drop answers that a peer gave before my broker lost it: they would keep it alive."""
    announced = reading.view.announcements if reading.view is not None else {}
    views = answers.peer_views(announced, not_before)
    return {node: view for node, view in views.items() if answers.peers[node][1] >= missed.get(node, 0.0)}


def _conclude(memory: Memory, o: Observation) -> Observation:
    """Remember what follows from the whole observation, and compare the disk with it."""
    if o.broker.phase is not BrokerPhase.DOWN or e.join_target(o) is not None or e.open_claim(o) is not None:
        memory.hopeless_since = o.now
    memory.founding = remembered(o)
    memory.frozen_since = (memory.frozen_since or o.now) if broker_frozen(o) else None
    memory.smaller_side_since = (memory.smaller_side_since or o.now) if side_looks_smaller(o) else None
    memory.fails_alone_since = (memory.fails_alone_since or o.now) if fails_alone(o) else None
    memory.unchecked_since = (memory.unchecked_since or o.now) if o.files is None else None
    if e.strayed(o):
        memory.strayed = True
    elif e.stage(o) is model.Stage.MEMBER:
        memory.strayed = False
    if went_back(o) and not was_never_committed(o):
        return replace(o, disk=replace(o.disk, went_back=True))
    damage = diagnose(o)
    return o if damage is None else replace(o, disk=replace(o.disk, damage=damage))
