"""A supervisor still acts if each call to its disk takes longer than an observation stays fresh."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core.model import BrokerPhase
from rmqcluster.supervisor.agent.act import HESITATION_SECONDS
from rmqcluster.supervisor.agent.prober import GAP_SECONDS
from tests.sim.faults import FORMED_SECONDS, Fault
from tests.sim.link_checks import CURE_SECONDS, is_aside
from tests.sim.link_faults import limping_options
from tests.sim.run import converge
from tests.sim.scenarios_rig import new_world, running_cluster
from tests.sim.world import World

pytestmark = pytest.mark.ci

NODE = "rabbit@n1"
CALL_SECONDS = 1.2 * HESITATION_SECONDS


def slow_down(process, *slow_calls, seconds=CALL_SECONDS):
    """Delay these calls of the process, and return a list that grows with each."""
    delayed = []
    step = process.step

    def slow_step(call):
        step(call)
        if call in slow_calls:
            delayed.append(call)
            process.block(seconds)

    process.step = slow_step
    return delayed


def record_ages(process):
    """Return a list to which each tick adds its broker's phase, and its observation's age when it acts."""
    ages = []
    on_snapshot = process.agent.on_snapshot

    def record(snapshot):
        ages.append((snapshot.observation.broker.phase, process.clock.monotonic() - snapshot.observation.now))
        on_snapshot(snapshot)

    process.agent.on_snapshot = record
    return ages


@pytest.fixture
def world():
    world = running_cluster()
    yield world
    world.kernel.close()


def test_a_limping_member_steps_aside():
    world = World(0, limping_options(Fault(FORMED_SECONDS, "heavy_loss", 0, 2 * CURE_SECONDS, 1, False)))
    try:
        world.schedule()
        world.kernel.run_until(FORMED_SECONDS)
        process = world.processes[NODE]
        slow_down(process, "volume.read", "volume.write_marker")
        world.kernel.run_until(FORMED_SECONDS + CURE_SECONDS)

        assert is_aside(process)
        assert process.broker.phase is BrokerPhase.DOWN
    finally:
        world.kernel.close()


@pytest.mark.parametrize("call", ["volume.read", "volume.write_marker"])
def test_the_observation_is_fresh_while_the_broker_is_ready(world, call):
    process = world.processes[NODE]
    delayed = slow_down(process, call)
    ages = record_ages(process)
    world.processes["rabbit@n2"].kill()  # the generations now rise with each heartbeat, and the marker records them
    world.kernel.run_until(world.kernel.now + 20)

    assert delayed
    assert max(age for _, age in ages) < HESITATION_SECONDS


def test_without_a_ready_broker_the_observation_is_as_old_as_the_reading_of_the_disk(world):
    process = world.processes[NODE]
    slow_down(process, "volume.read")
    ages = record_ages(process)
    process.broker.strike("kill_broker")
    world.kernel.run_until(world.kernel.now + 20)

    assert min(age for phase, age in ages if phase is not BrokerPhase.READY) > HESITATION_SECONDS


def test_after_a_long_pause_the_observation_is_as_old_as_the_reading_of_the_disk(world):
    process = world.processes[NODE]
    slow_down(process, "volume.read", seconds=GAP_SECONDS + 1)
    ages = record_ages(process)
    world.kernel.run_until(world.kernel.now + 2 * GAP_SECONDS)

    phase, age = ages[-1]
    assert phase is BrokerPhase.READY
    assert age > GAP_SECONDS


def test_a_long_action_that_ends_during_a_slow_call_counts_as_running_for_that_tick(world):
    agent = world.processes[NODE].agent
    observe = agent._observe

    def observe_slowly():
        observation = replace(observe(), busy="drain")
        world.processes[NODE].block(CALL_SECONDS)
        return observation

    agent._observe = observe_slowly
    ages = record_ages(world.processes[NODE])
    world.kernel.run_until(world.kernel.now + 5)

    assert max(age for _, age in ages) < HESITATION_SECONDS
    assert agent.snapshot.observation.busy == "drain"


def test_a_cluster_is_founded_although_each_write_before_a_boot_outlasts_the_observation():
    world = new_world()
    try:
        world.kernel.run_until(0.0)
        delayed = [slow_down(process, "volume.empty", "volume.write_marker") for process in world.processes.values()]
        converge(world)

        assert len(delayed) == 3
        assert all(delayed)
    finally:
        world.kernel.close()
