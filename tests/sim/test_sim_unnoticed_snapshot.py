"""The check of S8 excuses a loss to an unnoticed snapshot only within the limit that `docs/dead-host.md` names."""

from contextlib import closing

import pytest

from tests.sim import judge
from tests.sim.kernel import Violation
from tests.sim.queues import EMPTY, SimQueue
from tests.sim.scenarios_rig import running_cluster

RESTORED, OTHER, WITNESS = "rabbit@n1", "rabbit@n2", "rabbit@n3"


@pytest.fixture
def world():
    """All members are down, and one volume is an old copy."""
    world = running_cluster()
    with closing(world.kernel):
        world.processes[RESTORED].kill()
        world.start(RESTORED)
        world.processes[OTHER].kill()  # so it does not see the newer disk
        world.kernel.run_until(world.kernel.now + 30.0)
        world.processes[RESTORED].kill()
        world.processes[WITNESS].kill()
        world.put_back(RESTORED)
        yield world


def boot_old_copy(world):
    world.checker.queues.boots(world.disks[RESTORED])


def lose_messages(world, voters=(RESTORED, OTHER)) -> SimQueue:
    """Elect a leader that lacks the last confirmed message."""
    queue = judge.serving_cluster(world).queues["q0"]
    assert queue.confirmed > EMPTY
    term, length = queue.confirmed
    world.checker.queues.elected(queue, OTHER, (term, length - 1), voters)
    return queue


def test_a_loss_is_excused_if_redis_was_emptied_and_the_witness_is_down(world):
    world.flush()
    boot_old_copy(world)

    assert not lose_messages(world).destroyed


def test_a_loss_beside_a_running_witness_fails(world):
    world.flush()
    world.start(WITNESS)
    boot_old_copy(world)

    with pytest.raises(Violation, match="S8"):
        lose_messages(world)


def test_a_loss_after_the_return_of_the_witness_fails(world):
    world.flush()
    boot_old_copy(world)
    world.start(WITNESS)

    with pytest.raises(Violation, match="S8"):
        lose_messages(world)


def test_a_loss_fails_if_redis_has_lost_nothing_and_merely_has_no_record(world):
    del world.state.values[world.state.keys.generation(RESTORED)]
    boot_old_copy(world)

    with pytest.raises(Violation, match="S8"):
        lose_messages(world)


def test_an_excused_loss_does_not_excuse_the_next_one_of_that_queue(world):
    world.flush()
    boot_old_copy(world)
    lose_messages(world)

    with pytest.raises(Violation, match="S8"):
        lose_messages(world, voters=(OTHER, WITNESS))
