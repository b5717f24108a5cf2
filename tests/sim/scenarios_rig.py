"""A simulated cluster, new or running."""

from tests.sim import judge
from tests.sim.faults import Options
from tests.sim.world import World

SEED = 5
COLD_START_SECONDS = 30.0


def new_world(**options: object) -> World:
    """Three blank nodes that start together, and nothing goes wrong by itself."""
    world = World(SEED, Options(commands_fail=False, **options))  # type: ignore[arg-type]
    world.schedule()
    return world


def running_cluster(**options: object) -> World:
    """A whole, provisioned cluster of three."""
    world = new_world(**options)
    world.kernel.run_until(COLD_START_SECONDS)
    assert judge.missing(world) == ""
    return world
