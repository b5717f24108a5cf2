"""Loses and restores disks in the simulation, and checks the scenarios that several tests play."""

from dataclasses import replace

from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from tests.sim.run import converge
from tests.sim.scenarios_rig import running_cluster
from tests.sim.world import World


def restart(world: World, *nodes: str) -> None:
    """Each is killed and started again, so that there is an older copy of its volume."""
    for node in nodes:
        world.processes[node].kill()
        world.start(node)
        world.kernel.run_until(world.kernel.now + 30.0)


def events(world: World, kind: str, words: str) -> list[str]:
    return [event.actor for event in world.state.events if event.kind == kind and words in event.text]


def an_old_copy_that_redis_alone_knows_waits_for_the_operator() -> None:
    """The others are down: it is held, and boots once it is accepted; it is refused for a member that serves."""
    world = running_cluster()
    node = world.names[2]
    assert not world.operator.ask(OperationKind.ACCEPT, node)
    restart(world, node)
    world.processes[node].kill()
    world.kernel.run_until(world.kernel.now + 30.0)  # both others get every message: the copy's vote can lose none
    for name in world.names[:2]:
        world.processes[name].kill()
    world.put_back(node)
    world.kernel.run_until(world.kernel.now + 30.0)
    world.start(node)
    world.kernel.run_until(world.kernel.now + 60.0)
    said = world.processes[node].agent.snapshot
    assert said is not None
    assert said.decision.rule == 280
    assert world.operator.ask(OperationKind.ACCEPT, node)
    world.kernel.run_until(world.kernel.now + 10.0)

    assert world.processes[node].broker.phase is BrokerPhase.STARTING
    assert world.state.operation is None
    converge(world)
    assert world.checker.acts.aside == []


def run(world: World, seconds: float) -> None:
    world.kernel.run_until(world.kernel.now + seconds)


def snapshot(world: World, *nodes: str) -> None:
    """Of the volumes of running members."""
    for node in nodes:
        world.copies[node] = replace(world.disks[node]), dict(world.disks[node].db.logs)


def restoring_the_last_volume_too_releases_the_held_ones() -> None:
    """They have heard the newest generations by then, and the first to boot must not pass for a newer disk."""
    world = running_cluster()
    snapshot(world, *world.names)
    run(world, 90.0)
    for queue in world.clusters[0].queues.values():
        queue.destroyed = True  # what came after the copies is gone, and was to be
    for nodes in (world.names[:2], world.names[2:]):
        for node in nodes:
            world.processes[node].kill()
            world.put_back(node)
            world.start(node)
        run(world, 40.0)
    converge(world)

    assert set(events(world, "boot", "restored from an older copy")) == set(world.names)
