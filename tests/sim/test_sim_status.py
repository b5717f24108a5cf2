"""Brokers that hang for longer than a random schedule lets them; `status_checks` watches every tick."""

import pytest

from rmqcluster.cluster.status.model import Verdict
from rmqcluster.supervisor.api.document import status_of
from tests.sim.run import converge
from tests.sim.scenarios_rig import running_cluster
from tests.sim.status_checks import SETTINGS

HANG_SECONDS, NOTICED_SECONDS = 70.0, 55.0


@pytest.mark.ci
@pytest.mark.parametrize("redis", [True, False], ids=["with redis", "without"])
@pytest.mark.parametrize(("size", "frozen"), [(1, 1), (3, 1), (3, 2), (3, 3), (5, 3), (5, 5)])
def test_frozen_brokers_are_never_counted_as_serving(size, frozen, redis):
    world = running_cluster(size=size, start_at=(0.0,) * size)
    world.state.available = redis
    for node in world.names[:frozen]:
        world.processes[node].broker.pause(world.kernel.now + HANG_SECONDS)
    world.kernel.run_until(world.kernel.now + NOTICED_SECONDS)

    for process in world.running():
        status = status_of(process.agent.snapshot, process.clock.monotonic(), SETTINGS)
        assert not any(member.serves for member in status.members if member.node in world.names[:frozen])
        assert status.exit_code == (2 if frozen > size // 2 else 1), status
        assert status.to_do[0]
        if redis:
            assert status.verdict is not Verdict.UNKNOWN
    converge(world)


def test_a_supervisor_that_stood_still_vouches_for_no_broker():
    process = running_cluster().running()[0]
    snapshot, now = process.agent.snapshot, process.clock.monotonic()

    assert status_of(snapshot, now, SETTINGS).verdict is Verdict.HEALTHY
    assert status_of(snapshot, now + 30, SETTINGS).verdict is Verdict.UNKNOWN
