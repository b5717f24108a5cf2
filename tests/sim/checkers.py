"""The promises, watched from outside of the code under test, with a history of their own."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from rmqcluster.cluster.core.actions import (
    CommitFounding,
    EndOperation,
    RemoveMember,
    RestoreRecord,
    SetMaster,
    StartOperation,
    StoreAction,
    TakeLease,
)
from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Lease, Marker, Purpose, Record, Stage
from rmqcluster.cluster.core.operations import KINDS
from rmqcluster.cluster.core.records import Boot, Snapshot
from tests.sim.brokers import Cluster
from tests.sim.kernel import Violation
from tests.sim.link_checks import LinkChecker, is_aside
from tests.sim.operation_checks import ActChecker
from tests.sim.queue_checks import QueueChecker
from tests.sim.status_checks import StatusChecker

if TYPE_CHECKING:
    from tests.sim.process import SimProcess
    from tests.sim.world import World

START_PATIENCE_SECONDS = 75.0  # how long a node with data may be down: backoff, and a name that was in use
SEEN_RUNNING_SECONDS = 12.0  # a broker that was seen for so long is no news to anybody
NOTICE_SECONDS = 19.0  # until the peers have read that a disk hangs
BOOTS_PER_SECOND_MAX = 3  # more are a loop, in which one rule kills what another boots


@dataclass(slots=True)
class Before:
    record: Record | None
    lease: Lease | None


class Checker:
    def __init__(self, world: "World") -> None:
        self.world = world
        self.committed: list[str] = []  # ids, in the order of their commits
        self.recovered: set[str] = set()  # those under which a member has continued alone
        self._down_since: dict[str, float] = {}
        self._boot_times: dict[str, list[float]] = {}  # by instance, those of the last second
        self.acts = ActChecker(world)
        self.queues = QueueChecker(world)
        self.status = StatusChecker(world)
        self.links = LinkChecker(world)

    # ---- store ----
    def before_apply(self) -> Before:
        return Before(self.world.state.record, self.world.state.lease)

    def applied(self, process: "SimProcess", action: StoreAction, done: bool, before: Before) -> None:
        self.world.kernel.log(process.instance, f"store {action} -> {done}")
        if not done:
            return
        if isinstance(action, CommitFounding):
            self._commits(action.cluster_id, before)
        elif isinstance(action, RestoreRecord):
            self._restores(action.cluster_id, before)
        elif isinstance(action, TakeLease):
            self._takes_lease(process)
        elif isinstance(action, StartOperation):
            self._begins(process, action)
        elif isinstance(action, EndOperation):
            self.acts.ended(action)
        elif isinstance(action, RemoveMember | SetMaster):
            self._fenced(process, action.epoch, before)
            if isinstance(action, SetMaster) and action.operation is not None:
                self.acts.moves_once(process, action.operation)
            if isinstance(action, RemoveMember):
                self._removes(process, action.node)

    def beats(self, process: "SimProcess", lease_left: float) -> None:
        """A lease lives as long as its holder, and nobody else keeps it alive."""
        state = self.world.state
        lease, left = state.lease, state.seconds_left(state.keys.lease) or 0.0
        if lease is not None and left > lease_left and lease.instance != process.instance:
            raise Violation("S12", f"a heartbeat of {process.instance} extends the lease of {lease.instance}")

    def flushed(self) -> None:
        """Redis forgot; the checker does not."""
        self.acts.flushed()
        self.queues.flushed()

    def _begins(self, process: "SimProcess", action: StartOperation) -> None:
        self.links.begins(process, action)
        if KINDS[action.kind].destructive:
            self.world.stalls.forbid(process, f"begins to {action.kind}")

    def _commits(self, cluster_id: str, before: Before) -> None:
        if before.record is not None and before.record.cluster_id != cluster_id:
            raise Violation("S1", f"{cluster_id[:8]} was committed over {before.record.cluster_id[:8]}")
        served = [c for c in self.world.clusters if c.stamp and c.founding_id != cluster_id]
        if served:
            raise Violation("S1", f"{cluster_id[:8]} was committed beside {served[0].founding_id}, which has clients")
        self.committed.append(cluster_id)

    def _restores(self, cluster_id: str, before: Before) -> None:
        if before.record is None or before.record.cluster_id == cluster_id or cluster_id in self.recovered:
            return
        carriers = sum(1 for d in self.world.disks.values() if d.marker and d.marker.cluster_id == cluster_id)
        if carriers < self.world.policy.majority:
            raise Violation(
                "S1", f"record {before.record.cluster_id[:8]} overwritten by {cluster_id[:8]} of {carriers} disks"
            )

    def _takes_lease(self, process: "SimProcess") -> None:
        lease = self.world.state.lease
        assert lease is not None
        heard = self.world.state.announcements
        known = max([a.epoch_high for a in heard.values()] + [process.disk.epoch], default=0)
        if lease.epoch <= known:
            raise Violation("S12", f"{process.instance} got epoch {lease.epoch}, members know {known}")
        if not self._sees_majority(process):
            self.world.kernel.log(process.instance, "took the lease on a minority side")

    def _fenced(self, process: "SimProcess", epoch: int, before: Before) -> None:
        if before.lease is None or (before.lease.instance, before.lease.epoch) != (process.instance, epoch):
            raise Violation("S12", f"{process.instance} wrote under epoch {epoch}, the lease is {before.lease}")
        if epoch > max(process.disk.epoch, process.disk.marker.epoch if process.disk.marker else 0):
            raise Violation("S12", f"{process.instance} wrote under epoch {epoch} without having it on its disk")

    def _removes(self, process: "SimProcess", node: str) -> None:
        broker = next((b for b in self.world.brokers() if b.name == node and b.phase is BrokerPhase.READY), None)
        if broker is None or broker.disk.db is None or not broker.disk.db.is_member:
            return
        now = self.world.kernel.now
        known_for = now - max(broker.ready_at, broker.returned_at, process.paused_last, self.world.cut_at)
        seers = [b for b in self.world.brokers() if b.phase is BrokerPhase.READY and node in b.view().running]
        seen = len(seers) > len(broker.disk.db.cluster.members) // 2
        if seen and known_for > SEEN_RUNNING_SECONDS:
            raise Violation("S7", f"{process.instance} removed {node}, whose broker a majority sees running")

    def _sees_majority(self, process: "SimProcess") -> bool:
        broker = process.broker
        return broker.phase is BrokerPhase.READY and broker.disk.db is not None and broker.view().sees_majority()

    # ---- disks and brokers ----
    def destroys(self, process: "SimProcess", how: str) -> None:
        disk = process.disk
        if disk.marker is not None and disk.marker.stage is Stage.MEMBER and disk.db is not None:
            raise Violation("S2", f"{how} on the member data of {process.instance}")
        if disk.db is not None and disk.db.holds:
            raise Violation("S2", f"{how} of {process.instance} destroys {disk.db.holds} confirmed messages")

    def marks(self, process: "SimProcess", marker: Marker) -> None:
        old = process.disk.marker
        if old is None or old.stage is not Stage.MEMBER:
            if marker.stage is Stage.MEMBER:
                self._becomes_member(process, marker)
            return
        lost = process.disk.db is None  # nothing is behind the old marker any more
        recovers = marker.cluster_id in self.recovered and process.disk.db is not None and process.disk.db.is_member
        if (marker.cluster_id, marker.stage) != (old.cluster_id, old.stage) and not (lost or recovers):
            raise Violation("S2", f"the member marker of {process.instance} was replaced by {marker}")
        if marker.epoch < old.epoch:
            raise Violation("S12", f"the epoch on the disk of {process.instance} sank to {marker.epoch}")

    def _becomes_member(self, process: "SimProcess", marker: Marker) -> None:
        db = process.disk.db
        process.disk.wiped, process.disk.sole = False, ()
        process.disk.good_host = process.host
        if db is None or db.cluster.founding_id != marker.cluster_id:
            raise Violation("S1", f"{process.instance} calls itself a member of {marker.cluster_id[:8]}, but is not")
        if marker.cluster_id not in self.committed:
            raise Violation("S1", f"{process.instance} is a member of {marker.cluster_id[:8]}, never committed")

    def broker_starts(self, process: "SimProcess", boot: Boot) -> None:
        disk = process.disk
        if boot.purpose is Purpose.DATA and disk.db is None:
            raise Violation("S11", f"{process.instance} boots a blank disk as if it had data: it would stand alone")
        if disk.db is not None and disk.db.shortened:
            raise Violation("R3", f"{process.instance} votes with logs that have lost entries")
        if disk.beside is not None and disk.beside.is_of_value:
            raise Violation("S4", f"{process.instance} boots on the volume of {disk.beside.node}")
        if boot.purpose is not Purpose.DATA and disk.db is not None:
            raise Violation("S2", f"{process.instance} boots to {boot.purpose} over data")
        if boot.purpose is Purpose.JOIN and boot.target in (None, process.node):
            raise Violation("S1", f"{process.instance} joins {boot.target}")
        now = self.world.kernel.now
        boot_times = [at for at in self._boot_times.get(process.instance, ()) if at > now - 1.0] + [now]
        self._boot_times[process.instance] = boot_times
        if len(boot_times) > BOOTS_PER_SECOND_MAX:
            raise Violation("L2", f"{process.instance} boots its broker {len(boot_times)} times within a second")

    def aborts(self, process: "SimProcess") -> None:
        """Only for a disk that has stalled, and not if most have for long enough to be noticed."""
        self.world.stalls.forbid(process, "aborts its broker")
        now = self.world.kernel.now
        if process.disk.stalled_at > now and process.paused_last < now - NOTICE_SECONDS:
            raise Violation("R6", f"{process.instance} stops its broker, whose disk works")
        stalled = [disk for disk in self.world.disks.values() if now - disk.stalled_at > NOTICE_SECONDS]
        if 2 * len(stalled) > len(self.world.disks):
            raise Violation("R6", f"{process.instance} stops its broker, although most disks have stalled")

    def broker_ends(self, process: "SimProcess", how: str) -> None:
        """A broker with member data ends only when asked or set aside, or at its boot if the others' disks disagree."""
        self.world.stalls.forbid(process, f"{how}s its broker")
        marker, db = process.disk.marker, process.disk.db
        asked = process.agent.memory.stop_asked_at is not None or is_aside(process)
        if marker is None or marker.stage is not Stage.MEMBER or db is None or asked or process.broker.stands:
            return
        said = process.agent.snapshot
        if said is not None and said.decision.state == "recovering":
            self.acts.gives_up_others(process)
            return
        if how == "kill" and process.broker.silent:  # frozen, and given up by its peers
            return
        if process.broker.is_paused and process.broker.awaits_all:  # it serves nobody
            return
        markers = [d.marker for d in self.world.disks.values() if d.marker and d.marker.stage is Stage.MEMBER]
        elsewhere = sum(1 for m in markers if m.cluster_id != marker.cluster_id) >= self.world.policy.majority
        booting = process.broker.phase is BrokerPhase.STARTING
        smaller = self.world.tables.may_restart(process.broker)
        if not (how == "stop" and (not db.is_member or db.old or smaller or (booting and elsewhere))):
            raise Violation("S3", f"{how} of the broker of {process.instance}, a member with data")

    def joins(self, process: "SimProcess", cluster: Cluster) -> None:
        """A name whose member data was lost must be forgotten before it may come back as a stranger."""
        if len(cluster.members | {process.node: None}) > self.world.policy.size:
            raise Violation("S4", f"{process.instance} joins {sorted(cluster.members)}, as many as are expected")
        old = cluster.members.get(process.node)
        lost = old is not None and old.holds and old is not process.disk.db
        if lost and self.world.plant.watches_joins:
            raise Violation("S4", f"{process.instance} joins under a name whose old disk held confirmed messages")

    def provisions(self, process: "SimProcess", cluster: Cluster, cluster_id: str) -> None:
        marker = process.disk.marker
        if marker is None or marker.stage is not Stage.MEMBER or marker.cluster_id != cluster_id:
            raise Violation("S11", f"{process.instance} provisions {cluster_id[:8]} without being its member")
        if cluster_id not in self.committed or cluster.founding_id != cluster_id:
            raise Violation("S11", f"{process.instance} provisions {cluster_id[:8]}, which is not committed")
        others = [c for c in self.world.clusters if c.stamp and c is not cluster]
        if others:
            raise Violation("S1", f"a second cluster gets accounts: {cluster_id[:8]} beside {others[0].founding_id}")

    def confirmed(self, cluster: Cluster) -> None:
        others = [c for c in self.world.clusters if c.served and c is not cluster]
        if others:
            raise Violation("S1", f"two clusters confirm messages: {cluster.founding_id} and {others[0].founding_id}")

    # ---- decisions ----
    def says(self, process: "SimProcess", text: str) -> None:
        if not text.strip():
            raise Violation("S10", f"{process.instance} said nothing")

    def decided(self, process: "SimProcess", snapshot: Snapshot) -> None:
        decision = snapshot.decision
        if not decision.reason or not decision.state:
            raise Violation("S10", f"{process.instance}: rule {decision.rule} gives no reason or state")
        if decision.held is not None and not decision.held.do:
            raise Violation("S10", f"{process.instance}: held without one thing to do: {decision.held}")
        self._starts_in_time(process, snapshot)
        self.links.decided(process, snapshot)
        self.status.shows(process, snapshot)
        self.world.no_effect.decided(process, snapshot)

    def _starts_in_time(self, process: "SimProcess", snapshot: Snapshot) -> None:
        """A node with data starts, whatever Redis does."""
        o, decision = snapshot.observation, snapshot.decision
        down = o.broker.phase is BrokerPhase.DOWN and o.disk.kind is DiskKind.DATA and not is_aside(process)
        if not down or decision.held or o.stop_asked_at is not None or o.broker.exits or o.disk_health.is_unusable:
            self._down_since.pop(process.instance, None)
            return
        since = self._down_since.setdefault(process.instance, self.world.kernel.now)
        if self.world.kernel.now - max(since, process.paused_last) > START_PATIENCE_SECONDS:
            raise Violation("S3", f"{process.instance} has data and does not start its broker: {decision.reason}")
