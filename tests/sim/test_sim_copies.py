"""An operation lasts for as long as its copies advance, and no longer."""

import math

import pytest

from rmqcluster.cluster.core.operations import OperationKind
from tests.sim.copies import LARGE_QUEUES
from tests.sim.operations_rig import follower, holder, lose_disk, run, run_until, running_cluster
from tests.sim.run import converge

pytestmark = pytest.mark.ci


def being_copied(world):
    return [queue.name for queue in world.clusters[0].queues.values() if queue.lacking_bytes]


def healing(copy_seconds):
    world = running_cluster(copy_seconds=copy_seconds)
    lose_disk(world, follower(world))
    run_until(world, lambda: being_copied(world))
    assert world.state.operation.kind is OperationKind.REPLACE
    return world, world.state.operation


def outcomes(world, operation):
    kinds = [event.kind for event in world.state.events if event.operation == operation.id]
    return [kind for kind in kinds if kind in ("done", "failed", "refused")]


@pytest.mark.release
def test_a_copy_of_an_hour_is_one_operation_that_ends_with_it():
    world, replacement = healing(3600.0)
    for name in LARGE_QUEUES:
        run(world, 1500.0)
        assert being_copied(world) == [name]
        assert world.state.operation.id == replacement.id
    run_until(world, lambda: not being_copied(world), 700.0)
    run(world, 40.0)

    assert outcomes(world, replacement) == ["done"]


def test_a_copy_that_hangs_lets_other_operations_begin_and_finishes_by_itself_later():
    world, replacement = healing(100.0)
    world.copies_of_replicas.hang_until = math.inf
    run(world, 290.0)
    assert world.state.operation.id == replacement.id
    run_until(world, lambda: world.state.operation is None, 180.0)

    assert outcomes(world, replacement) == ["failed"]
    converge(world)


def test_the_next_lease_holder_keeps_the_record_of_a_long_copy():
    world, replacement = healing(600.0)
    run(world, 400.0)
    former_holder = holder(world)
    former_holder.cut_from_redis = True
    run_until(world, lambda: outcomes(world, replacement), 300.0)

    assert holder(world) is not former_holder
    assert outcomes(world, replacement) == ["done"]


def test_an_operation_of_a_lost_majority_keeps_recover_waiting_for_five_minutes_at_most():
    world = running_cluster()
    lose_disk(world, follower(world))
    run_until(world, lambda: world.checker.acts.counts.get("forget"))
    holder(world).kill()

    run(world, 280.0)
    assert world.state.operation is not None, "the minority cannot know that the command has ended"
    run_until(world, lambda: world.state.operation is None, 21.0)


def test_a_repair_does_not_wait_for_a_long_copy():
    world, _ = healing(3600.0)
    run(world, 30.0)
    holder(world).disk.db.broken |= {"q3"}

    run_until(world, lambda: world.clusters[0].repair_tries, 60.0)
    assert being_copied(world) == ["q0"]
