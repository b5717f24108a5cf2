"""With RMQCLUSTER_JOIN=rabbitmqctl, a blank broker boots alone, and joins afterwards."""

from tests.sim.faults import Options
from tests.sim.run import settle
from tests.sim.world import World


def test_each_joiner_joins_once_and_never_counts_as_strayed():
    world = World(1, Options(by_command=True), tracing=True)
    world.schedule()
    strayed = set()
    while world.kernel.now < 20.0:
        world.kernel.run_until(world.kernel.now + 0.1)
        strayed |= {process.node for process in world.running() if process.agent.memory.strayed}
    settle(world)
    world.kernel.close()

    assert not strayed, "its disk would be emptied after a kill, although the members may count on it"
    assert sum("joining [587]" in line for line in world.kernel.lines) == 2
