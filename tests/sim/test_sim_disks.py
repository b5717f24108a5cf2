"""Old copies of volumes, and counters that fail, under the production supervisor."""

import pytest

from rmqcluster.cluster.core.model import BrokerPhase, DiskKind, Marker, Stage
from rmqcluster.errors import ConfigurationError
from tests.sim.brokers import Cluster, Db
from tests.sim.disks_rig import (
    an_old_copy_that_redis_alone_knows_waits_for_the_operator,
    events,
    restart,
    restoring_the_last_volume_too_releases_the_held_ones,
    run,
    snapshot,
)
from tests.sim.kernel import Violation
from tests.sim.process import SimVolume
from tests.sim.run import converge
from tests.sim.scenarios_rig import running_cluster


def test_an_old_copy_is_replaced_beside_members_that_serve() -> None:
    """Both peers are alive while it starts: it never votes, its data is kept, and it joins as a new member (S4)."""
    world = running_cluster()
    node = world.names[2]
    restart(world, node)
    world.processes[node].kill()
    world.put_back(node)
    old = world.disks[node].generation
    world.start(node)
    converge(world)

    assert world.checker.acts.aside == [node]
    assert (world.disks[node].generation or 0) > 1_000_000 > (old or 0)


@pytest.mark.parametrize("stage", [Stage.FOUNDING, Stage.JOINING])
def test_an_old_copy_from_a_founding_that_was_given_up_is_replaced(stage: Stage) -> None:
    """The volume comes back from before its member joined, with what was founded then: it joins as a new member."""
    world = running_cluster()
    node = world.names[2]
    world.processes[node].kill()
    disk, given_up = world.disks[node], Cluster("uid of old", "f" * 32, {world.names[0]: None})
    disk.db = given_up.members[node] = Db(node, given_up, old=True)
    disk.wiped, disk.marker, disk.generation = True, Marker("f" * 32, stage, 1), 0
    world.start(node)
    converge(world)

    assert disk.marker.cluster_id == world.clusters[0].founding_id


def test_an_old_copy_that_heard_nobody_is_stopped_when_it_does() -> None:
    """Redis is down and no peer is reached: its broker boots; then the peers' supervisors are heard (S3, S4)."""
    world = running_cluster()
    node = world.names[2]
    restart(world, node)
    world.processes[node].kill()
    world.put_back(node)
    world.state.available = False
    world._cut(frozenset({node}))
    world.start(node)
    world.kernel.run_until(world.kernel.now + 30.0)
    assert world.processes[node].broker.phase is BrokerPhase.STARTING
    world._cut(frozenset())
    world.kernel.run_until(world.kernel.now + 30.0)
    said = world.processes[node].agent.snapshot
    assert world.processes[node].broker.phase is BrokerPhase.DOWN
    assert said is not None
    assert said.observation.disk.kind is DiskKind.AMNESIC
    world.state.available = True
    converge(world)

    assert world.checker.acts.aside == [node]


@pytest.mark.slow
def test_what_was_restored_together_starts() -> None:
    """Old copies of all volumes are no fault but a restore: they serve, and the history says what was done."""
    world = running_cluster()
    restart(world, *world.names)
    world.kernel.run_until(world.kernel.now + 600.0)
    for node in world.names:
        world.processes[node].kill()
    for node in world.names:
        world.put_back(node)
    for queue in world.clusters[0].queues.values():
        queue.destroyed = True  # what came after the copies is gone, and was to be
    world.kernel.run_until(world.kernel.now + 60.0)
    for node in world.names:
        world.start(node)
    converge(world)

    assert set(events(world, "boot", "restored from an older copy")) == set(world.names)
    assert world.checker.acts.aside == []


@pytest.mark.ci
@pytest.mark.parametrize("offset", [0.0, 0.3, 0.6])
def test_a_snapshot_is_recognised_two_heartbeats_after_a_member_left(offset: float) -> None:
    """With the member that left, it would be a majority without the messages that were confirmed since (S8)."""
    world = running_cluster(heartbeat_seconds=1.0)
    first, second, third = world.names
    run(world, offset)
    snapshot(world, third)
    world.processes[first].kill()
    run(world, 2 * world.policy.heartbeat_seconds)
    for node in (second, third):
        world.processes[node].kill()
    world.put_back(third)
    for node in (first, third):
        world.start(node)
    run(world, 20.0)
    assert world.processes[third].broker.phase is BrokerPhase.DOWN
    converge(world)

    assert world.checker.acts.aside == [third]


def test_two_restored_volumes_stay_down_before_and_after_the_newer_disk_returns() -> None:
    world = running_cluster()
    *restored, newer = world.names
    snapshot(world, *restored)
    run(world, 90.0)
    for node in world.names:
        world.processes[node].kill()
    for node in restored:
        world.put_back(node)
        world.start(node)
    for advice in (f"start {newer}", f"rmqcluster recover --from {newer}"):
        run(world, 40.0)
        for node in restored:
            assert world.processes[node].broker.phase is BrokerPhase.DOWN
            assert advice in str(world.processes[node].agent.snapshot.decision.held)
        world.start(newer)


def test_a_counter_that_cannot_be_written_stops_no_boot(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster forms and survives restarts without it, and each member reports it."""

    def fails(volume: SimVolume, generation: int) -> None:
        raise ConfigurationError("generation cannot be used: read-only (simulated)")

    monkeypatch.setattr(SimVolume, "raise_generation", fails)
    world = running_cluster()
    restart(world, world.names[0])
    converge(world)

    assert set(events(world, "trouble", "read-only")) == set(world.names)


def test_what_may_be_emptied_may_be_put_aside() -> None:
    """A joiner's disk that a second volume of its name outran is kept where it would be emptied; a member's is not."""
    world = running_cluster()
    process = world.processes[world.names[2]]
    disk, given_up = process.disk, Cluster("uid of old", "f" * 32)
    disk.db = given_up.members[disk.node] = Db(disk.node, given_up)
    disk.marker = Marker("f" * 32, Stage.JOINING, 1)
    world.checker.acts.sets_aside(process)
    disk.marker = Marker("f" * 32, Stage.MEMBER, 1)

    with pytest.raises(Violation, match="nobody asked"):
        world.checker.acts.sets_aside(process)


def test_an_old_copy_that_redis_alone_knows_waits_for_the_operator() -> None:
    an_old_copy_that_redis_alone_knows_waits_for_the_operator()


def test_restoring_the_last_volume_too_releases_the_held_ones() -> None:
    restoring_the_last_volume_too_releases_the_held_ones()
