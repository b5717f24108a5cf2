"""One run of a supervisor: the production Agent, StoreWorker, Prober and Executor over simulated ports."""

from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from rmqcluster.cluster.core import versions
from rmqcluster.cluster.core.actions import RenewOperation, StoreAction
from rmqcluster.cluster.core.disk import HANG_SECONDS, DiskHealth, DiskState, FileCheck
from rmqcluster.cluster.core.model import BrokerPhase, Disk, DiskReport, Lease, Marker, Stage, StoreView, View
from rmqcluster.cluster.core.operations import Operation
from rmqcluster.cluster.core.records import BrokerFacts, Event, Heartbeat, Identity
from rmqcluster.errors import BrokerUnavailable, DiskUnavailable, IdentityRefused, RmqclusterError, StoreUnavailable
from rmqcluster.supervisor.agent import act
from rmqcluster.supervisor.agent.act import Parts
from rmqcluster.supervisor.agent.agent import Agent
from rmqcluster.supervisor.agent.file_watch import FileWatch
from rmqcluster.supervisor.agent.prober import Prober
from rmqcluster.supervisor.agent.store_worker import StoreWorker
from tests.sim.brokers import SimBroker, SimDisk
from tests.sim.commands import WANTED_STAMP, SimCommands, SimLongActs
from tests.sim.kernel import Crash, Thread
from tests.sim.network import SimNetwork
from tests.sim.tables import KHEPRI
from tests.support.memory_store import MemoryStore

if TYPE_CHECKING:
    from tests.sim.operation_checks import Look
    from tests.sim.world import World


class ProcessClock:
    """Monotonic time of one process; comparing it between processes means nothing."""

    def __init__(self, world: "World") -> None:
        self._kernel, self._offset = world.kernel, float(world.random.randrange(1000, 9000))

    def monotonic(self) -> float:
        return self._kernel.now + self._offset


class SimVolume:
    """Ports `Volume` and `Files`, and the probe of the disk."""

    def __init__(self, process: "SimProcess") -> None:
        self._process, self._disk = process, process.disk
        self._read: Disk | None = None

    def forget_cache(self) -> None:
        self._read = None

    def read(self) -> Disk:
        self._process.step("volume.read")
        disk = self._disk
        if self._read is None:
            high = max(disk.epoch, disk.marker.epoch if disk.marker else 0)
            beside = disk.beside if disk.db is None and disk.marker is None else None
            others = (beside.node,) if beside is not None and beside.is_of_value else ()
            self._read = Disk(
                disk.db is not None, disk.marker, high, disk.generation, others=others, flags=self._flags()
            )
        return self._read

    def _flags(self) -> frozenset[str] | None:
        options = self._process.world.options
        if not options.measures_links or self._disk.db is None:
            return None
        return frozenset({versions.KHEPRI} if options.version == KHEPRI else ())

    def write_marker(self, marker: Marker) -> None:
        self._write("volume.write_marker")
        self._process.world.checker.marks(self._process, marker)
        self._disk.marker, self._read = marker, None
        self._process.step("volume.marker_written")

    def raise_epoch(self, epoch: int) -> None:
        self._write("volume.raise_epoch")
        self._disk.epoch, self._read = max(self._disk.epoch, epoch), None

    def raise_generation(self, generation: int) -> None:
        self._write("volume.raise_generation")
        if self._process.world.plant.counts:
            self._disk.generation, self._read = max(self._disk.generation or 0, generation), None

    def empty(self) -> None:
        self._write("volume.empty")
        self._process.world.checker.destroys(self._process, "volume.empty")
        marker = self._disk.marker
        proven = marker is not None and marker.stage is Stage.MEMBER and self._disk.db is not None
        if self._process.world.plant.volume_checks and proven and marker is not None:
            raise IdentityRefused(f"{self._disk.node} is a member of {marker.cluster_id}: not emptied")
        self._disk.db, self._read = None, None
        self._process.step("volume.emptied")

    def forget_progress(self) -> None:
        self._process.step("volume.forget_progress")
        self._disk.db.shortened = False

    def health(self, is_broker_down: bool) -> DiskHealth:
        hangs = self._process.world.kernel.now - self._disk.stalled_at >= HANG_SECONDS
        return DiskHealth(DiskState.HANGING if hangs else DiskState.OK, "/data")

    def record(self, *, was_starved: bool = False) -> None:
        """All that a simulated broker has is synced."""

    def check(self, *, is_suspect: bool, was_starved: bool = False) -> FileCheck:
        disk = self._disk
        is_seen = disk.db is not None and disk.db.shortened and self._process.world.plant.checks_files
        if not is_seen and not is_suspect:
            return FileCheck()
        return FileCheck("a log is too short" if is_seen else "", disk.has_room, disk.was_rebuilt)

    def _write(self, call: str) -> None:
        self._process.step(call)
        if self._disk.stalled_at <= self._process.world.kernel.now:
            raise DiskUnavailable("the disk has not answered (simulated)")

    def set_aside(self, damage: str = "") -> Path:
        self._write("volume.set_aside")
        self._process.world.checker.acts.sets_aside(self._process)
        disk = self._disk
        disk.epoch = max(disk.epoch, disk.marker.epoch if disk.marker else 0)
        disk.db, self._read = None, None  # the data goes first
        disk.beside = None
        self._process.step("volume.data_set_aside")
        disk.marker, self._read = None, None
        disk.was_rebuilt = disk.was_rebuilt or bool(damage)
        return Path("kept")


class SimStore:
    """Port `Store`: the memory store behind a Redis that may be slow, down, or lose its replies."""

    def __init__(self, process: "SimProcess", inner: MemoryStore) -> None:
        self._process, self._inner, self._world = process, inner, process.world

    def _call(self, name: str, act: Callable[[], Any]) -> Any:
        self._process.step(name)
        redis = self._world.redis
        if redis.slow_seconds:
            self._process.block(self._world.random.uniform(0.0, redis.slow_seconds))
        if self._process.cut_from_redis or self._world.links.fails_redis_call(self._process.node):
            raise StoreUnavailable("Redis did not answer (cut off)")
        if redis.loses_requests and self._world.random.random() < redis.loses_requests:
            raise StoreUnavailable("Redis did not answer (request lost)")
        answer = act()
        lost = redis.loses_replies and self._world.random.random() < redis.loses_replies
        if lost or self._process.deaf_to_redis:
            raise StoreUnavailable("Redis did not answer (reply lost)")
        return answer

    def write_heartbeat(self, beat: Heartbeat) -> StoreView | None:
        def act() -> StoreView | None:
            left = self._world.state.seconds_left(self._world.state.keys.lease) or 0.0
            view = self._inner.write_heartbeat(beat)
            self._world.checker.beats(self._process, left)
            return view

        view: StoreView | None = self._call("store.beat", act)
        self._process.beat_at = self._world.kernel.now
        return view

    def snapshot(self) -> StoreView:
        view: StoreView = self._call("store.snapshot", self._inner.snapshot)
        return view

    def apply(self, action: StoreAction) -> bool:
        self._world.before_apply(self._process, action)

        def act() -> bool:
            before = self._world.checker.before_apply()
            done = self._inner.apply(action)
            self._world.checker.applied(self._process, action, done, before)
            return done

        done: bool = self._call("store.apply", act)
        if isinstance(action, RenewOperation):
            self._process.fence_read_at = self._world.kernel.now
        return done

    def read_lease(self) -> Lease | None:
        lease: Lease | None = self._call("store.read_lease", self._inner.read_lease)
        return lease

    def read_operation(self) -> Operation | None:
        operation: Operation | None = self._call("store.read_operation", self._inner.read_operation)
        self._process.fence_read_at = self._world.kernel.now
        return operation

    def record_event(self, event: Event) -> None:
        self._call("store.record_event", lambda: self._inner.record_event(event))

    def recent_events(self, count: int) -> tuple[Event, ...]:
        return tuple(self._inner.recent_events(count))


class SimApi:
    """Port `BrokerApi`."""

    def __init__(self, process: "SimProcess") -> None:
        self._process, self._world = process, process.world

    def facts(self) -> BrokerFacts:
        self._process.step("api.facts")
        broker = self._process.broker
        if not self._answers(broker):
            raise BrokerUnavailable("the broker did not answer (simulated)")
        return BrokerFacts(broker.view())

    def provisioned(self) -> BrokerFacts:
        self._process.step("api.provisioned")
        broker = self._process.broker
        if not self._answers(broker):
            raise BrokerUnavailable("the broker did not answer (simulated)")
        cluster = broker.disk.db.cluster if broker.disk.db else None
        assert cluster is not None
        return BrokerFacts(broker.view(), cluster.stamp, cluster.uid)

    def peer_view(self, node: str, address: str) -> View:
        self._process.step("api.peer_view")
        found = self._world.broker_named(_at(address) if address else node, self._process.node)
        if found is None or not self._answers(found):
            raise BrokerUnavailable(f"{address} did not answer (simulated)")
        return found.view()

    def peer_disk(self, address: str) -> DiskReport:
        self._process.step("api.peer_disk")
        found = next((p for p in self._world.running() if p.node == _at(address)), None)
        said = found.agent.snapshot if found is not None else None
        if said is None or not self._world.reachable(_at(address), self._process.node):
            raise BrokerUnavailable(f"the supervisor of {address} did not answer (simulated)")
        disk = said.observation.disk
        return DiskReport(disk.cluster_id, disk.generation, disk.marker.generations if disk.marker else ())

    def signs_of_life(self, lost: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
        self._process.step("api.signs_of_life")
        booted = {broker.name for broker in self._world.brokers() if broker.phase is not BrokerPhase.DOWN}
        asked = (n for n in lost if n in booted or any(where.endswith(":15680") for where in lost[n]))
        return tuple(f"{n} answers (simulated)" for n in asked if self._world.lives(n, self._process.node))

    def _answers(self, broker: SimBroker) -> bool:
        if broker.phase is not BrokerPhase.READY or broker.disk.db is None:
            return False
        return broker.serves and self._world.random.random() >= self._world.api_trouble


def _at(address: str) -> str:
    """Who answers there: one node lives on each host."""
    return f"rabbit@{address.partition(':')[0]}"


class SimJournal:
    """Stands in for `Journal`; a line without words is a broken promise, and so is a bug."""

    def __init__(self, process: "SimProcess") -> None:
        self._process = process
        self.bugs: Counter[str] = Counter()

    def bug(self, where: str, error: Exception) -> str:
        raise error

    def say(self, text: str, *, kind: str = "note", rule: int = 0, epoch: int = 0) -> None:
        self._process.world.checker.says(self._process, text)
        self._process.world.kernel.log(self._process.instance, f"{kind} [{rule}] {text}")


class SimProcess:
    """From start to exit or crash; a restart is another one on the same disk."""

    def __init__(self, world: "World", node: str, disk: SimDisk, instance: str) -> None:
        self.world, self.node, self.disk, self.instance = world, node, disk, instance
        self.host = f"a second host of {node}" if disk in world.second_disks else world.hosts.get(node, "any host")
        self.dead, self.started_at, self.ended_at = False, world.kernel.now, float("-inf")
        self.exit_code: int | None = None
        self.cut_from_redis = self.deaf_to_redis = False
        self.paused_until = 0.0
        self.paused_last = -1e9  # when the last pause ended
        self.calls = 0
        self.beat_at = -1e9  # when Redis last confirmed a heartbeat
        self.fence_read_at = -1e9  # when it last read the operation record
        self.inspection: Look | None = None
        self._planned: dict[int, Callable[[], None]] = {}
        self._next_planned = -1
        self.clock = ProcessClock(world)
        self.volume = SimVolume(self)
        self.broker = SimBroker(self)
        self.agent = self._assemble()
        self.loop = Thread(world.kernel, self._turn, self.may_run)
        self._storing = Thread(world.kernel, self._store_step, self.may_run)
        self._probing = Thread(world.kernel, self._probe_step, self.may_run)
        disk.last_instance = instance
        self._connect()
        self.network = SimNetwork(self) if world.options.measures_links else None

    def _assemble(self) -> Agent:
        world, policy = self.world, self.world.policy
        predecessor = self.disk.last_instance if world.options.locks else None
        identity = Identity(
            self.node,
            self.instance,
            self.host,
            f"{self.node.partition('@')[2]}:15672",
            f"{self.node.partition('@')[2]}:15680",
            predecessor,
            wanted_stamp=WANTED_STAMP,
        )
        store = SimStore(self, world.plant.store(world.state, self.node, self.instance, policy))
        self.worker = StoreWorker(store, policy, self.clock, self.instance)
        api = SimApi(self)
        self.prober = Prober(api, policy, self.clock)
        parts = Parts(
            store,
            self.worker,
            self.prober,
            self.volume,
            self.broker,
            SimCommands(self),
            SimLongActs(self),
            SimJournal(self),  # type: ignore[arg-type]
            self.clock,
        )
        world.no_effect.attach(self, parts, api)
        with patch.object(act, "OperationRunner", world.plant.runner):
            agent = Agent(identity, policy, parts)
        agent.member_rules, agent.monitor_rules = world.plant.member_rules, world.plant.monitor_rules
        agent.disk_health = self.volume.health
        agent.file_watch = FileWatch(self.volume, parts.journal)
        agent.file_watch.wake = agent.file_watch.step
        return agent

    def _connect(self) -> None:
        self.worker.wake, self.prober.wake = self._storing.wake, self._probing.wake
        self.worker.on_reading = self.prober.on_answer = self.loop.wake
        self.agent.on_snapshot = lambda snapshot: self.world.checker.decided(self, snapshot)
        for thread in (self.loop, self._storing, self._probing):
            thread.wake()

    def may_run(self) -> float | None:
        """Seconds until this process may go on; None when it is no more."""
        return None if self.dead else max(0.0, self.paused_until - self.world.kernel.now)

    # ---- faults ----
    def step(self, call: str) -> None:
        """Every port call passes here: the place where a process may be killed or stopped."""
        if self.dead:
            raise Crash
        self.calls += 1
        if self.calls == self._next_planned:
            act = self._planned.pop(self.calls)
            self._next_planned = min(self._planned, default=-1)
            self.world.kernel.log(self.instance, f"fault at call {self.calls} {call}")
            act()

    def plan(self, call: int, act: Callable[[], None]) -> None:
        """Do `act` at that port call, counted from the start of this process."""
        self._planned[call] = act
        self._next_planned = min(self._planned)

    def stop_for(self, seconds: float, broker_too: bool) -> None:
        """SIGSTOP, from outside."""
        self.paused_until = max(self.paused_until, self.world.kernel.now + seconds)
        self.paused_last = self.paused_until
        if broker_too:
            self.broker.pause(self.paused_until)

    def go_on(self) -> None:
        """SIGCONT."""
        self.paused_until = self.broker.paused_until = 0.0
        self.broker.wake()
        self.paused_last = min(self.paused_last, self.world.kernel.now)
        for thread in (self.loop, self._storing, self._probing):
            thread.wake()

    def stop_here(self, seconds: float, broker_too: bool) -> None:
        """SIGSTOP in the middle of this call."""
        self.stop_for(seconds, broker_too)
        self.block(seconds)

    def block(self, seconds: float) -> None:
        """This thread waits; the process is not stopped by it."""
        self.world.kernel.nap(seconds)
        if self.dead:
            raise Crash

    def kill(self) -> None:
        """SIGKILL; the broker does not outlive its supervisor."""
        if not self.dead:
            self.dead, self.ended_at = True, self.world.kernel.now
            self.world.kernel.log(self.instance, "killed")
            self.broker.die_with_container()

    def kill_here(self) -> None:
        self.kill()
        raise Crash

    # ---- threads ----
    def _turn(self) -> float:
        try:
            leaving = self.agent.tick()
        except DiskUnavailable as error:
            self.agent.continue_without_decision(str(error), self.broker.phase is not BrokerPhase.DOWN)
            return 1.0
        except RmqclusterError as error:
            self._end(int(error.exit_code), str(error))
            return float("inf")
        if leaving is not None:
            self.agent.event("exit", leaving.reason)
            self.worker.step()
            self._end(int(leaving.code), leaving.reason)
            return float("inf")
        snapshot = self.agent.snapshot
        settled = snapshot is not None and snapshot.registered and snapshot.decision.is_settled
        return 4.0 if settled else 1.0

    def _end(self, code: int, reason: str) -> None:
        self.exit_code = code
        self.world.kernel.log(self.instance, f"exit {code}: {reason}")
        self.dead, self.ended_at = True, self.world.kernel.now
        self.broker.die_with_container()
        self.world.ended(self)

    def _store_step(self) -> float:
        return max(self.worker.step(), self.world.random.uniform(0.6, 1.2))

    def _probe_step(self) -> float:
        self.prober.step()
        return max(self.prober.step_peers(), self.world.random.uniform(0.6, 1.2))
