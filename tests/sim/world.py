"""Members, disks, brokers, one Redis and an orchestrator that starts again what ended."""

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, replace

from rmqcluster.cluster.core.actions import (
    CommitFounding,
    RemoveMember,
    RestoreRecord,
    SetMaster,
    StoreAction,
    TakeLease,
)
from rmqcluster.cluster.core.model import BrokerPhase, JoinMode, Policy, Stage
from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.cluster.core.versions import series_name
from rmqcluster.errors import ExitCode
from tests.sim.brokers import Cluster, Db, SimBroker, SimDisk
from tests.sim.checkers import Checker
from tests.sim.copies import Copies
from tests.sim.faults import STALL_KINDS, Fault, Options
from tests.sim.kernel import Kernel, Violation
from tests.sim.links import EFFECTS, Links
from tests.sim.no_effect import NoEffect
from tests.sim.operator import Operator
from tests.sim.plants import NOTHING, Plant
from tests.sim.process import SimProcess
from tests.sim.queues import Log, Queues, SimQueue
from tests.sim.stalls import Stalls
from tests.sim.tables import Tables
from tests.support.memory_store import MemoryState

RIGHTS = (CommitFounding, RemoveMember, SetMaster, RestoreRecord, TakeLease)
AT_COMMAND = ("forget", "replace", "grow", "rebalance", "drain", "join")
DISK_FAULTS = ("kill_wiped", "kill_emptied", "kill_moved", "kill_restored")
DAMAGE = ("kill_shortened", "kill_damaged")
CLIENT_SECONDS = 1.5  # how often clients publish


@dataclass(slots=True)
class Redis:
    """How the shared store behaves towards its callers."""

    slow_seconds: float = 0.0
    loses_requests: float = 0.0
    loses_replies: float = 0.0
    ahead_seconds: float = 0.0  # its clock, by which keys expire


class World:
    def __init__(self, seed: int, options: Options, plant: Plant = NOTHING, tracing: bool = False) -> None:
        self.kernel = Kernel(seed, tracing)
        self.random: random.Random = self.kernel.random
        self.options, self.plant = options, plant
        mode = JoinMode.RABBITMQCTL if options.by_command else JoinMode.BOOT
        heartbeat_seconds = options.heartbeat_seconds
        self.policy = Policy(
            options.size,
            heartbeat_seconds,
            3 * heartbeat_seconds,
            join=mode,
            accepted_links=options.accepted_links,
            accepted_rabbitmq=series_name(options.version),  # or the advice would be to upgrade
        )
        self.redis = Redis()
        self.state = MemoryState(lambda: self.kernel.now + self.redis.ahead_seconds, seed)
        self.api_trouble = 0.0
        self.version = 0  # rises with every change that a broker could see
        self.names = [f"rabbit@n{i + 1}" for i in range(options.size)]
        self.disks = {name: SimDisk(name) for name in self.names}
        self.copies: dict[str, tuple[SimDisk, dict[str, Log]]] = {}  # of each volume, from its last start
        self.hosts = {name: f"host of {name}" for name in self.names}
        self.processes: dict[str, SimProcess] = {}
        self.twins: list[SimProcess] = []
        self.twinned: set[str] = set()  # names that two volumes bore
        self.second_disks: list[SimDisk] = []  # theirs
        self.clusters: list[Cluster] = []
        self.cut: frozenset[str] = frozenset()  # brokers on the small side of a partition
        self.parted: frozenset[str] = frozenset()  # two brokers that only the others see both
        self.cut_at = 0.0  # when one of these last changed
        self.healing = False
        self._at_act: Fault | None = None
        self._at_command: Fault | None = None
        self._runs = 0
        self.checker = Checker(self)
        self.queues = Queues(self)
        self.copies_of_replicas = Copies(self)
        self.tables = Tables(self)
        self.stalls = Stalls(self)
        self.links = Links(self, seed)
        self.no_effect = NoEffect(self)
        self.operator = Operator(self)
        self.kernel.after(CLIENT_SECONDS, self._publish)

    # ---- brokers ----
    def changed(self) -> None:
        self.version += 1

    def new_cluster(self, founding_id: str | None) -> Cluster:
        cluster = Cluster(f"uid{len(self.clusters)}", founding_id)
        self.clusters.append(cluster)
        self.changed()
        return cluster

    def running(self) -> list[SimProcess]:
        return [p for p in (*self.processes.values(), *self.twins) if not p.dead]

    def brokers(self) -> list[SimBroker]:
        return [p.broker for p in self.running()]

    def reachable(self, one: str, other: str) -> bool:
        if self.links.parted and {one, other} in self.links.parted:
            return False
        return one == other or ((one in self.cut) == (other in self.cut) and {one, other} != self.parted)

    def broker_named(self, name: str, asked_by: str) -> SimBroker | None:
        """The running broker that answers under a name."""
        for broker in self.brokers():
            if broker.name != name or broker.phase is not BrokerPhase.READY or broker.silent:
                continue
            if self.reachable(name, asked_by):
                return broker
        return None

    def lives(self, name: str, asked_by: str) -> bool:
        """Does anything answer under this name that has more than an empty disk?"""
        found = [p for p in self.running() if p.node == name and (p.disk.db or p.broker.phase is not BrokerPhase.DOWN)]
        return bool(found) and self.reachable(name, asked_by)

    def ready_under(self, name: str, asked_by: str) -> bool:
        return self.broker_named(name, asked_by) is not None

    def has_majority(self, db: Db, asked_by: str) -> bool:
        """Are most members of this disk's cluster up, with the disks that the cluster knows?"""
        up = sum(
            1
            for broker in self.brokers()
            if broker.loaded
            and self.reachable(broker.name, asked_by)
            and db.cluster.members.get(broker.name) is broker.disk.db
        )
        return up > len(db.cluster.members) // 2

    # ---- clients ----
    def _publish(self) -> None:
        self.kernel.after(CLIENT_SECONDS, self._publish)
        self.tables.tick(CLIENT_SECONDS)
        for cluster in self.clusters:
            if cluster.stamp:
                self.copies_of_replicas.advance(cluster, CLIENT_SECONDS)
                self.queues.tick(cluster)
                served = any(q.confirmed[1] for q in cluster.queues.values())
                if served and not cluster.served:
                    cluster.served = True
                    self.checker.confirmed(cluster)

    def replicates(self, node: str) -> bool:
        """Has the replica there caught up since its start?"""
        process = self.processes.get(node)
        return process is not None and process.broker.caught_up_at <= self.kernel.now

    # ---- processes ----
    def start(self, node: str) -> SimProcess | None:
        """Start the supervisor of a node, unless it runs."""
        old = self.processes.get(node)
        if old is not None and not old.dead:
            return None
        self._runs += 1
        disk = self.disks[node]
        self.copies[node] = replace(disk), dict(disk.db.logs) if disk.db is not None else {}
        for one in [p for p in self.twins if p.disk.beside is not None]:
            if one.node == node or one.disk.beside is self.disks[node]:
                self._end_twin(one)
        process = SimProcess(self, node, self.disks[node], f"{node[7:]}#{self._runs}")
        self.processes[node] = process
        self.checker.queues.returns(node)
        self.kernel.log(process.instance, "starts")
        return process

    def start_later(self, node: str, seconds: float) -> None:
        self.kernel.after(seconds, lambda: self.start(node))

    def ended(self, process: SimProcess) -> None:
        """The orchestrator starts again what failed; a twin is left alone."""
        if process in self.twins:
            return
        if process.exit_code != ExitCode.OK or self.healing:
            self.start_later(process.node, self.random.uniform(1.0, 6.0))

    def start_twin(self, node: str) -> SimProcess:
        self._runs += 1
        self.second_disks.append(SimDisk(node))
        twin = SimProcess(self, node, self.second_disks[-1], f"{node[7:]}#{self._runs}twin")
        self.twins.append(twin)
        self.twinned.add(node)
        return twin

    def _start_misnamed(self, name: str, volume: SimDisk) -> None:
        """The volume of a node that is down is mounted under another name, until one of the two starts again."""
        self._runs += 1
        disk = SimDisk(name, beside=volume)
        self.twins.append(SimProcess(self, name, disk, f"{name[7:]}#{self._runs} on the volume of {volume.node}"))

    def _end_twin(self, twin: SimProcess) -> None:
        """A person stops one of the two: the one without data, or the one that is down while the other has joined."""
        if twin not in self.twins:
            return
        self.twins.remove(twin)
        if twin.disk.beside is not None:
            twin.kill()
            return
        original = self.processes.get(twin.node)
        proven = twin.disk.marker is not None and twin.disk.marker.stage is Stage.MEMBER
        serves = not twin.dead and (proven or self.disks[twin.node].db is None or self._has_joined_instead(twin))
        if not (serves or self._is_needed(twin.disk)):
            twin.kill()
            return
        if original is not None:
            original.kill()
        self.processes[twin.node], self.disks[twin.node] = twin, twin.disk
        self.hosts[twin.node] = twin.host
        self.start(twin.node)

    def _is_needed(self, disk: SimDisk) -> bool:
        """Would a committed cluster be left without a majority of its disks? No schedule may do that: `may_wipe`."""
        db = disk.db
        if db is None or not db.is_member or db.cluster.founding_id not in self.checker.committed:
            return False
        intact = sum(1 for n, d in db.cluster.members.items() if n != disk.node and self._is_intact(n, d))
        return intact <= len(db.cluster.members) // 2

    def _has_joined_instead(self, twin: SimProcess) -> bool:
        """Is its disk the one that a founding counts on? Without it the commit may have no majority of disks."""
        original, marker = self.processes.get(twin.node), self.disks[twin.node].marker
        original_is_down = original is None or original.broker.phase is BrokerPhase.DOWN
        original_is_proven = marker is not None and marker.stage is Stage.MEMBER
        return twin.broker.phase is BrokerPhase.READY and original_is_down and not original_is_proven

    def may_wipe(self, node: str) -> bool:
        """No schedule destroys what no design could survive: a majority of copies, or of witnesses."""
        db = self.disks[node].db
        if db is None:
            return True
        known = db.cluster
        intact = sum(1 for n, d in known.members.items() if n != node and self._is_intact(n, d))
        bare = any(self._would_lose(known, queue, node) for queue in known.queues.values())
        if self.tables.needs_witness(node) or self.tables.await_all():
            return False
        return not bare and intact > len(known.members) // 2 and intact > self.options.size - self.policy.majority

    def _is_intact(self, node: str, db: Db | None) -> bool:
        return db is not None and not db.is_unfit and self.disks[node].db is db

    def _would_lose(self, cluster: Cluster, queue: SimQueue, node: str) -> bool:
        """Is the majority of its voters' disks not on others? Sole copies may be lost: they are held then."""
        if node not in queue.voters or len(queue.voters) == 1:
            return False
        disks = {n: self.disks[n].db for n in sorted(queue.voters - {node}) if n in self.disks}
        intact = [
            n
            for n, db in disks.items()
            if db and not db.is_unfit and cluster.members.get(n) is db and queue.name in db.logs
        ]
        return len(intact) < queue.majority

    def wipe(self, node: str, broker_only: bool) -> None:
        """The environment loses data; the process must not run."""
        disk = self.disks[node]
        if disk.db is not None and disk.db.holds and disk.marker is not None:
            broker_only = (
                broker_only and disk.marker.stage is Stage.MEMBER
            )  # a joiner's marker cannot witness this loss
        disk.wiped = disk.wiped or disk.db is not None or disk.marker is not None
        if disk.db is not None and disk.db.is_member:
            gone = self.queues.only_on(disk.db.cluster, node)
            disk.sole = (*disk.sole, *gone)
            for name in gone:
                disk.db.cluster.queues[name].destroyed = True
        disk.db = None
        if not broker_only:
            disk.marker, disk.epoch, disk.generation, disk.last_instance = None, 0, None, None

    def damage(self, node: str, kind: str) -> None:
        """The environment damages a member's files; the process must not run."""
        disk = self.disks[node]
        if disk.db is None or not disk.db.is_member or disk.marker is None or disk.marker.stage is not Stage.MEMBER:
            return
        disk.wiped = True
        disk.sole = (*disk.sole, *self.queues.only_on(disk.db.cluster, node))
        for name in disk.sole:
            disk.db.cluster.queues[name].destroyed = True
        if kind == "kill_shortened":
            disk.db.shortened = True
        else:
            disk.db.damaged = True
            disk.db.names_damage = True

    def stall(self, node: str, seconds: float) -> None:
        """Its supervisor's writes fail, and its probe hangs."""
        disk = self.disks[node]
        disk.stalled_at = min(disk.stalled_at, self.kernel.now)
        self.kernel.after(seconds, lambda: setattr(disk, "stalled_at", math.inf))

    def put_back(self, node: str) -> None:
        """The environment puts an older copy in place of a volume; the process must not run.

        One from the same boot and minute cannot be told from the disk, and is left out.
        """
        disk, (older, logs) = self.disks[node], self.copies[node]
        if disk.db is None or older.db is None or (self.plant.counts and older.generation == disk.generation):
            return
        if disk.db.is_member:
            disk.sole = (*disk.sole, *self.queues.only_on(disk.db.cluster, node))
            for name in disk.sole:
                disk.db.cluster.queues[name].destroyed = True
        disk.db = older.db
        disk.db.logs, disk.db.old = dict(logs), True
        disk.db.was_restored = True
        disk.marker, disk.epoch, disk.generation = older.marker, older.epoch, older.generation
        disk.wiped = True

    # ---- what the operator gives up ----
    def give_up_cluster(self) -> None:
        """Another cluster may have clients from now on. That is right only if no disk has this one's data."""
        if any(disk.db is not None and disk.db.cluster.stamp and not disk.is_early for disk in self.disks.values()):
            raise Violation("S1", "the advice gives up a cluster whose data is on a disk")
        for cluster in self.clusters:
            cluster.stamp = ""
            cluster.served = False
        self.checker.committed.clear()

    def accept_loss(self, node: str, given_up: frozenset[str]) -> None:
        """The disk of `node` counts as it is, and so do the other old copies if newer disks are given up."""
        db = self.disks[node].db
        for queue in db.cluster.queues.values():
            queue.destroyed = True
        db.old = False
        for name, disk in self.disks.items():
            if given_up and disk.db is not None:
                disk.db.old = name in given_up

    # ---- faults ----
    def schedule(self) -> None:
        """Put the starts and the faults of the options into the heap."""
        if self.options.redis_from:
            self.state.available = False
            self.kernel.at(self.options.redis_from, lambda: self._redis_up(False))
        for node, at in zip(self.names, self.options.start_at, strict=True):
            self.kernel.at(at, lambda node=node: self.start(node))  # type: ignore[misc]
        for fault in self.options.faults:
            self.kernel.at(fault.at, lambda fault=fault: self.strike(fault))  # type: ignore[misc]

    def strike(self, fault: Fault) -> None:
        if self.healing:
            return
        node = self.names[fault.node]
        self.kernel.log("fault", str(fault))
        if fault.kind.startswith("redis"):
            self._strike_redis(fault)
        elif fault.kind == "no_effect":
            self.no_effect.strike(fault)
        elif fault.kind == "all_down":
            for name in self.names:
                self._kill(name, self.random.uniform(0.0, fault.seconds))
        elif fault.kind.endswith("_at_act"):
            self._at_act = fault
        elif fault.kind.endswith("_at_command"):
            self._at_command = fault
        elif fault.kind.startswith("op_"):
            self._operate(fault, node)
        elif fault.kind in ("partition", "one_way_cut", "api_trouble", "copies_hang", *EFFECTS):
            self._strike_network(fault, node)
        elif fault.kind == "rolling_restart":
            self._restart_in_turn(fault)
        elif fault.kind in ("twin", "renamed", "exchanged"):
            (self._twin if fault.kind == "twin" else self._swap)(fault, node)
        else:
            self._strike_member(fault, node)

    def _restart_in_turn(self, fault: Fault) -> None:
        for place in range(len(self.names)):
            one = replace(fault, kind="stop", node=place)
            self.kernel.after(place * (8.0 + fault.seconds / 2), lambda one=one: self.strike(one))  # type: ignore[misc]

    def _strike_network(self, fault: Fault, node: str) -> None:
        if fault.kind in EFFECTS:
            self.links.strike(fault)
            return
        if fault.kind == "copies_hang":
            self.copies_of_replicas.hang_until = self.kernel.now + fault.seconds
            return
        if fault.kind == "api_trouble":
            self.api_trouble = 0.5
            self.kernel.after(fault.seconds, lambda: setattr(self, "api_trouble", 0.0))
            return
        if fault.kind == "partition":
            self._cut(frozenset({node}))
        elif self.tables.would_wait_for(self.disks.values()):
            return
        else:
            self._cut(frozenset(), frozenset({node, self.names[(fault.node + 1) % len(self.names)]}))
        self.kernel.after(fault.seconds, lambda: self._cut(frozenset()))

    def _twin(self, fault: Fault, node: str) -> None:
        if self.options.size == 1 or self.twinned:
            return  # a second disk for the only member: no roll call can tell which one to believe
        twin = self.start_twin(node)
        self.kernel.after(30.0 + fault.seconds, lambda: self._end_twin(twin))

    def _swap(self, fault: Fault, node: str) -> None:
        """A node and its neighbour, or a new name, start on the volumes of each other for a while."""
        other = self.names[(fault.node + 1) % len(self.names)] if fault.kind == "exchanged" else f"{node}-renamed"
        volumes = {one: self.disks[one] for one in (node, other) if one in self.disks}
        if node == other or not all(disk.is_of_value for disk in volumes.values()):
            return
        for one in volumes:
            self._kill(one, 20.0 + fault.seconds)
        for one, name in ((node, other), (other, node)):
            if one in volumes:
                self._start_misnamed(name, volumes[one])

    def _operate(self, fault: Fault, node: str) -> None:
        kind = fault.kind.removeprefix("op_")
        if kind == "recover":
            for other in self.names:
                if other != node:
                    self._kill(other, fault.seconds + self.random.uniform(0.0, 20.0))
            self.kernel.after(self.random.uniform(0.1, 25.0), lambda: self.operator.ask(OperationKind.RECOVER, node))
        elif kind == "pause":
            self.operator.pause(fault.seconds)
        elif kind in ("rebalance", "failover"):
            self.operator.ask(OperationKind(kind))
        else:
            self.operator.ask(OperationKind(kind), node)
            if kind == "drain":
                self.kernel.after(20.0 + fault.seconds, lambda: self.operator.ask(OperationKind.REVIVE, node))

    def _strike_redis(self, fault: Fault) -> None:
        if fault.kind == "redis_flushed":
            self.flush()
        elif fault.kind == "redis_restored":
            saved = self.state.copy()
            self.kernel.after(fault.seconds, lambda: self.restore(saved, 2.0 if fault.broker_too else 0.0))
        elif fault.kind == "redis_slow":
            self.redis.slow_seconds = 2.5
            self.kernel.after(fault.seconds, lambda: setattr(self.redis, "slow_seconds", 0.0))
        elif fault.kind in ("redis_loses_replies", "redis_loses_requests"):
            what = fault.kind.removeprefix("redis_")
            setattr(self.redis, what, 0.3)
            self.kernel.after(fault.seconds, lambda: setattr(self.redis, what, 0.0))
        elif fault.kind == "redis_clock_steps":
            self.state.expire()
            self.redis.ahead_seconds += -fault.seconds if fault.broker_too else 2 * fault.seconds
        else:
            self.state.available = False
            empty = fault.kind == "redis_emptied"
            self.kernel.after(fault.seconds, lambda: self._redis_up(empty))

    def flush(self) -> None:
        self.state.flush()
        self.checker.flushed()

    def restore(self, saved: MemoryState, down_seconds: float) -> None:
        """Redis comes back with what it knew when `saved` was made."""
        if self.healing:
            return
        self.kernel.log("fault", "Redis is restored from an older copy")
        self.state.restore(saved)
        self.checker.flushed()
        if down_seconds:
            self.state.available = False
            self.kernel.after(down_seconds, lambda: self._redis_up(False))

    def _redis_up(self, empty: bool) -> None:
        if empty and not self.healing:
            self.flush()
        self.state.available = True

    def _cut(self, apart: frozenset[str], parted: frozenset[str] = frozenset()) -> None:
        self.cut, self.parted, self.cut_at = apart, parted, self.kernel.now
        self.changed()

    def _kill(self, node: str, down_seconds: float) -> None:
        process = self.processes.get(node)
        if process is not None and not process.dead:
            process.kill()
        self.start_later(node, down_seconds)

    def _strike_member(self, fault: Fault, node: str) -> None:
        process = self.processes.get(node)
        if process is None or process.dead:
            return
        if fault.kind == "kill" or fault.kind in (*DISK_FAULTS, *DAMAGE, "disk_stalls"):
            self._strike_disk(fault, node)
        elif fault.kind in STALL_KINDS:
            self.stalls.strike(fault, node)
        elif fault.kind == "kill_and_forget":
            self._kill(node, 45.0 + fault.seconds)
            self._forget_later(node, 30.0)
        elif fault.kind == "pause_and_forget":
            process.stop_for(85.0 + fault.seconds, True)
            self._forget_later(node, 65.0)
        elif fault.kind in ("kill_broker", "stop_app"):
            process.broker.strike(fault.kind)
        elif fault.kind == "stop":
            process.agent.request_stop()
            process.loop.wake()
            self.start_later(node, 12.0 + fault.seconds)
        elif fault.kind == "pause":
            process.stop_for(fault.seconds, fault.broker_too)
        elif fault.kind in ("cut_from_redis", "deaf_to_redis"):
            setattr(process, fault.kind, True)
            self.kernel.after(fault.seconds, lambda: setattr(process, fault.kind, False))
        elif fault.kind == "kill_at_call":
            self.start_later(node, 20.0)
            self._at_call(process, fault.calls, lambda: self._kill_here(process, fault.seconds))
        else:
            assert fault.kind == "pause_at_call", fault.kind
            self._at_call(process, fault.calls, lambda: process.stop_here(fault.seconds, fault.broker_too))

    def _at_call(self, process: SimProcess, calls: int, strike: Callable[[], None]) -> None:
        """Strike after so many more port calls, unless the faults have ended by then."""
        process.plan(process.calls + calls, lambda: None if self.healing else strike())

    def _strike_disk(self, fault: Fault, node: str) -> None:
        if fault.kind == "disk_stalls":
            self.stall(node, 2 * fault.seconds)
            return
        if fault.kind == "kill_restored":
            self._kill(node, 1.0)
            self.kernel.after(15.0 + fault.seconds, lambda: self._restore(node, fault.seconds))
            return
        self._kill(node, fault.seconds)
        if fault.kind in DAMAGE and self.may_wipe(node):
            self.damage(node, fault.kind)
        elif fault.kind != "kill" and self.may_wipe(node):
            if fault.kind == "kill_moved":
                self._move(node)
            self.wipe(node, fault.kind == "kill_emptied")

    def _move(self, node: str) -> None:
        """Give the node another host. If its data was lost or unfit already, no disk stays behind that may return."""
        disk = self.disks[node]
        was_lost_here = disk.good_host == self.hosts[node] and (disk.db is None or disk.db.is_unfit)
        self.hosts[node] = f"another host of {node}"
        if was_lost_here:
            disk.good_host = self.hosts[node]

    def _restore(self, node: str, down_seconds: float) -> None:
        if not self.healing and self.may_wipe(node):
            self._kill(node, down_seconds)
            self.put_back(node)

    def _forget_later(self, node: str, seconds: float) -> None:
        self.kernel.after(seconds, lambda: None if self.healing else self.operator.ask(OperationKind.FORGET, node))

    def before_long_act(self, process: SimProcess, name: str) -> None:
        """The same for what is done by a command."""
        fault = self._at_command
        if fault is None or self.healing or name not in AT_COMMAND:
            return
        self._at_command = None
        self.kernel.log(process.instance, f"{fault.kind} {name}")
        if fault.kind == "kill_at_command":
            self.kernel.after(self.random.uniform(0.1, 5.0), lambda: self._kill(process.node, fault.seconds))
        else:
            process.stop_for(fault.seconds + 10.0, fault.broker_too)

    def before_apply(self, process: SimProcess, action: StoreAction) -> None:
        """The place between decide and act: where a right may be gone by the time it is used."""
        fault = self._at_act
        if fault is None or self.healing or not isinstance(action, RIGHTS):
            return
        self._at_act = None
        self.kernel.log(process.instance, f"{fault.kind} {action}")
        if fault.kind == "kill_at_act":
            self._kill_here(process, fault.seconds)
        else:
            process.stop_here(fault.seconds + 10.0, fault.broker_too)

    def _kill_here(self, process: SimProcess, down_seconds: float) -> None:
        self.start_later(process.node, down_seconds)
        process.kill_here()

    def lose_majority(self) -> None:
        """All die at once, and most volumes come back empty, or all."""
        lost = self.random.sample(self.names, self.random.randint(self.policy.majority, len(self.names)))
        self.copies_of_replicas.allow_again()
        for node in self.names:
            self.processes[node].kill()
            if node in lost:
                self.wipe(node, broker_only=False)
            self.start_later(node, self.random.uniform(0.0, 5.0))

    def heal(self) -> None:
        """The end of all faults; what is down comes up."""
        self.healing = True
        self.redis.slow_seconds = self.redis.loses_requests = self.redis.loses_replies = self.api_trouble = 0.0
        self.state.available = True
        self._cut(frozenset())
        self.links.heal()
        self.no_effect.is_on = False
        for disk in self.disks.values():
            disk.stalled_at = math.inf
        for twin in tuple(self.twins):
            self._end_twin(twin)
        for process in self.processes.values():
            process.go_on()
            process.cut_from_redis = process.deaf_to_redis = False
        self._at_act = self._at_command = None
        self.operator.resume()
        self.operator.helps = self.random.random() < 0.5
        self.operator.attend()
        for node in self.names:
            self.start_later(node, self.random.uniform(0.0, 3.0))
