"""A rollout whose comparison of the definitions fails."""

import json
from dataclasses import asdict, replace

import pytest

from rmqcluster.base.process.programs import Completed
from rmqcluster.cli.rollout import PlanOptions, show
from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.errors import CommandFailed, ExitCode
from tests.deploy.rollout.rollout_world import World

FAILED = Completed(ExitCode.UNREACHABLE, stderr=b"no broker could be asked")
BUSY = Completed(ExitCode.TRY_AGAIN)


def comparison(*, is_due):
    """Return the answer as an earlier release gives it."""
    fields = asdict(DefinitionsPlan(is_due=is_due))
    del fields["failure"]
    return Completed(0, json.dumps({"definitions": fields}).encode())


class DefiningWorld(World):
    def __init__(self, *comparisons):
        super().__init__()
        self.comparisons = iter(comparisons)

    def observe(self):
        return replace(super().observe(), can_define=True)

    def _survey(self):
        return replace(super()._survey(), takes_definitions=True)

    def define(self, arguments, say):
        if "--plan" in arguments:
            return next(self.comparisons)
        self.actions.append("define")
        return Completed(0)


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize("answer", [FAILED, BUSY])
def test_a_plan_without_a_comparison_is_not_up_to_date(answer, as_json, capsys):
    code = show(DefiningWorld(answer).plan(), PlanOptions(only_plan=True, as_json=as_json), unchanged="up to date")

    output = capsys.readouterr().out
    assert code == ExitCode.DEGRADED
    assert "the definitions were not compared" in output
    assert "up to date" not in output


def test_the_other_steps_are_taken_before_the_rollout_fails():
    world = DefiningWorld(FAILED, FAILED)
    world.wanted_services["redis"] = 2
    with pytest.raises(CommandFailed, match="not compared: no broker could be asked"):
        world.up()
    assert world.services == {"redis": 2}


@pytest.mark.parametrize(("is_due", "actions"), [(True, ["define"]), (False, [])])
def test_a_later_comparison_decides(is_due, actions):
    world = DefiningWorld(FAILED, BUSY, comparison(is_due=is_due))
    world.up()
    assert world.actions == actions
