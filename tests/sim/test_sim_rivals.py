"""Schedules in which Redis or the brokers show two sides, and only one of them may go on."""

from unittest.mock import patch

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, Stage
from rmqcluster.errors import ExitCode
from tests.sim.process import SimProcess
from tests.sim.run import converge
from tests.sim.scenarios_rig import COLD_START_SECONDS, new_world, running_cluster
from tests.sim.world import World
from tests.support.memory_store import MemoryStore


def run_for(world: World, seconds: float) -> None:
    world.kernel.run_until(world.kernel.now + seconds)


def test_a_blank_node_that_has_seen_a_cluster_helps_no_second_founding() -> None:
    """Redis is emptied while one member hangs and a blank duplicate takes the name of the other (S1)."""
    world = new_world(start_at=(0.0, 0.0, COLD_START_SECONDS))
    hung, doubled, blank = world.names
    world.kernel.run_until(COLD_START_SECONDS - 1.0)
    for node in (hung, doubled):
        world.processes[node].stop_for(60.0, broker_too=True)
    run_for(world, 3.0)
    assert world.processes[blank].agent.memory.seen_cluster_id == world.checker.committed[0]
    world.flush()
    twin = world.start_twin(doubled)
    run_for(world, 50.0)

    assert twin.broker.phase is BrokerPhase.READY, "the duplicate founds, and only a joiner is missing"
    assert len(world.checker.committed) == 1
    converge(world)


@pytest.mark.ci
@pytest.mark.parametrize("restarted", [0, 1, 2])
def test_blank_nodes_found_again_after_the_identity_was_cleared(restarted: int) -> None:
    """Those that saw the old cluster exit after their wait, even beside a founder that waits for them (L1)."""
    world = running_cluster()
    for node in world.names:
        world.processes[node].kill()
        world.wipe(node, broker_only=False)
        world.start_later(node, 20.0)
    world.clusters.clear()  # the operator gives the old cluster up
    run_for(world, 40.0)
    redis = MemoryStore(world.state, "", "operator", world.policy)
    redis.clear()
    assert redis.clear_identity(world.checker.committed[0]) == ()
    for node in world.names[:restarted]:
        world.processes[node].kill()
        world.start(node)
    run_for(world, world.policy.master_wait_seconds)
    converge(world)

    assert len(world.checker.committed) == 2


@pytest.mark.ci
def test_a_member_that_boots_between_two_sides_restarts_only_the_smaller() -> None:
    """Both sides see it, and the smaller one reports that first: for a moment it looks the larger (S3)."""
    world = running_cluster(heartbeat_seconds=1.0)
    stays, boots, hung = world.names
    world.processes[hung].stop_for(40.0, broker_too=True)
    run_for(world, 40.1)
    world.processes[boots].kill()
    run_for(world, 3.0)
    runs = {node: world.processes[node].broker.run for node in (stays, hung)}
    assert world.tables.are_apart(stays, hung)
    returned = world.start(boots)
    assert returned is not None
    while returned.broker.phase is not BrokerPhase.READY:
        run_for(world, 0.01)
    with patch.object(world.processes[stays].prober, "step"):  # its broker is slow to list the others
        run_for(world, 5.0)
    converge(world)

    assert [node for node, run in runs.items() if world.processes[node].broker.run != run] == [hung]


def test_the_duplicate_that_holds_half_of_a_pair_is_kept_though_it_died() -> None:
    """The blank one is held and asks for the right volume; with that the pair serves again (S4, L2)."""
    world = new_world(size=2, start_at=(COLD_START_SECONDS, 0.0))
    name = world.names[0]
    twin = world.start_twin(name)
    world.kernel.run_until(COLD_START_SECONDS - 1.0)
    twin.kill()
    run_for(world, 30.0)
    said = world.processes[name].agent.snapshot
    assert said is not None
    assert "mount the right volume" in str(said.decision.held)
    converge(world)

    assert world.disks[name] is twin.disk


def freeze_at(process: SimProcess, call: str, seconds: float) -> None:
    """Freeze the process and its broker when it next makes this call."""
    step = process.step

    def freezing_step(name: str) -> None:
        step(name)
        if name == call:
            process.step = step
            process.stop_here(seconds, broker_too=True)

    process.step = freezing_step


@pytest.mark.parametrize(
    ("call", "boots"),
    [("volume.empty", False), ("volume.marker_written", False), ("broker.start", True)],
)
def test_a_joiner_that_wakes_without_its_name_does_not_join(call: str, boots: bool) -> None:
    """It freezes after it has decided to join, and a duplicate joins under its name."""
    world = new_world(start_at=(0.0, 100.0, 0.1))
    run_for(world, 0.1)
    joiner = world.processes[world.names[0]]
    freeze_at(joiner, call, 40.0)
    world.kernel.after(5.0, lambda: world.start_twin(joiner.node))
    run_for(world, 70.0)

    [twin] = world.twins
    assert twin.disk.db.is_member
    assert joiner.exit_code == ExitCode.IDENTITY
    assert joiner.broker.ready_at == 0.0
    assert joiner.disk.marker.stage is Stage.JOINING
    assert (joiner.broker.run > 1) == boots  # its exit counts as one run
