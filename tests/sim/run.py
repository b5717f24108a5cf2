"""One seed: a safety phase with faults, then none, and the world has to converge."""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass

from tests.sim import judge
from tests.sim.advice_rig import follow_to_the_end
from tests.sim.copies import COPYING_SEEDS, draw_copying
from tests.sim.faults import Options, draw
from tests.sim.kernel import Violation
from tests.sim.link_faults import LIMPING_SEEDS, draw_limping
from tests.sim.no_effect import NO_EFFECT_SEEDS, draw_no_effect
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
    """End all faults and let the world become whole, with the operator's help only where the judge allows that.

    Returns the virtual seconds that the supervisors took for their part.
    """
    seconds = settle(world)
    if judge.not_whole(world, set(world.names)):
        follow_to_the_end(world)
        _await(world, lambda: judge.not_whole(world, set(world.names)), "the advice was followed")
    return seconds


def settle(world: World) -> float:
    """End all faults, and wait until the supervisors have done all that they must. Returns the virtual seconds."""
    world.heal()
    return _await(world, lambda: judge.missing(world) or world.no_effect.lingering(), "the last fault")


def _await(world: World, missing: Callable[[], str], cause: str) -> float:
    began = world.kernel.now
    limit = began + CONVERGE_SECONDS + world.checker.links.back_off_seconds() + world.no_effect.back_off_seconds
    while problem := missing():
        if world.kernel.now > max(limit, world.copies_of_replicas.advanced_at + CONVERGE_SECONDS):
            raise Violation("L2", f"not whole {world.kernel.now - began:.0f} s after {cause}: {problem}")
        world.kernel.run_until(world.kernel.now + POLL_SECONDS)
    return world.kernel.now - began


def lose_majority(world: World) -> None:
    """Most disks of a whole cluster are wiped at once: nobody begins a new one, and the advice brings it back."""
    world.lose_majority()
    world.kernel.run_until(world.kernel.now + CONVERGE_SECONDS)
    converge(world)


def options_of(seed: int) -> Options:
    if seed in NO_EFFECT_SEEDS:
        return draw_no_effect(seed)
    if seed in COPYING_SEEDS:
        return draw_copying(seed)
    return draw_limping(seed) if seed in LIMPING_SEEDS else draw(seed)


def run_seed(seed: int, plant: Plant = NOTHING, tracing: bool = False) -> Result:
    return run_world(seed, options_of(seed), plant, tracing)
