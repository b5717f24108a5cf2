"""Generated programs observe on our cluster what they observe on RabbitMQ alone, apart from the allowed differences."""

import asyncio

import pytest

from tests.equivalence import brokers
from tests.equivalence.generator import generate
from tests.equivalence.judge import new_judge

SEEDS = range(1, 1001)


@pytest.mark.slow
@pytest.mark.opt_in
@pytest.mark.broker
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("members", [1, 3])
def test_programs_observe_only_the_allowed_differences(members):
    async def judged(alone, ours):
        async with new_judge(alone, ours) as judge:
            await judge.each(judge.examine, ((f"seed {seed}", generate(seed)) for seed in SEEDS))
            return judge.report, await asyncio.gather(*map(judge.shrunk, judge.examples(1)))

    with brokers.started(members) as both:
        report, examples = asyncio.run(judged(*both))

    assert not report.failures, "\n\n".join(map(str, [report, *examples]))
    assert len(report.undecided) < len(SEEDS) / 50, str(report)
    assert report.queue_types["quorum"] > report.queue_types["classic"], "most queues should be replicated"
