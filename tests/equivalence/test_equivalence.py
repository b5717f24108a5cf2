"""Generated programs observe on our cluster what they observe on RabbitMQ alone, apart from the allowed differences."""

import asyncio
import os

import pytest

from rmqcluster.broker.version import as_numbers, find_scripts
from tests.equivalence import brokers
from tests.equivalence.generator import PARTS, generate
from tests.equivalence.judge import LANES, new_judge

SEEDS, FEW_SEEDS = range(1, 1001), range(1, 41)
TIMED_PARTS = {"delays", "backlog", "ttl", "expirations"}  # They take long, or depend on the speed of a busy machine.
OLDEST_SERIES = (4, 3)  # Older ones differ in more ways than `allowed.py` lists.


def judged(members, seeds, parts=PARTS, *, lanes=LANES, shrinks=True):
    """Returns the report, and a text with an example of each kind of difference."""
    if as_numbers(find_scripts(os.environ).version) < OLDEST_SERIES:
        pytest.skip("needs RabbitMQ 4.3 or later")

    async def run(alone, ours):
        async with new_judge(alone, ours, lanes) as judge:
            await judge.each(judge.examine, ((f"seed {seed}", generate(seed, parts)) for seed in seeds))
            examples = await asyncio.gather(*map(judge.shrunk, judge.examples(1))) if shrinks else judge.examples(1)
            return judge.report, "\n\n".join(map(str, [judge.report, *examples]))

    with brokers.started(members) as both:
        return asyncio.run(run(*both))


@pytest.mark.ci
@pytest.mark.broker
def test_a_few_programs_observe_only_the_allowed_differences():
    report, text = judged(1, FEW_SEEDS, PARTS.keys() - TIMED_PARTS, lanes=8, shrinks=False)

    assert not report.failures, text
    assert report.compared_steps > 10 * len(FEW_SEEDS), text
    assert report.queue_types["quorum"] > report.queue_types["classic"], "most queues should be replicated"


@pytest.mark.slow
@pytest.mark.opt_in
@pytest.mark.broker
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("members", [1, 3])
def test_programs_observe_only_the_allowed_differences(members):
    report, text = judged(members, SEEDS)

    assert not report.failures, text
    assert len(report.undecided) < len(SEEDS) / 50, text
    assert report.queue_types["quorum"] > report.queue_types["classic"], "most queues should be replicated"
