"""A stall of up to 8 s costs only the wait: no broker is restarted, and nothing is given up."""

import pytest

from rmqcluster.cluster.core.records import Counted
from tests.sim import plants
from tests.sim.faults import FORMED_SECONDS, STALL_KINDS, STALL_SECONDS_MAX, Fault, draw_stalls, stall_options
from tests.sim.run import converge, run_world
from tests.sim.world import World
from tests.support.common import slow_after

pytestmark = pytest.mark.ci

BLOCK = 2


def stall(kind: str, at: float = FORMED_SECONDS) -> Fault:
    return Fault(at, kind, 0, STALL_SECONDS_MAX, 1, False)


@pytest.mark.parametrize("first", slow_after(1, range(0, 40, BLOCK)))
def test_no_short_stall_ends_a_broker(first: int) -> None:
    """No schedule of short stalls breaks N1 or N2."""
    results = [run_world(seed, draw_stalls(seed)) for seed in range(first, first + BLOCK)]

    assert [str(result) for result in results if result.failure] == []


@pytest.mark.parametrize(
    ("plant", "kind"), [(plants.SLOW_IS_PARTED, "stall_link"), (plants.SLOW_IS_FROZEN, "stall_broker")]
)
def test_a_planted_bug_that_acts_within_the_grace_period_is_caught(plant: plants.Plant, kind: str) -> None:
    """The checkers notice a rule that takes a late answer for evidence (N2)."""
    failure = run_world(0, stall_options((stall(kind),)), plant).failure

    assert failure is not None
    assert failure.rule == "N2"


@pytest.mark.slow
@pytest.mark.parametrize("kind", STALL_KINDS)
def test_the_same_stall_ends_well_without_a_bug(kind: str) -> None:
    assert run_world(0, stall_options((stall(kind),))).failure is None


@pytest.mark.slow
def test_leaders_do_not_return_to_a_member_that_keeps_stalling() -> None:
    """N3: each rebalance would add load, and make the next stall pause more clients."""
    stalls = tuple(stall("stall_member", at) for at in (40.0, 70.0, 100.0, 130.0))
    world = World(0, stall_options(stalls))

    def rebalances() -> int:
        return sum(process.agent.memory.counts.get((Counted.REBALANCES, 0), 0) for process in world.running())

    try:
        world.schedule()
        world.kernel.run_until(stalls[0].at)
        before = rebalances()
        world.kernel.run_until(stalls[-1].at + 30.0)
        assert rebalances() == before
        converge(world)
        world.kernel.run_until(world.kernel.now + 120.0)
        assert rebalances() == before + 1
    finally:
        world.kernel.close()
