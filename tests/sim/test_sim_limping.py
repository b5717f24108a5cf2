"""A member that limps is set aside, alone and only while that helps (J1 to J3)."""

from dataclasses import replace

import pytest

from rmqcluster.cluster.core import limping
from rmqcluster.cluster.core.admission import ProxyAdmission, admission
from tests.sim import plants
from tests.sim.faults import FORMED_SECONDS, Fault, Options
from tests.sim.kernel import Violation
from tests.sim.link_faults import LIMPING_SEEDS, limping_options
from tests.sim.run import converge, run_seed
from tests.sim.world import World
from tests.support.common import slow_after

pytestmark = pytest.mark.ci

N1 = "rabbit@n1"
N2 = "rabbit@n2"
LINKS_OF_N1 = ((N1, N2), ("rabbit@n3", N1))


def fault(kind: str, node: int = 0, *, after: float = 0.0, seconds: float = 62.0) -> Fault:
    return Fault(FORMED_SECONDS + after, kind, node, seconds, 1, False)


def set_aside_in(options: Options, plant: plants.Plant = plants.NOTHING, seed: int = 0) -> list[str]:
    """Run a schedule until the cluster is whole again, and return who was set aside. Raises Violation."""
    world = World(seed, options, plant)
    try:
        world.schedule()
        world.kernel.run_until(options.safety_seconds)
        converge(world)
    finally:
        world.kernel.close()
    return world.checker.links.set_aside


CUT = limping_options(fault("link_cut"))
SECOND_LOSS = limping_options(fault("large_lost"), fault("kill", 1, after=40.0, seconds=22.0))
SCENES = {
    "a cut": (CUT, [N2]),
    "large packets lost among five": (limping_options(fault("large_lost", seconds=35.0), size=5), [N1]),
    "stalls without Redis": (limping_options(fault("repeated_stalls"), fault("redis_down")), [N1]),
    "one limps after another": (
        limping_options(fault("large_lost", seconds=35.0), fault("heavy_loss", 1, after=35.0, seconds=70.0)),
        [N1, N2],
    ),
    "a second member is lost": (SECOND_LOSS, [N1]),
    "a cut of the brokers' port": (limping_options(fault("port_cut")), [N2]),
    "20 % loss": (limping_options(fault("heavy_loss")), [N1]),
    "20 % loss, accepted": (replace(limping_options(fault("heavy_loss")), accepted_links=LINKS_OF_N1), []),
    "a cut of an accepted link": (replace(CUT, accepted_links=LINKS_OF_N1), [N2]),
    "only handshakes pass": (limping_options(fault("data_lost")), []),
    "5 % loss": (limping_options(fault("light_loss")), []),
    "equal loss": (limping_options(fault("equal_loss")), []),
    "Mnesia": (replace(limping_options(fault("heavy_loss")), version="3.10.8"), []),
    "a pause": (limping_options(fault("link_cut"), fault("op_pause", seconds=70.0)), []),
    "a drain in a pause": (limping_options(fault("link_cut"), fault("op_pause"), fault("op_drain", after=25.0)), [N1]),
}


@pytest.mark.parametrize("scene", slow_after(2, list(SCENES)))
def test_who_is_set_aside(scene: str) -> None:
    options, expected = SCENES[scene]

    assert set_aside_in(options) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seconds", "named", "verdict"), [(8.0, set(), ProxyAdmission.OPEN), (40.0, {N1}, ProxyAdmission.DISCONNECT)]
)
def test_a_member_that_nobody_hears_is_named_and_gives_up_its_clients(seconds, named, verdict) -> None:
    world = World(0, limping_options(fault("data_lost", seconds=seconds)), plants.NOTHING)
    try:
        world.schedule()
        world.kernel.run_until(FORMED_SECONDS + seconds)
        struck, *others = (process.agent.snapshot.observation for process in world.processes.values())
    finally:
        world.kernel.close()

    assert {limping.limping(o) for o in others} - {None} == named
    assert admission(struck, is_ready=True) is verdict
    assert {admission(o, is_ready=True) for o in others} == {ProxyAdmission.OPEN}


@pytest.mark.slow
def test_of_three_members_the_one_with_an_only_copy_is_not_set_aside() -> None:
    schedules = [replace(limping_options(fault("large_lost", node)), classic_queue=True) for node in range(3)]

    assert sorted(len(set_aside_in(options)) for options in schedules) == [0, 1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_member_is_not_set_aside_as_its_partition_ends(seed: int) -> None:
    assert set_aside_in(limping_options(fault("peers_cut", seconds=40.0)), seed=seed) == []


@pytest.mark.parametrize("seed", slow_after(1, LIMPING_SEEDS[:20]))
def test_no_schedule_of_limping_members_breaks_a_promise(seed: int) -> None:
    result = run_seed(seed)

    assert result.options.measures_links
    assert not result.failure, result


@pytest.mark.parametrize(
    ("plant", "options", "complaint"),
    [
        (plants.BOTH_ENDS_YIELD, CUT, "J3: .* is set aside too"),
        (plants.NEVER_ASIDE, CUT, "J1: "),
        (plants.NEVER_BACK, SECOND_LOSS, "J3: .* has stayed aside"),
        (
            plants.ANY_VIEW,
            limping_options(fault("heavy_loss", 1), fault("heavy_loss", 2), fault("kill_broker", after=30.0)),
            "J2: ",
        ),
    ],
    ids=["two are set aside", "none is", "it does not return", "leaders move across a bad link"],
)
def test_a_planted_bug_is_caught(plant: plants.Plant, options: Options, complaint: str) -> None:
    """Some of these bugs need a race, so each gets several seeds."""
    with pytest.raises(Violation, match=complaint):
        _ = [set_aside_in(options, plant, seed) for seed in range(6)]
