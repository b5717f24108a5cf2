"""A forget that ended halfway leaves replicas on a node that is no member. They must not keep it out."""

from rmqcluster.cluster.core.operations import OperationKind
from tests.sim.operations_rig import NOTICE_SECONDS, follower, held, is_back, run, run_until, running_cluster
from tests.sim.run import converge


def half_forgotten(world, node):
    """The cluster no longer lists it, but its queues do. A pause keeps the monitor from tidying up."""
    world.processes[node].kill()
    run(world, NOTICE_SECONDS)
    world.operator.pause(3600)
    del world.clusters[0].members[node]
    world.changed()
    world.start(node)
    run_until(world, lambda: "FORGOTTEN" in held(world, node))
    run(world, 1.0)  # until the hold is in Redis, where commands look for it


def refusals(world):
    return [event.text for event in world.state.events if event.kind == "refused"]


def lists(world, node):
    return any(node in queue.voters for queue in world.clusters[0].queues.values() if len(queue.voters) > 1)


def test_one_rejoin_removes_the_old_replicas_and_joins():
    world = running_cluster()
    node = follower(world)
    half_forgotten(world, node)

    assert world.operator.ask(OperationKind.REJOIN, node)
    run_until(world, lambda: is_back(world, node) or refusals(world))

    assert not refusals(world)
    converge(world)


def test_requests_that_are_refused_again_and_again_do_not_hold_up_the_monitor():
    world = running_cluster(solo_queue=True)
    node = world.clusters[0].queues["solo"].leader
    half_forgotten(world, node)

    def ask_again():
        world.operator.ask(OperationKind.REJOIN, node)
        world.kernel.after(8.0, ask_again)

    ask_again()
    run_until(world, lambda: refusals(world))
    world.operator.resume()
    run_until(world, lambda: not lists(world, node))

    assert "solo" in world.clusters[0].queues, "a rejoin has deleted a queue"
    assert "/ solo" in refusals(world)[-1]
    assert "delete" in refusals(world)[-1]
