"""A member that cannot boot with its files is replaced when the operator asks, and only if the others can spare it."""

import pytest

from rmqcluster.core.operations import OperationKind

from .run import converge
from .test_sim_operations import follower, held, holder, run, run_until, running_cluster


def damage(world, *nodes):
    for node in nodes:
        world.disks[node].db.damaged = True
        world.processes[node].broker.crash("killed")
    run(world, 30.0)


def test_it_keeps_its_data_until_the_operator_replaces_it():
    world = running_cluster()
    node = follower(world)
    assert not world.operator.ask(OperationKind.REPLACE, node)
    damage(world, node)
    run(world, 90.0)
    assert world.disks[node].db.is_member

    assert world.operator.ask(OperationKind.REPLACE, node)
    converge(world)

    assert world.checker.acts.aside == [node]


def test_no_member_is_replaced_while_a_majority_cannot_boot():
    world = running_cluster()
    damage(world, *world.names[:2])

    assert not any(world.operator.ask(OperationKind.REPLACE, node) for node in world.names)


def test_a_boot_that_succeeds_after_the_request_keeps_the_member():
    world = running_cluster()
    node = follower(world)
    damage(world, node)
    run_until(world, lambda: world.processes[node].broker.phase == "starting")
    data = world.disks[node].db
    data.damaged = False

    assert world.operator.ask(OperationKind.REPLACE, node)
    converge(world)

    assert world.disks[node].db is data


@pytest.mark.ci
@pytest.mark.parametrize("victim", ["subject", "holder", "redis"])
@pytest.mark.parametrize("moment", ["requested", "forgotten", "moved aside"])
def test_an_interrupted_replacement_can_be_finished(victim, moment):
    world = running_cluster()
    node = follower(world)
    damage(world, node)
    data = world.disks[node].db
    reached = {
        "requested": lambda: True,
        "forgotten": lambda: not data.is_member,
        "moved aside": lambda: world.checker.acts.aside,
    }
    assert world.operator.ask(OperationKind.REPLACE, node)
    run_until(world, reached[moment])
    if victim == "redis":
        world.flush()
    else:
        process = world.processes[node] if victim == "subject" else holder(world)
        process.kill()
        world.start_later(process.node, 3.0)
    run(world, 90.0)
    if data.is_member:
        assert world.operator.ask(OperationKind.REPLACE, node)
    elif "rejoin" in held(world, node):
        assert world.operator.ask(OperationKind.REJOIN, node)
    converge(world)

    assert world.checker.acts.aside == [node]
