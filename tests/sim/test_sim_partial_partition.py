"""On Mnesia, both ends of a partial partition pause until all members are present, even if one never returns."""

import pytest

from tests.sim.scenarios_rig import running_cluster

pytestmark = pytest.mark.ci

END = "rabbit@n1"
OTHER_END = "rabbit@n2"
BETWEEN = "rabbit@n3"


def run_for(world, seconds):
    world.kernel.run_until(world.kernel.now + seconds)


def are_both_paused(world):
    return all(world.processes[node].broker.is_paused for node in (END, OTHER_END))


@pytest.fixture
def world():
    world = running_cluster(version="3.10.8")
    world.parted = frozenset({END, OTHER_END})
    world.changed()
    run_for(world, 5)
    assert are_both_paused(world)
    yield world
    world.kernel.close()


def test_no_broker_is_restarted_while_the_partition_is_partial(world):
    runs = [broker.run for broker in world.brokers()]
    run_for(world, 120)

    assert [broker.run for broker in world.brokers()] == runs


def test_the_majority_serves_again_when_one_end_dies(world):
    world.processes[OTHER_END].kill()
    world.parted = frozenset()
    run_for(world, 50)

    assert world.processes[END].broker.view().running == {END, BETWEEN}


def test_the_majority_serves_again_when_one_end_dies_and_the_third_restarts(world):
    for node in (OTHER_END, BETWEEN):
        world.processes[node].kill()
    world.parted = frozenset()
    world.start(BETWEEN)
    run_for(world, 90)

    assert world.processes[END].broker.view().running == {END, BETWEEN}
    assert world.processes[END].broker.serves


def test_both_stay_paused_when_the_member_that_ran_last_dies(world):
    world.processes[BETWEEN].kill()
    world.parted = frozenset()
    run_for(world, 120)

    assert are_both_paused(world)


def test_a_cut_from_a_member_that_is_down_pauses_nobody():
    world = running_cluster(version="3.10.8")
    world.processes[OTHER_END].kill()
    world.parted = frozenset({END, OTHER_END})
    world.changed()
    run_for(world, 5)

    assert world.processes[END].broker.view().running == {END, BETWEEN}
