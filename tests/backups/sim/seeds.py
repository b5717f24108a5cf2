"""Chooses a seed's world. Even seeds have a share, and odd ones local volumes, most of which copy each other."""

from collections.abc import Callable

from tests.backups.sim.host_schedule import HostSchedule
from tests.backups.sim.schedule import LIMIT_BYTES, Schedule
from tests.backups.sim.world import World


def run_seed(seed: int, trace: Callable[[str], None] = lambda _: None, *, may_copy: bool = True) -> None:
    """Raises Violation."""
    with World(seed, LIMIT_BYTES if seed % 2 else None).patched() as world:
        draw = world.rng.random()
        if may_copy and world.limit_bytes and 0.1 < draw < 0.7:
            HostSchedule(world, trace, ("a", "b", "c") if draw > 0.55 else ("a", "b")).run()
        else:
            Schedule(world, trace, ("a", "b") if draw < 0.3 else ("a",)).run()
