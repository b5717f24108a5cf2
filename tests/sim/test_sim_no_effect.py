"""An action that reports success and changes nothing backs off, is named, and starves no repair."""

import random
from contextlib import closing
from itertools import pairwise

import pytest

from rmqcluster.cluster.status.model import Verdict
from rmqcluster.supervisor.api.document import status_of
from tests.sim import no_effect
from tests.sim.faults import Options
from tests.sim.no_effect import NAMED, NO_EFFECT_SEEDS, PROVOCATIONS, STAMP, no_effect_options
from tests.sim.run import converge, run_seed, run_world
from tests.sim.status_checks import SETTINGS
from tests.sim.world import World

SEED_OF = dict(zip(PROVOCATIONS, NO_EFFECT_SEEDS, strict=False))


def statuses(world):
    return [status_of(p.agent.snapshot, p.clock.monotonic(), SETTINGS) for p in world.running()]


@pytest.mark.ci
def test_a_stamp_that_cannot_be_read_back_is_named_and_a_wiped_member_heals_meanwhile():
    options = no_effect_options(STAMP, random.Random(2))
    world = World(1, options)
    with closing(world.kernel):
        world.schedule()
        world.kernel.run_until(options.safety_seconds - 2.0)

        [times] = world.no_effect.swallowed.values()
        assert [round(later - earlier, -1) for earlier, later in pairwise(times)] == [0, 0, 10, 20, 40, 80]
        for status in statuses(world):
            assert status.verdict is Verdict.DEGRADED
            assert any("provision (rule 860) reported success 7 times" in reason for reason in status.reasons)
            assert "look for what undoes or blocks it" in status.to_do[0][0]
            assert all(member.serves for member in status.members)
        assert sum(NAMED in event.text for event in world.state.events) == 1

        converge(world)
        world.kernel.run_until(world.kernel.now + 30.0)
        assert {status.verdict for status in statuses(world)} == {Verdict.HEALTHY}


@pytest.mark.slow
@pytest.mark.parametrize("call", [call for call in PROVOCATIONS if call != "Leave"])
def test_each_kind_of_action_backs_off_and_is_named(call):
    """`Leave` is left out, since a broker boots again before its rule has used up the free tries."""
    result = run_seed(SEED_OF[call], tracing=True)

    assert not result.failure, result
    assert any(NAMED in line for line in result.lines), result


@pytest.mark.parametrize(
    ("unjudged", "complaint"),
    [
        ((), "nothing says so"),
        (("UNNAMED_MAX",), "repeats stamp 20 times"),
        pytest.param(("UNNAMED_MAX", "REPEATS_MAX"), "starves a repair", marks=pytest.mark.slow),
    ],
)
def test_the_judge_finds_each_harm_of_rules_that_never_back_off(monkeypatch, unjudged, complaint):
    monkeypatch.setattr("rmqcluster.supervisor.agent.memory.Memory.count_success", lambda *_: None)
    for limit in unjudged:
        monkeypatch.setattr(no_effect, limit, 10**9)

    assert complaint in str(run_world(1, no_effect_options(STAMP, random.Random(2))).failure)


def test_the_judge_finds_a_pause_after_an_action_that_works(monkeypatch):
    monkeypatch.setattr("rmqcluster.cluster.rules.engine._pauses", lambda rule, *_: rule.number == 860)

    assert "which all work" in str(run_world(1, Options()).failure)
