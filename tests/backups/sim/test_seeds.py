"""A few seeds of the backups' simulation, and proof that it finds bugs. `make sim-backups` runs more."""

import pytest

from tests.backups.sim.ledger import Violation
from tests.backups.sim.plants import PLANTS
from tests.backups.sim.seeds import run_seed

SEARCHED_SEEDS = 600
ONCE_FAILED = (189, 205, 237, 2411, 21227)
ONCE_FAILED_WITHOUT_COPIES = (11821, 11827, 13744, 14649, 14871, 15145, 15337)


@pytest.mark.parametrize("seed", range(5))
def test_a_seed_keeps_the_promises(seed):
    run_seed(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*ONCE_FAILED, *ONCE_FAILED_WITHOUT_COPIES])
def test_a_seed_that_once_failed_keeps_the_promises(seed):
    run_seed(seed, may_copy=seed in ONCE_FAILED)


def test_a_seed_can_be_replayed():
    first, second = [], []
    for trace in (first, second):
        run_seed(7, trace.append)
    assert first == second


def test_each_plant_still_fits_its_function():
    for name, plant in PLANTS.items():
        compile(plant.source(), name, "exec")


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_bug_is_found(name):
    def fails(seed):
        try:
            run_seed(seed)
        except Violation:
            return True
        return False

    with PLANTS[name].planted():
        seed = next(filter(fails, range(SEARCHED_SEEDS)), None)
    assert seed is not None
    assert not fails(seed), "that seed fails without the bug too"
