"""A cluster that was made by hand is converted under faults, and stays as it is until the operator agrees."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.operations import OperationKind
from rmqcluster.supervisor.api.document import status_of
from tests.sim.adoption_rig import Stock, hand_made, wait
from tests.sim.commands import WANTED_STAMP
from tests.sim.faults import Options, draw
from tests.sim.run import converge
from tests.sim.status_checks import SETTINGS
from tests.sim.world import World

FAULTS = ("kill", "kill_at_call", "kill_broker", "stop", "pause", "all_down", "partition", "op_rebalance", "op_drain")


def contents(cluster):
    return cluster.stamp, dict(cluster.members), {name: set(one.voters) for name, one in cluster.queues.items()}


def status(world, node):
    process = world.processes[node]
    return status_of(process.agent.snapshot, process.clock.monotonic(), SETTINGS)


def convert(world, node):
    world.processes[node].kill()
    world.start(node)
    wait(world, 40.0)
    found = status(world, node)
    assert world.processes[node].agent.snapshot.registered
    assert (found.not_whole, found.lacking) == ("", "")
    assert any("ADOPTION PENDING" in note for note in found.notes)


@pytest.mark.ci
@pytest.mark.parametrize("seed", [*range(2), *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 60))])
def test_nothing_changes_before_consent_and_all_of_it_afterwards(seed):
    world, cluster = hand_made(seed)
    before = contents(cluster)
    for node in world.names:
        assert not world.operator.ask(OperationKind.ADOPT)
        convert(world, node)
    for fault in draw(seed).faults:
        kind = fault.kind if fault.kind.startswith("redis") else world.random.choice(FAULTS)
        world.strike(replace(fault, kind=kind, node=fault.node % 3))
        wait(world, world.random.uniform(1.0, 20.0))
    world.flush()
    world.heal()
    wait(world, 120.0)
    assert contents(cluster) == before

    assert world.operator.ask(OperationKind.ADOPT)
    while all(disk.marker.adopting for disk in world.disks.values()):
        assert world.state.operation is not None
        wait(world, 0.1)
    for node in world.names:  # the consent is on one disk at least
        world.processes[node].kill()
    world.flush()
    converge(world)
    wait(world, 30.0)
    assert cluster.stamp == WANTED_STAMP
    assert cluster.queues["q0"].voters == set(world.names)
    assert not any(disk.marker.adopting for disk in world.disks.values())
    world.kernel.close()


def test_a_member_that_lost_its_disk_is_held_and_not_forgotten():
    world, cluster = hand_made(1)
    for node in world.names:
        convert(world, node)
    before, lost = contents(cluster), world.names[2]
    world.processes[lost].kill()
    world.wipe(lost, broker_only=False)
    world.start(lost)
    wait(world, 90.0)
    assert world.operator.ask(OperationKind.REPLACE, lost)
    wait(world, 30.0)

    assert world.processes[lost].agent.snapshot.decision.rule == 234
    assert contents(cluster) == before
    world.kernel.close()


def test_an_inspection_from_before_the_restart_of_an_unconverted_member_does_not_count():
    world, _ = hand_made(1)
    first, restarted = world.names[:2]
    convert(world, first)
    memory = world.processes[first].agent.memory
    world.processes[restarted].kill()
    wait(world, 5.0)
    away_at = memory.observed_at
    assert status(world, first).not_whole
    world.processes[restarted] = Stock(world, restarted, world.disks[restarted], "stock again")
    wait(world, 40.0)

    assert away_at < memory.members_changed_at <= memory.queues_at
    assert status(world, first).not_whole == ""
    world.kernel.close()


def test_a_member_of_our_own_cluster_that_lost_its_marker_needs_no_consent():
    world = World(1, Options(commands_fail=False))
    converge(world)
    node = world.names[0]
    world.processes[node].kill()
    world.disks[node].marker = None
    converge(world)
    wait(world, 10.0)

    assert not world.disks[node].marker.adopting
    assert not any("ADOPTION" in note for note in status(world, node).notes)
    world.kernel.close()
