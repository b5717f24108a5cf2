"""Generated programs expose each bug that is planted in the hook."""

import asyncio
from itertools import islice, takewhile

import pytest

from tests.equivalence import brokers
from tests.equivalence.judge import new_judge
from tests.equivalence.plants import PLANTS

PROGRAMS, LANES = 150, 4
each_plant = pytest.mark.parametrize("plant", PLANTS, ids=lambda plant: plant.name)


@pytest.fixture(scope="module")
def both(needs_broker):
    with brokers.started_with_cluster(1) as started:
        yield started


async def first_failures(alone, cluster, programs):
    """Stops at the first program that differs. Each judge has new vhosts, so no policy of an earlier bug is left."""
    async with new_judge(alone, brokers.broker_of_cluster(cluster), LANES) as judge:
        await judge.each(judge.examine, takewhile(lambda _: not judge.report.failures, programs))
        return {failure.name: failure for failures in judge.report.failures.values() for failure in failures}


@each_plant
def test_a_plant_changes_one_place(plant):
    assert plant.source.count(plant.right) == 1


@pytest.mark.slow
@pytest.mark.opt_in
@pytest.mark.timeout(900)
@each_plant
def test_a_program_differs_with_the_bug_and_not_without(both, plant):
    with plant.planted(both[1]):
        failures = asyncio.run(first_failures(*both, islice(plant.programs(), PROGRAMS)))
    assert failures, f"{PROGRAMS} programs have not exposed it"
    print(*(failure.heading for failure in failures.values()), sep="\n")

    without = asyncio.run(first_failures(*both, [(name, failure.program) for name, failure in failures.items()]))

    assert not without, "\n\n".join(map(str, without.values()))
