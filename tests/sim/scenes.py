"""The small scenes: a cluster of three, a state of each disk, an operation under way, and a state of Redis.

Nothing is drawn. All of a scene's faults strike at one instant and end, and `run.converge` judges what follows.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import combinations_with_replacement, product
from zlib import crc32

from rmqcluster.cluster.core.model import Policy, Stage
from rmqcluster.cluster.core.operations import OperationKind
from tests.sim import judge
from tests.sim.brokers import SimDisk
from tests.sim.disks_rig import snapshot
from tests.sim.faults import Options
from tests.sim.kernel import Violation
from tests.sim.operations_rig import COLD_START_SECONDS, lose_disk, run, run_until
from tests.sim.plants import NOTHING, Plant
from tests.sim.run import Result, converge
from tests.sim.tables import KHEPRI
from tests.sim.world import World
from tests.support.memory_store import MemoryStore

N1, N2, N3 = "rabbit@n1", "rabbit@n2", "rabbit@n3"
UNTOUCHED = "running"  # in each other state, the member is killed first
DISKS = (
    "kept",
    "blank",
    "emptied",  # only the broker's directory
    "moved",  # blank, and on another host
    "old",  # an older copy
    "early",  # a copy from its founding or join
    "early-emptied",  # such a copy without the broker's directory
    "shortened",  # a log has lost its end
    "damaged",  # no boot can read it
)
EARLY = frozenset({"early", "early-emptied"})
REDIS = ("kept", "emptied", "old")
GENERATION_SECONDS = 70.0  # after which a copy of a volume can be told from it
NOTICE_SECONDS = 25.0
COPY_SECONDS = 0.25  # shorter than any boot


@dataclass(frozen=True, slots=True)
class Scene:
    disks: tuple[str, ...]
    operation: str
    redis: str

    def __str__(self) -> str:
        return f"{','.join(self.disks)}/{self.operation}/{self.redis}"

    @classmethod
    def named(cls, name: str) -> "Scene":
        disks, operation, redis = name.split("/")
        return cls(tuple(disks.split(",")), operation, redis)

    @property
    def seed(self) -> int:
        return crc32(str(self).encode())

    @property
    def options(self) -> Options:
        """Half of the scenes have Mnesia, and an eighth the shipped heartbeat."""
        return Options(
            start_at=(0.0, 0.0, 1e9 if self.operation == OperationKind.JOIN else 0.0),
            heartbeat_seconds=Policy().heartbeat_seconds if self.seed // 2 % 8 == 0 else 5.0,
            version=KHEPRI if self.seed % 2 else "3.10.8",
            commands_fail=False,
        )


def _ask(world: World, kind: OperationKind, subject: str = "") -> None:
    """Repeats the command until its guard lets it pass."""
    deadline = world.kernel.now + 120.0
    while not world.operator.ask(kind, subject):
        assert world.kernel.now < deadline, f"the scene cannot be set: {kind} is refused"
        run(world, 2.0)


def _forget(world: World) -> None:
    world.processes[N3].kill()
    run(world, NOTICE_SECONDS)
    _ask(world, OperationKind.FORGET, N3)


def _rejoin(world: World) -> None:
    _forget(world)
    run_until(world, lambda: world.state.operation is None)
    world.start(N3)
    _ask(world, OperationKind.REJOIN, N3)


def _grow(world: World) -> None:
    queue = judge.serving_cluster(world).queues["q0"]
    queue.voters.remove(max(queue.voters - {queue.leader}))


def _stop(world: World) -> None:
    world.processes[N3].agent.request_stop()
    world.processes[N3].loop.wake()


def _revive(world: World) -> None:
    _ask(world, OperationKind.DRAIN, N3)
    run_until(world, lambda: world.state.operation is None)
    _ask(world, OperationKind.REVIVE, N3)


def _recover(world: World) -> None:
    """The two others are really lost, and the survivor has just prepared to boot alone."""
    for node in (N1, N2):
        lose_disk(world, node)
    run(world, NOTICE_SECONDS)
    _ask(world, OperationKind.RECOVER, N3)
    run_until(world, lambda: len(judge.serving_cluster(world).members) == 1)


# What brings each kind of operation about. Its subject, if it has one, is the third member.
BEGINNINGS: dict[str, Callable[[World], object]] = {
    OperationKind.JOIN: lambda world: world.start(N3),
    OperationKind.REPLACE: lambda world: lose_disk(world, N3),
    OperationKind.REJOIN: _rejoin,
    OperationKind.FORGET: _forget,
    OperationKind.GROW: _grow,
    OperationKind.REBALANCE: lambda world: _ask(world, OperationKind.REBALANCE),
    OperationKind.STOP: _stop,
    OperationKind.DRAIN: lambda world: _ask(world, OperationKind.DRAIN, N3),
    OperationKind.REVIVE: _revive,
    OperationKind.FAILOVER: lambda world: _ask(world, OperationKind.FAILOVER),
    OperationKind.RECOVER: _recover,
}


def all_scenes() -> Iterator[Scene]:
    """Without an operation, each combination of disks. With one, each state of each single disk."""
    for disks, redis in product(combinations_with_replacement((UNTOUCHED, *DISKS), 3), REDIS):
        sound_count = disks.count(UNTOUCHED) + disks.count("kept")
        is_just_blank = "moved" in disks and sound_count < 2
        if not is_just_blank:
            yield Scene(disks, "none", redis)
    for operation, place, disk, redis in product(BEGINNINGS, range(3), DISKS, REDIS):
        yield Scene(tuple(disk if other == place else UNTOUCHED for other in range(3)), str(operation), redis)


def run_scene(scene: Scene, plant: Plant = NOTHING, tracing: bool = False) -> Result:
    world = World(scene.seed, scene.options, plant, tracing)
    failure = None
    seconds = None
    try:
        _set(world, scene)
        seconds = converge(world)
    except Violation as violation:
        failure = violation
    finally:
        world.kernel.close()
    return Result(scene.seed, scene.options, failure, seconds, world.kernel.events, tuple(world.kernel.lines or ()))


def _set(world: World, scene: Scene) -> None:
    world.schedule()
    early_disks = _start_and_copy_early(world)
    run_until(world, lambda: any(cluster.served for cluster in world.clusters), 300.0)
    older_redis = world.state.copy()
    snapshot(world, *world.processes)
    older_disks = dict(world.copies)
    run(world, GENERATION_SECONDS if {"old", *EARLY} & set(scene.disks) else 5.0)
    if scene.operation in BEGINNINGS:
        _begin(world, scene.operation)
    world.kernel.log("fault", str(scene))
    for node, state in zip(world.names, scene.disks, strict=True):
        if state != UNTOUCHED:
            world.processes[node].kill()
            copies = early_disks if state in EARLY else older_disks
            world.copies[node] = copies.get(node, world.copies[node])
            _change_disk(world, node, state)
    if scene.redis == "emptied":
        world.flush()
    elif scene.redis == "old":
        world.restore(older_redis, 0.0)
    _write_off(world, scene)


def _start_and_copy_early(world: World) -> dict:
    """Lets the cluster form, and returns a copy of each volume from before its node was a member."""
    early_disks = {}
    deadline = world.kernel.now + COLD_START_SECONDS
    while world.kernel.now < deadline:
        run(world, min(COPY_SECONDS, deadline - world.kernel.now))
        for node, disk in world.disks.items():
            if disk.db is not None and disk.marker is not None and disk.marker.stage is not Stage.MEMBER:
                early_disks[node] = replace(disk), dict(disk.db.logs)
    return early_disks


def _write_off(world: World, scene: Scene) -> None:
    """What has left no trace anywhere cannot be asked of the cluster."""
    cluster = judge.serving_cluster(world)
    if all(world.disks[node].db.old for node in judge.sound_members(world, cluster)):
        for queue in cluster.queues.values():
            queue.destroyed = True
    disks = world.disks.values()
    are_all_restored = set(scene.disks) == {"old"}
    for copy in (disk for disk in disks if disk.db is not None and disk.db.old):
        copy.db.old = _is_remembered_newer(world, copy) and not are_all_restored
    if scene.redis == "emptied" and all(disk.is_early or not disk.is_of_value for disk in disks):
        world.give_up_cluster()
        if world.running():  # Only these supervisors remember the cluster, and they wait for it until they exit.
            world.heal()
            run(world, world.policy.master_wait_seconds)


def _is_remembered_newer(world: World, disk: SimDisk) -> bool:
    """Has Redis or a marker recorded a higher generation for it?"""
    markers = [other.marker for other in world.disks.values() if other.marker is not None]
    reading = MemoryStore(world.state, "judge", "judge", world.policy).snapshot()
    records = [reading.generations, *(dict(marker.generations) for marker in markers)]
    return any(record.get(disk.node, 0) > disk.generation for record in records)


def _begin(world: World, kind: str) -> None:
    """Returns when the operation has a record and, unless that is all that there is to it, a command or a boot."""
    BEGINNINGS[kind](world)
    run_until(world, lambda: world.state.operation is not None and world.state.operation.kind == kind)
    if kind not in (OperationKind.FAILOVER, OperationKind.RECOVER):
        run_until(world, lambda: world.checker.acts.under_way or world.state.operation is None)


def _change_disk(world: World, node: str, state: str) -> None:
    if state in ("old", *EARLY):
        world.put_back(node)
    if state in ("blank", "emptied", "early-emptied", "moved"):
        world.wipe(node, broker_only=state.endswith("emptied"))
    if state == "moved":
        world.hosts[node] = f"another host of {node}"
    if state in ("shortened", "damaged"):
        world.damage(node, f"kill_{state}")
