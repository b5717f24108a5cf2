"""One seed: a safety phase with faults, then none, and the world has to converge."""

import hashlib
from dataclasses import dataclass

from tests.sim.copies import COPYING_SEEDS, draw_copying
from tests.sim.faults import Options, draw
from tests.sim.kernel import Violation
from tests.sim.link_faults import LIMPING_SEEDS, draw_limping
from tests.sim.plants import NOTHING, Plant
from tests.sim.world import World

CONVERGE_SECONDS = 120.0
POLL_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class Result:
    seed: int
    options: Options
    failure: Violation | None
    converged_after: float | None
    events: int
    lines: tuple[str, ...]

    def __str__(self) -> str:
        tail = "\n".join(self.lines)
        return f"seed {self.seed}: {self.failure or 'fine'}\n  {self.options.describe()}\n{tail}"

    @property
    def digest(self) -> str:
        return hashlib.sha256("\n".join(self.lines).encode()).hexdigest()


def run_world(seed: int, options: Options, plant: Plant = NOTHING, tracing: bool = False) -> Result:
    """Replays exactly: everything random comes from the seed and the options."""
    world = World(seed, options, plant, tracing)
    failure, converged = None, None
    try:
        world.schedule()
        world.kernel.run_until(options.safety_seconds)
        converged = converge(world)
        if options.loses_majority:
            lose_majority(world)
    except Violation as found:
        failure = found
    finally:
        world.kernel.close()
    return Result(seed, options, failure, converged, world.kernel.events, tuple(world.kernel.lines or ()))


def converge(world: World) -> float:
    """End all faults and let the world become whole. Returns the virtual seconds it took."""
    world.heal()
    began = world.kernel.now
    limit = began + CONVERGE_SECONDS + world.checker.links.back_off_seconds()
    while missing := world.checker.missing():
        if world.kernel.now > max(limit, world.copies_of_replicas.advanced_at + CONVERGE_SECONDS):
            raise Violation("L2", f"not whole {world.kernel.now - began:.0f} s after the last fault: {missing}")
        world.kernel.run_until(world.kernel.now + POLL_SECONDS)
    return world.kernel.now - began


def lose_majority(world: World) -> None:
    """Most disks of a whole cluster are wiped at once: nobody begins a new one, and each says what to do."""
    world.lose_majority()
    deadline = world.kernel.now + CONVERGE_SECONDS
    while unsaid := world.checker.unsaid():
        if world.kernel.now > deadline:
            raise Violation("L2", f"a majority of the disks is lost, and {unsaid}")
        world.kernel.run_until(world.kernel.now + POLL_SECONDS)
    world.kernel.run_until(deadline)
    if unsaid := world.checker.unsaid():
        raise Violation("L2", f"a majority of the disks is lost, it was said, and now {unsaid}")


def run_seed(seed: int, plant: Plant = NOTHING, tracing: bool = False) -> Result:
    if seed in COPYING_SEEDS:
        return run_world(seed, draw_copying(seed), plant, tracing)
    return run_world(seed, draw_limping(seed) if seed in LIMPING_SEEDS else draw(seed), plant, tracing)
