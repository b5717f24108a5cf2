"""A cluster grows while its members have different sizes, and Redis is emptied meanwhile."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import Stage
from tests.sim import judge
from tests.sim.faults import Options
from tests.sim.world import World


def resize(world: World, size: int) -> None:
    """Supervisors that start from now on have this size."""
    world.policy = replace(world.policy, size=size)


def wait(world: World, seconds: float) -> None:
    world.kernel.run_until(world.kernel.now + seconds)


def restart(world: World, nodes: list[str]) -> None:
    for node in nodes:
        world.processes[node].kill()
        world.start(node)
        wait(world, 20.0)


@pytest.mark.slow
@pytest.mark.parametrize("flushed_after", [0.0, 0.4, 1.5, 4.0])
@pytest.mark.parametrize("old_first", [False, True], ids=["new first", "old first"])
@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 7)])
def test_a_majority_of_blank_members_joins_and_never_founds(before, after, old_first, flushed_after):
    world = World(5, Options(size=after, commands_fail=False))
    old, new = world.names[:before], world.names[before:]
    resize(world, before)
    world.names = old
    for node in old:
        world.start(node)
    wait(world, 30.0)
    founded = world.disks[old[0]].marker.cluster_id

    resize(world, after)
    restart(world, old if old_first else [])
    world.names = old + new
    for node in new:
        world.start(node)
    wait(world, flushed_after)
    world.flush()
    wait(world, 60.0)
    restart(world, [] if old_first else old)
    wait(world, 30.0)

    assert {(disk.marker.cluster_id, disk.marker.stage) for disk in world.disks.values()} == {(founded, Stage.MEMBER)}
    assert judge.missing(world) == ""
