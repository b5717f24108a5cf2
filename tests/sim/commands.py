"""Port `Commands` on the simulated broker: every act takes time, may fail, and may end unheard.

A command that timed out goes on behind the back of who began it: its effect comes later, or never.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING

from rmqcluster.broker.node import orphaned_calls
from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import recovered_id
from rmqcluster.cluster.core.queues import facts as q
from rmqcluster.cluster.core.queues import growth
from rmqcluster.cluster.core.queues.copies import CopyHistory
from rmqcluster.cluster.core.queues.facts import Move, QueueKind, QueueReport
from rmqcluster.cluster.core.queues.parts import DownPart
from rmqcluster.cluster.core.repairs import Diagnosis
from rmqcluster.errors import CommandFailed
from tests.sim.brokers import Cluster, SimBroker
from tests.sim.kernel import Crash, Fiber
from tests.sim.link_checks import is_aside

if TYPE_CHECKING:
    from tests.sim.operation_checks import Act
    from tests.sim.process import SimProcess

WANTED_STAMP = "as configured"
FAILS, TIMES_OUT = 0.06, 0.03  # while faults last
PROGRESS_SECONDS = 20.0
MOVE_SECONDS = 60.0
NEVER = -1e9


class SimCommands:
    """Each takes seconds during which the world goes on."""

    def __init__(self, process: "SimProcess") -> None:
        self._process, self._world = process, process.world
        self._copies = CopyHistory()
        self._late: Callable[[], object] | None = None  # what a command does after nobody waits for it any more

    def join(self, target: str) -> None:
        self._process.step("commands.join")
        if (db := self._process.disk.db) is not None and db.listed() != {self._process.node}:  # as in `Ctl.join`
            raise CommandFailed("it already lists other members (simulated)")
        self._process.block(self._world.random.uniform(0.5, 2.0))
        if not self._process.broker.join_now(target):
            raise CommandFailed(f"{target} does not run (simulated)")

    def provision(self, cluster_id: str) -> None:
        self._process.step("commands.provision")
        cluster = self._cluster()
        self._world.checker.provisions(self._process, cluster, cluster_id)
        self._process.block(self._world.random.uniform(0.1, 1.5))
        self._cluster()
        if not cluster.stamp:
            self._world.queues.declare(cluster, self._process.node)
        cluster.stamp = WANTED_STAMP

    def apply(self, request: str) -> str:
        raise CommandFailed("no definitions are ever handed over here")

    def prune(self) -> str:
        raise CommandFailed("nothing is ever left over here")

    def strange_contents(self) -> tuple[str, ...]:
        self._process.step("commands.strange_contents")
        self._process.block(self._world.random.uniform(0.1, 1.0))
        self._cluster()
        return ()

    def glance_at_queues(self) -> QueueReport:
        return self.queues()

    def queues(self) -> QueueReport:
        self._process.step("commands.queues")
        self._process.block(self._world.random.uniform(0.05, 0.5))
        cluster = self._cluster()
        report = self._report()
        self._world.checker.acts.look(self._process, cluster)
        self._process.block(self._world.random.uniform(0.05, 0.5))
        return report

    def _report(self) -> QueueReport:
        return self._copies.judge(self._world.queues.report(self._process.broker), self._process.clock.monotonic())

    def forget(self, node: str) -> None:
        self._process.step("commands.forget")
        self._world.checker.acts.forgets(self._process, node)
        with self._act("forget", node):
            self._takes((0.5, 6.0), lambda: self._forget(node))

    def grow(self) -> None:
        self._process.step("commands.grow")
        self._world.checker.acts.performs(self._process, "grow", "")
        with self._act("grow", ""):
            self._takes((0.1, 1.0), self._grow, self._grow_at_once)

    def rebalance(self, seen: QueueReport | None) -> None:
        self._process.step("commands.rebalance")
        self._world.checker.acts.performs(self._process, "rebalance", "")
        with self._act("rebalance", ""):
            self._takes((0.1, 2.0), self._rebalance)

    def has_unnamed_links(self) -> bool:
        return False

    def drain(self) -> None:
        self._process.step("commands.drain")
        self._world.checker.acts.drains(self._process)
        with self._act("drain", self._process.node):
            self._takes((0.5, 5.0), self._drain)

    def revive(self) -> None:
        self._process.step("commands.revive")
        self._world.checker.acts.performs(self._process, "revive", self._process.node)
        with self._act("revive", self._process.node):
            self._takes((0.3, 3.0), self._revive)

    def prepare_stop(self, seconds: float) -> None:
        self._process.step("commands.prepare_stop")
        is_forced = is_aside(self._process)  # that needs no Redis, so it has no record
        if not is_forced:
            self._world.checker.acts.performs(self._process, "prepare_stop", self._process.node)
        with self._act("prepare_stop", self._process.node, is_forced) as act:
            takes = self._world.random.uniform(0.1, 1.5)
            self._world.kernel.after(takes, lambda: self._hand_over_unheard(act))
            self._process.block(min(takes, seconds))
            if takes > seconds:
                raise CommandFailed("leaders did not move in time (simulated)", timed_out=True)
            if act in self._world.checker.acts.under_way:
                self._move_leaders()

    def _hand_over_unheard(self, act: "Act") -> None:
        """The broker moves its leaders, so it finishes that even while its supervisor is frozen."""
        process = self._process
        acts = self._world.checker.acts
        only_supervisor_is_frozen = process.broker.paused_until <= self._world.kernel.now < process.paused_until
        if only_supervisor_is_frozen and process.broker.serves and act in acts.under_way:
            self._move_leaders()
            acts.end(act)

    def load_tables(self, missed: Mapping[str, frozenset[str] | None]) -> str:
        self._process.step("commands.load_tables")
        self._process.block(self._world.random.uniform(0.2, 1.0))
        return self._world.tables.load(self._process.broker, missed)

    def within(self, seconds: float | Callable[[], float]) -> AbstractContextManager[None]:
        return nullcontext()  # no command here outlives its operation

    def await_end(self, has_exited: Callable[[], bool]) -> bool:
        process = self._process
        return orphaned_calls.await_end(
            self._orphaned_calls, has_exited, sleep=process.block, monotonic=process.clock.monotonic
        )

    def _orphaned_calls(self, _expression: str) -> object:
        process = self._process
        if process.broker.phase is BrokerPhase.DOWN or process.broker.silent:
            raise CommandFailed("the broker does not answer (simulated)")
        acts = [act for act in self._world.checker.acts.under_way if act.process is process]
        return {process.node: [[str(act), self._world.kernel.events] for act in acts]}

    def prepare_boot(self) -> None:
        self._world.checker.acts.gives_up_others(self._process)
        db = self._process.disk.db
        db.cluster.members = {self._process.node: db}
        db.cluster.is_half_recovered = True
        self._world.changed()

    def release(self) -> None:
        """The boot needs nobody else since `prepare_boot`."""

    def unlisted_replicas(self) -> tuple[str, ...]:
        return ()

    def settle(self, lost: frozenset[str]) -> tuple[str, ...]:
        """What only the lost members had is gone, as the operator has agreed."""
        cluster, me = self._cluster(), self._process.node
        cluster.queues = {name: queue for name, queue in cluster.queues.items() if me in queue.voters}
        for queue in cluster.queues.values():
            queue.voters = {me}
            queue.confirmed = queue.confirmed_before = self._world.queues.log_of(cluster, queue, me)
        cluster.is_half_recovered = False
        cluster.founding_id = recovered_id(self._world.state.operation)
        self._world.checker.committed.append(cluster.founding_id)
        self._world.checker.recovered.add(cluster.founding_id)
        return ()

    def count_try(self, diagnosis: Diagnosis, nodes: frozenset[str]) -> None:
        for label in diagnosis.labels:
            self._cluster().repair_tries.setdefault((diagnosis.repair.kind, label), []).append(self._world.kernel.now)

    def restart_parts(self, parts: Sequence[DownPart]) -> None:
        for part in parts:
            self._cluster().members[part.node].restarted |= {part.name}
        raise CommandFailed("the replicas have crashed again (simulated)")

    def rebuild_replica(self, replica: DownPart) -> str | None:
        cluster = self._cluster()
        if not self._world.queues.remove(cluster, cluster.queues[replica.name], replica.node):
            raise CommandFailed("the removal was not committed (simulated)")
        cluster.members[replica.node].broken -= {replica.name}
        self._world.queues.add(cluster, cluster.queues[replica.name], replica.node)
        return None

    # ---- how they run ----
    @contextmanager
    def _act(self, kind: str, subject: str, is_forced: bool = False) -> Iterator["Act"]:
        act, run = self._world.checker.acts.begin(self._process, kind, subject, is_forced), self._process.broker.run
        try:
            yield act
        except CommandFailed as error:
            if error.timed_out and kind != "prepare_stop":
                self._world.kernel.after(self._world.random.uniform(1.0, 20.0), lambda: self._ends_late(act, run))
            else:
                self._world.checker.acts.end(act)
            raise
        except BaseException:
            self._world.checker.acts.end(act)
            raise
        else:
            self._world.checker.acts.end(act)

    def _ends_late(self, act: "Act", run: int) -> None:
        late, self._late = self._late, None
        broker = self._process.broker
        if late is not None and not self._process.dead and broker.serves and broker.run == run:
            try:
                late()
            except (CommandFailed, Crash) as error:
                self._world.kernel.log(self._process.instance, f"unheard: {error}")
        self._world.checker.acts.end(act)

    def _takes(
        self, seconds: tuple[float, float], act: Callable[[], None], late: Callable[[], object] | None = None
    ) -> None:
        r = self._world.random
        fate, run = r.random(), self._process.broker.run
        if self._world.healing or not self._world.options.commands_fail:
            fate = 1.0
        self._process.block(r.uniform(*seconds))
        if self._process.broker.run != run:
            raise CommandFailed("the broker ended (simulated)")
        if fate < FAILS:
            raise CommandFailed("the command failed (simulated)")
        if fate < FAILS + TIMES_OUT:
            self._late = r.choice((None, late or act))
            self._process.block(r.uniform(1.0, 20.0))
            raise CommandFailed("no answer in time (simulated)", timed_out=True)
        act()

    def _cluster(self) -> Cluster:
        broker = self._process.broker
        if broker.phase is not BrokerPhase.READY or broker.disk.db is None:
            raise CommandFailed("the broker does not run (simulated)")
        return broker.disk.db.cluster

    # ---- what they do ----
    def _forget(self, node: str) -> None:
        cluster, queues = self._cluster(), self._world.queues
        me = self._process.broker.disk.db
        assert me is not None
        if any(b.name == node and self._boots_or_stops(b) for b in self._world.brokers()):
            raise CommandFailed(f"the broker of {node} is still booting or stopping (simulated)")
        if any(b.name == node and b.loaded and b.disk.db is cluster.members.get(node) for b in self._world.brokers()):
            raise CommandFailed(f"{node} runs (simulated)")
        if not me.is_member or not self._world.has_majority(me, self._process.node):
            raise CommandFailed("no majority (simulated)")
        cluster.members.pop(node, None)
        self._world.changed()
        self._process.step("commands.forget half done")
        left = []
        for queue in list(cluster.queues.values()):
            if node in queue.voters and not queues.remove(cluster, queue, node):
                left.append(queue.name)
        if left:
            raise CommandFailed(f"{node} is still listed by {', '.join(left)} (simulated)")

    def _boots_or_stops(self, broker: SimBroker) -> bool:
        """RabbitMQ refuses to forget such a node from 4.3.8 on, whatever disk it has. `Replicas.forget` always does."""
        is_booting = broker.phase is BrokerPhase.STARTING and not (broker.stands or broker.is_paused)
        answers = not broker.silent and self._world.reachable(broker.name, self._process.node)
        return answers and (is_booting or broker.phase is BrokerPhase.STOPPING)

    def _grow(self) -> None:
        fewest, progress_at = None, self._world.kernel.now
        while True:
            left = self._grow_at_once(count_only=True)
            if left == 0 and fewest is not None:
                return
            now = self._world.kernel.now
            if fewest is None or left < fewest:
                fewest, progress_at = left, now
            if now - progress_at >= PROGRESS_SECONDS:
                raise CommandFailed(f"{left} replicas of queues could not be added yet (simulated)")
            self._grow_at_once()
            self._process.block(0.5)

    def _grow_at_once(self, count_only: bool = False) -> int:
        """One round; returns what was due."""
        cluster, queues = self._cluster(), self._world.queues
        report, default = self._report(), self._world.policy.replicas
        usable = report.running - report.drained
        due = growth.missing_count(report, usable, default)
        if count_only:
            return due
        for facts, node in q.strays(report):
            queues.remove(cluster, cluster.queues[facts.name], node)
        for replicas in self._world.plant.missing(report, usable, default):
            for name in sorted(replicas.names):
                if not self._world.ready_under(replicas.node, self._process.node):
                    continue
                self._process.block(self._world.random.uniform(0.05, 0.6))
                queue = cluster.queues.get(name)
                if queue is not None and queues.add(cluster, queue, replicas.node):
                    self._world.checker.queues.grown(cluster, queue, replicas.node)
        return due

    def _rebalance(self) -> None:
        deadline = self._world.kernel.now + MOVE_SECONDS
        while True:
            cluster = self._cluster()
            report = self._world.queues.report(self._process.broker)
            moves = q.rebalance_moves(report, report.running - report.drained)
            if not moves:
                return
            if self._world.kernel.now >= deadline:
                raise CommandFailed(f"leaders of {len(moves)} queues did not move (simulated)")
            for move in moves:
                self._world.queues.lead(cluster, cluster.queues[move.name], move.to)
            self._process.block(0.5)

    def _move_leaders(self) -> None:
        cluster = self._cluster()
        report = self._world.queues.report(self._process.broker)
        for move in _departing_moves(report, self._process.node):
            if cluster.queues[move.name].kind is QueueKind.QUORUM:
                self._world.queues.lead(cluster, cluster.queues[move.name], move.to)

    def _drain(self) -> None:
        self._move_leaders()
        self._process.broker.drained = True

    def _revive(self) -> None:
        self._cluster()
        self._process.broker.drained = False


class SimLongActs:
    """One long act at a time, on a call stack of its own."""

    def __init__(self, process: "SimProcess") -> None:
        self._process = process
        self.busy: str | None = None

    def run(self, name: str, act: Callable[[], None]) -> None:
        assert self.busy is None, "one long action at a time"
        self.busy = name
        self._process.fence_read_at = NEVER  # a look taken for an earlier act proves nothing
        self._process.world.before_long_act(self._process, name)

        def step() -> None:
            try:
                act()
            finally:
                self.busy = None
            self._process.loop.wake()

        Fiber(self._process.world.kernel, step, self._process.may_run)


def _departing_moves(report: QueueReport, node: str) -> tuple[Move, ...]:
    """Moves that take every quorum queue's leader off `node` that has somewhere to go, spread over the others."""
    counts = Counter(one.leader for one in report.queues if one.kind is QueueKind.QUORUM)
    moves = []
    for queue in sorted(report.queues, key=lambda queue: (queue.vhost, queue.name)):
        heirs = queue.caught_up & report.running - {node}
        if queue.kind is QueueKind.QUORUM and queue.leader == node and heirs:
            to = min(heirs, key=lambda n: (counts[n], n))
            counts[to] += 1
            moves.append(Move(queue.vhost, queue.name, node, to))
    return tuple(moves)
