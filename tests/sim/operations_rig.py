"""Runs operations on a simulated cluster, and checks the scenarios that several tests play."""

from collections.abc import Callable

from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from tests.sim import judge
from tests.sim.faults import Options
from tests.sim.process import SimProcess
from tests.sim.run import converge
from tests.sim.world import World

SEED = 5
COLD_START_SECONDS = 30.0
NOTICE_SECONDS = 60.0  # until a lost member is noticed, judged and acted for


def running_cluster(**options: object) -> World:
    """A whole cluster of three that has clients; commands fail only where a test says so."""
    world = World(SEED, Options(commands_fail=False, **options))  # type: ignore[arg-type]
    world.schedule()
    world.kernel.run_until(COLD_START_SECONDS)
    assert judge.missing(world) == ""
    assert min(messages(world).values()) > 0
    return world


def messages(world: World) -> dict[str, int]:
    """Queue -> how many messages were confirmed so far."""
    return {queue.name: queue.confirmed[1] for queue in world.clusters[0].queues.values()}


def run(world: World, seconds: float) -> None:
    world.kernel.run_until(world.kernel.now + seconds)


def run_until(world: World, condition: Callable[[], object], seconds: float = 120.0) -> None:
    """Until the condition holds; the test fails when it does not in time."""
    deadline = world.kernel.now + seconds
    while not condition():
        assert world.kernel.now < deadline, "the condition did not come"
        run(world, 0.05)


def lose_disk(world: World, node: str, moved: bool = False) -> None:
    """The member dies, its volume is empty, and it starts again: on the same host or on another one."""
    world.processes[node].kill()
    world.wipe(node, broker_only=False)
    if moved:
        world.hosts[node] = f"another host of {node}"
    world.start_later(node, 3.0)


def holder(world: World) -> SimProcess:
    """Who holds the monitor lease."""
    lease = world.state.lease
    assert lease is not None
    return world.processes[lease.node]


def follower(world: World) -> str:
    """A member that is neither the master nor the lease holder."""
    return next(n for n in world.names if n not in (world.state.master, holder(world).node))


def held(world: World, node: str) -> str:
    """The words of a held member; empty while it is not held."""
    said = world.processes[node].agent.snapshot
    return str(said.decision.held or "") if said is not None else ""


def is_back(world: World, node: str) -> bool:
    return world.processes[node].broker.phase is BrokerPhase.READY and node in world.state.members


def forgotten_while_down_waits_for_a_rejoin() -> None:
    """A member that was forgotten while down starts no broker, reports it, and joins again on request (B14)."""
    world = running_cluster()
    node = follower(world)
    world.processes[node].kill()
    run(world, NOTICE_SECONDS)
    assert world.operator.ask(OperationKind.FORGET, node)
    run_until(world, lambda: node not in world.clusters[0].members)
    world.start(node)
    run(world, NOTICE_SECONDS)

    assert f"rmqcluster rejoin {node}" in held(world, node)
    assert world.processes[node].broker.phase is BrokerPhase.DOWN
    assert world.disks[node].db is not None
    assert world.operator.ask(OperationKind.REJOIN, node)
    run_until(world, lambda: is_back(world, node))
    assert world.checker.acts.aside == [node]
    converge(world)
