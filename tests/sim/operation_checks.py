"""What runs at the same time, and what may: disruptive acts by the truth of what executes, not by the record.

An act is a join into a committed cluster, a forget, a growth, a move of leaders, a maintenance, a stop. A broker
command that did not answer in time is still running here until it really ends.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from rmqcluster.cluster.core import evidence as e
from rmqcluster.cluster.core.actions import EndOperation
from rmqcluster.cluster.core.model import BrokerPhase, Observation, Stage
from rmqcluster.cluster.core.operations import Operation, OperationKind, stop_preparation_seconds
from tests.sim.kernel import Violation

if TYPE_CHECKING:
    from tests.sim.brokers import Cluster
    from tests.sim.process import SimProcess
    from tests.sim.world import World

SILENT_SECONDS = 60.0  # of direct questions, before anybody is given up
FENCE_SECONDS = 8.0  # between the last check of record and lease and the command itself


@dataclass(frozen=True, slots=True)
class Look:
    """The truth at the moment at which a member was told of all queues."""

    at: float
    critical: dict[str, list[str]]
    only_on: dict[str, list[str]]


@dataclass(eq=False, slots=True)
class Act:
    kind: str
    subject: str
    instance: str
    began: float
    forced: bool
    process: "SimProcess"

    def __str__(self) -> str:
        return f"{self.kind} {self.subject} by {self.instance} since {self.began:.1f}"


@dataclass(slots=True)
class ActChecker:
    world: "World"
    under_way: list[Act] = field(default_factory=list)
    flushed_at: float = -1e9
    carried_out: set[str] = field(default_factory=set)  # ids of requests that ended as done
    aside: list[str] = field(default_factory=list)  # who put a member's data aside
    counts: dict[str, int] = field(default_factory=dict)
    moved: set[str] = field(default_factory=set)  # requests that have moved the master label

    def flushed(self) -> None:
        self.flushed_at = self.world.kernel.now

    def look(self, process: "SimProcess", cluster: "Cluster") -> None:
        queues, now = self.world.queues, self.world.kernel.now
        critical = {n: queues.critical_without(cluster, n, process.node) for n in sorted(cluster.members)}
        only_on = {n: queues.only_on(cluster, n) for n in sorted(cluster.members)}
        process.inspection = Look(now, critical, only_on)

    # ---- one at a time (S5) ----
    def begin(self, process: "SimProcess", kind: str, subject: str, forced: bool = False) -> Act:
        now = self.world.kernel.now
        act = Act(kind, subject, process.instance, now, forced, process)
        others = [a for a in self.under_way if not a.forced and not self._same_operation(a, act)]
        if not forced and not all(self._record_is_lost(a) for a in others):
            raise Violation("S5", f"{act} while {others[0]}")
        self.under_way.append(act)
        self.counts[kind] = self.counts.get(kind, 0) + 1
        self.world.kernel.log(process.instance, f"begins {kind} {subject}{' (forced)' if forced else ''}")
        return act

    def end(self, act: Act) -> None:
        if act in self.under_way:
            self.under_way.remove(act)
            self.world.kernel.log(act.instance, f"ends {act.kind} {act.subject}")

    def broker_ended(self, process: "SimProcess") -> None:
        """No command outlives the broker that carries it out."""
        for act in [a for a in self.under_way if a.instance == process.instance]:
            self.end(act)

    def _record_is_lost(self, act: Act) -> bool:
        """Redis was emptied meanwhile, and its owner has not beaten since, which would write the record back."""
        flushed = self.flushed_at > 0 and act.began <= self.flushed_at + FENCE_SECONDS
        return flushed and act.process.beat_at <= max(self.flushed_at, act.began)

    def _same_operation(self, one: Act, other: Act) -> bool:
        """A member's own acts follow each other; its broker's end belongs to them."""
        return one.instance == other.instance and one.subject == other.subject

    # ---- under a valid right (S12) ----
    def performs(self, process: "SimProcess", kind: str, subject: str) -> Operation:
        """Record and lease are the executor's when its command starts, as far as it can know."""
        held, said, state = process.agent.memory.held, process.agent.snapshot, self.world.state
        seen = said.observation.store.operation if said is not None and said.observation.store is not None else None
        operation = held[0] if held is not None else seen
        if operation is None:
            raise Violation("S5", f"{process.instance} begins {kind} {subject} without an operation")
        self.acts_for(process.instance, f"{kind} {subject}", operation)
        live, lease = state.operation, state.lease
        by_lease = operation.executor == ""
        mine = live is not None and live.id == operation.id
        mine = mine and (not by_lease or (lease is not None and lease.instance == process.instance))
        now, read_at = self.world.kernel.now, process.fence_read_at
        if not mine and now - read_at > FENCE_SECONDS and process.paused_last < read_at:
            raise Violation("S12", f"{process.instance} begins {kind} {subject}; record {live}, lease {lease}")
        if not mine and read_at < 0:
            raise Violation("S12", f"{process.instance} begins {kind} {subject} without a look; record {live}")
        return operation

    def ended(self, act: EndOperation) -> None:
        if act.outcome == "done" and act.operation.by.startswith("operator"):
            self.carried_out.add(act.operation.id)

    def acts_for(self, who: str, what: str, operation: Operation) -> None:
        """One request, one act: whatever Redis says later."""
        if operation.id in self.carried_out:
            raise Violation("S12", f"{who}: {what} for {operation.kind} {operation.subject}, which was done before")

    def moves_once(self, process: "SimProcess", operation: Operation) -> None:
        """One request, one move, whatever replies were lost."""
        if operation.id in self.moved:
            raise Violation("S5", f"{process.instance} moved the master label again for the same request")
        self.moved.add(operation.id)

    # ---- continuing alone (S14) ----
    def gives_up_others(self, process: "SimProcess") -> None:
        """No other member with sound data was there for a minute; one that has only just started is forgiven."""
        now = self.world.kernel.now
        for node, other in sorted(self.world.processes.items()):
            if node == process.node or other.disk.db is None or now - other.started_at < FENCE_SECONDS:
                continue
            # A joiner that has booted alone has a cluster of its own, which no client has used.
            has_strayed = other.disk.db.cluster is not process.disk.db.cluster and not other.disk.db.cluster.served
            if (other.disk.db.is_unfit or has_strayed) and other.broker.phase is BrokerPhase.DOWN:
                continue
            silent_seconds = now - other.ended_at if other.dead else 0.0
            if silent_seconds < SILENT_SECONDS - FENCE_SECONDS:
                raise Violation(
                    "S14", f"{process.instance} goes on alone, and {node} was there {silent_seconds:.0f} s ago"
                )

    # ---- forget (S4) ----
    def forgets(self, process: "SimProcess", node: str) -> None:
        operation = self.performs(process, "forget", node)
        cluster = process.disk.db.cluster
        if operation.kind is OperationKind.REJOIN and operation.subject == node and node not in cluster.members:
            if only := [q.name for q in cluster.queues.values() if q.is_replicated and q.voters == {node}]:
                raise Violation("S2", f"{process.instance} deletes {', '.join(only)} for the rejoin of {node}")
            return
        if operation.kind not in (OperationKind.FORGET, OperationKind.REPLACE) or operation.subject != node:
            raise Violation("S2", f"{process.instance} forgets {node} within {operation}")
        if operation.kind is OperationKind.FORGET and not operation.by.startswith("operator"):
            raise Violation("S2", f"{process.instance} forgets {node} without the operator's consent")
        inspection = process.inspection
        if inspection is None or (
            self.world.kernel.now - inspection.at > FENCE_SECONDS and process.paused_last < inspection.at
        ):
            raise Violation("S4", f"{process.instance} forgets {node} without having looked at its queues")
        critical = inspection.critical.get(node, [])
        if critical:
            raise Violation("S4", f"{process.instance} forgets {node}, which {', '.join(critical)} needs")
        if operation.consent:
            return
        only = inspection.only_on.get(node, [])
        if only:
            raise Violation("S4", f"{process.instance} forgets {node}, which alone holds {', '.join(only)}")
        good, here = self.world.disks[node].good_host, self.world.hosts[node]
        if operation.kind is OperationKind.REPLACE and good != here and node not in self.world.twinned:
            raise Violation("S4", f"{process.instance} forgets {node}, whose disk may return on {good}")

    def sets_aside(self, process: "SimProcess") -> None:
        asked = self.world.operator.asked.keys() & {
            (k, process.node) for k in (OperationKind.REJOIN, OperationKind.REPLACE)
        }
        db = (process.disk.beside or process.disk).db
        marker = process.disk.marker
        worthless = db is not None and not db.holds and (marker is None or marker.stage is not Stage.MEMBER)
        is_lost = db is not None and (db.old or db.shortened or db.names_damage)
        if not asked and not worthless and not is_lost:  # what may be emptied may be kept as well
            raise Violation("S2", f"{process.instance} puts its data aside and nobody asked")
        committed = self.world.checker.committed
        # Redis may have lost the commit of a cluster that never had accounts, and another may have been founded since.
        is_superseded = db is not None and db.cluster.founding_id in committed[:-1] and not db.cluster.stamp
        if db is None or (db.is_member and db.cluster.founding_id in committed and not (asked and is_superseded)):
            raise Violation("S2", f"{process.instance} puts the data of a listed member aside")
        self.aside.append(process.node)

    # ---- stops and maintenance (S6) ----
    def stops(self, process: "SimProcess") -> Act:
        """A member with a broker that serves ends it: prepared, or in one of the cases that may not wait."""
        memory, said = process.agent.memory, process.agent.snapshot
        assert said is not None
        asked = memory.stop_asked_at is not None
        forced = not memory.stop_prepared or (asked and self._is_late(process, said.observation))
        if asked and forced and not self._may_be_forced(process, said.observation):
            raise Violation("S6", f"{process.instance} stops unprepared, and could have waited")
        if asked and not forced:
            # Its record was checked when it was prepared. A signal is obeyed if Redis is silent or has just lost it.
            store = said.observation.store
            has_just_forgotten = self.world.kernel.now - self.flushed_at <= FENCE_SECONDS
            if store is not None and not (has_just_forgotten and store.operation is None):
                self.performs(process, "stop", process.node)
            self._spares(process, "stops")
        return self.begin(process, "stop", process.node, forced)

    def drains(self, process: "SimProcess") -> None:
        self.performs(process, "drain", process.node)
        self._spares(process, "goes into maintenance")
        away = [b.name for b in self.world.brokers() if b.drained and b is not process.broker]
        if away:
            raise Violation("S6", f"{process.instance} goes into maintenance beside {away[0]}")

    def _spares(self, process: "SimProcess", what: str) -> None:
        critical = process.inspection.critical.get(process.node, []) if process.inspection is not None else ["?"]
        if critical:
            raise Violation("S6", f"{process.instance} {what}, which {', '.join(critical)} needs")

    def _is_late(self, process: "SimProcess", o: Observation) -> bool:
        """Is what is left of the stop budget needed by the broker itself?"""
        assert o.stop_asked_at is not None
        return process.clock.monotonic() - o.stop_asked_at >= stop_preparation_seconds(o.policy)

    def _may_be_forced(self, process: "SimProcess", o: Observation) -> bool:
        """No time left, nobody to wait for, or nobody to ask."""
        late = self._is_late(process, o)
        alone = o.view is None or len(o.view.running) < 2
        stopping = sum(1 for b in self.world.brokers() if b.phase is BrokerPhase.STOPPING or b.is_leaving)
        unproven = (
            o.disk.marker is None or o.disk.marker.stage is not Stage.MEMBER or e.membership_confirmed(o) is not True
        )
        return late or alone or unproven or o.store is None or stopping + 1 >= o.policy.majority
