"""RabbitMQ refuses to forget a member whose broker is booting. Every removal still ends well."""

from contextlib import closing

import pytest

from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.cluster.core.operations import OperationKind
from tests.sim import judge
from tests.sim.run import converge
from tests.sim.scenarios_rig import running_cluster
from tests.sim.tables import KHEPRI

NODE = "rabbit@n3"


@pytest.fixture
def world():
    world = running_cluster(version=KHEPRI)
    with closing(world.kernel):
        yield world


def run_until(world, condition):
    deadline = world.kernel.now + 120.0
    while not condition():
        assert world.kernel.now < deadline
        world.kernel.run_until(world.kernel.now + 0.05)


def begin_a_long_boot_under_the_command(world):
    """The broker starts once all checks of the forget have passed, and gets no further."""
    run_until(world, lambda: any(act.kind == "forget" for act in world.checker.acts.under_way))
    broker = (world.start(NODE) or world.processes[NODE]).broker
    broker.phase = BrokerPhase.STARTING
    run_until(world, lambda: world.state.operation is None)
    return broker


def failures(world):
    return [event.text for event in world.state.events if event.kind == "failed"]


def test_a_forget_fails_with_the_reason_and_works_once_the_member_is_stopped(world):
    cluster = judge.serving_cluster(world)
    world.processes[NODE].kill()
    world.kernel.run_until(world.kernel.now + 30.0)
    assert world.operator.ask(OperationKind.FORGET, NODE)

    begin_a_long_boot_under_the_command(world)
    assert any("still booting" in text for text in failures(world))
    assert NODE in cluster.members

    world.processes[NODE].kill()
    world.kernel.run_until(world.kernel.now + 30.0)
    assert world.operator.ask(OperationKind.FORGET, NODE)
    run_until(world, lambda: NODE not in cluster.members)


def test_a_wiped_member_heals_although_its_first_replacement_meets_a_boot(world):
    world.processes[NODE].kill()
    world.wipe(NODE, broker_only=False)
    world.start(NODE)

    broker = begin_a_long_boot_under_the_command(world)
    assert any("still booting" in text for text in failures(world))

    broker.crash("the boot has failed (simulated)")
    converge(world)
    assert NODE in judge.sound_members(world, judge.serving_cluster(world))
